//! `quorate top`: shows the busiest keys and clients of a cluster.

use std::{io, process::ExitCode, time::Duration};

use anyhow::{Context, Result};
use quorate_client::internal::{Top, TopEntry, get_json};

use crate::{
    args::TopArgs,
    escape,
    nodes::{Finder, Nodes, block_on},
    terminal::{can_rewrite_lines, print},
};

const REFRESH_EVERY: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";
/// The rows of each list in the live view, which has to fit on a screen.
const LIVE_ROWS: usize = 5;
/// Longer keys do not widen their column.
const MAX_KEY_COLUMNS: usize = 48;

pub(crate) fn run(args: &TopArgs) -> Result<ExitCode> {
    let nodes = Nodes::for_operators(&args.operator)?;
    let mut finder = Finder::new(&nodes);
    block_on(async {
        let top = fetch(&mut finder).await?;
        if args.json {
            print(escape::json(&format!("{}\n", serde_json::json!(top))))?;
        } else if args.once || !can_rewrite_lines(&io::stdout()) {
            print(render(&top, usize::MAX))?;
        } else {
            loop {
                let view = fetch(&mut finder)
                    .await
                    .map_or_else(|error| format!("{error:#}\n"), |top| render(&top, LIVE_ROWS));
                print(format!("{CLEAR_SCREEN}{view}"))?;
                tokio::time::sleep(REFRESH_EVERY).await;
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn fetch(finder: &mut Finder<'_>) -> Result<Top> {
    let member = finder.member().await?;
    let top = get_json(&member.client, &member.addr, "/admin/top").await;
    top.with_context(|| {
        format!("cannot get /admin/top from {}; it needs release 0.1.2", member.addr)
    })
}

fn render(top: &Top, rows: usize) -> String {
    let mut text = format!("{:.0} requests/s on {}", top.requests_per_s, top.nodes.join(", "));
    if !top.missing_nodes.is_empty() {
        text += &format!("; no figures from {}", top.missing_nodes.join(", "));
    }
    text.push('\n');
    let key: fn(&TopEntry) -> String = |entry| match (&entry.key, entry.db) {
        (None, _) => "-".to_owned(),
        (Some(key), 0) => key.clone(),
        (Some(key), db) => format!("{key} (db {db})"),
    };
    let lists = [
        ("HOTTEST KEYS", &top.hot_keys, key, "REQUESTS/S", 1.0),
        ("CONTENDED KEYS", &top.contended_keys, key, "WAITS/S", 1.0),
        ("LARGEST KEYS", &top.large_keys, key, "KB", 1e3),
        ("SLOWEST REQUESTS", &top.slow_requests, key, "MS", 1e3),
        (
            "BUSIEST CLIENTS",
            &top.clients,
            |it| it.client.name.clone().unwrap_or_else(|| "(unnamed)".to_owned()),
            "REQUESTS/S",
            1.0,
        ),
        (
            "BUSIEST TOKENS",
            &top.tokens,
            |it| it.client.token.clone().unwrap_or_default(),
            "REQUESTS/S",
            1.0,
        ),
    ];
    let names = lists.iter().flat_map(|(_, entries, name, ..)| entries.iter().take(rows).map(name));
    let width = names.map(|it| it.chars().count()).max().unwrap_or(0).clamp(16, MAX_KEY_COLUMNS);
    for (title, entries, name, unit, divisor) in
        lists.into_iter().filter(|(_, it, ..)| !it.is_empty())
    {
        text += &format!("\n{title:width$}  {unit:>10}  {:12}  CLIENT\n", "COMMAND");
        for entry @ TopEntry { amount, command, client, .. } in entries.iter().take(rows) {
            let name = name(entry);
            let amount = amount / divisor;
            text += format!("{name:width$}  {amount:10.1}  {command:12}  {client}").trim_end();
            text.push('\n');
        }
    }
    text
}
