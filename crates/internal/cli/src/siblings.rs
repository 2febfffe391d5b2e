//! `quorate get --siblings`.

use std::process::ExitCode;

use anyhow::Result;
use quorate_client::GetOptions;
use quorate_record::Key;

use crate::{
    args::KeyArgs,
    escape,
    nodes::Nodes,
    terminal::{note, print},
};

/// Prints all values of a key and its context as one line of JSON.
pub(crate) async fn get(nodes: &Nodes, key: &Key, args: &KeyArgs) -> Result<ExitCode> {
    let key = key.as_bytes();
    if let Some(wait) = args.wait {
        let changed = nodes.wait_for_content(key, args.if_none_match.as_ref(), wait).await;
        if nodes.explain(changed).await?.is_none() {
            return Ok(ExitCode::FAILURE);
        }
    }
    let read = nodes.explain(nodes.client.get_siblings(key, &GetOptions::default()).await).await?;
    if args.verbose {
        note(&format!("{}\n", read.receipt));
    }
    let values = quorate_transfer::siblings_to_json(&read.values);
    print(escape::json(&format!("{{\"context\":\"{}\",\"siblings\":{values}}}\n", read.context)))?;
    Ok(ExitCode::SUCCESS)
}
