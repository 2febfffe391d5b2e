//! `quorate status`: shows the state of every node.

mod collect;
mod entry;
mod report;
mod text;

use std::process::ExitCode;

use anyhow::Result;

use self::report::Report;
pub(crate) use self::{collect::status as collect, entry::Entry, text::listed};
use crate::{
    args::StatusArgs,
    log,
    nodes::{Nodes, block_on},
    terminal::print,
};

/// Runs `quorate status`.
pub(crate) fn run(args: &StatusArgs) -> Result<ExitCode> {
    let nodes = Nodes::for_operators(&args.operator)?;
    let status = block_on(collect::status(&nodes))?;
    let report = Report::new(&status);
    print(if args.json {
        let mut json = entry::to_json(&status);
        json["archive"] = serde_json::json!(report.best.summary.archive);
        if !report.best.summary.archives.is_empty() {
            json["archives"] = serde_json::json!(report.best.summary.archives);
        }
        format!("{json:#}\n")
    } else {
        text::render(&report)
    })?;
    let failures = if args.check { report.failures() } else { Vec::new() };
    for failure in &failures {
        log::say(&format!("quorate: {failure}"));
    }
    Ok(if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
