//! `quorate transaction`.

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use base64::{Engine, engine::general_purpose::STANDARD};
use quorate_client::{ItemResult, PutOptions, TransactionError, internal::ItemOperation};
use serde_json::json;

use crate::{
    args::TransactionArgs,
    escape,
    nodes::{Nodes, block_on},
    terminal::print,
};

/// Runs the items as one transaction, and prints their results.
pub(crate) fn run(args: &TransactionArgs) -> Result<ExitCode> {
    let items = args.items()?;
    let nodes = Nodes::for_clients(&args.client)?.with_retries(&args.retries);
    let options = PutOptions { timeout: args.timeout, ..PutOptions::default() };
    let key = |index: usize| {
        items.get(index).map_or(&[][..], |it| args.db.unwrap_or_default().name_of(&it.parts().key))
    };
    let call = async {
        let (index, reason) = match nodes.client.transaction(items.clone(), &options).await {
            Ok(results) => return Ok(results),
            Err(TransactionError::Failed(error)) => return nodes.explain(Err(error)).await,
            Err(TransactionError::ConditionFailed { index, current: Some(version) }) => {
                (index, format!("the current value has the version {version}"))
            }
            Err(TransactionError::ConditionFailed { index, current: None }) => {
                (index, "the key has no value".to_owned())
            }
            Err(
                TransactionError::ItemFailed { index, detail }
                | TransactionError::OutOfBounds { index, detail },
            ) => (index, detail),
            Err(error) => return Err(error.into()),
        };
        bail!("nothing has changed: item {index} ({}): {reason}", escape::bytes(key(index)))
    };
    let results = block_on(call).context("transaction")?;
    let line = |(index, result): (usize, &ItemResult)| match items[index].parts().operation {
        ref operation if args.json => json_line(key(index), operation, result),
        ItemOperation::Get | ItemOperation::Add(..) => {
            let value = result.value.as_ref().map(|it| format!("\t{}", escape::bytes(it)));
            format!("{}{}\n", escape::bytes(key(index)), value.unwrap_or_default())
        }
        _ => String::new(),
    };
    print(results.iter().enumerate().map(line).collect::<String>())
        .context("the transaction has committed, but its results were not printed")?;
    Ok(ExitCode::SUCCESS)
}

/// The value is in base64, as in `get --json`.
fn json_line(key: &[u8], operation: &ItemOperation, result: &ItemResult) -> String {
    let (field, key) = escape::key_field(key);
    let mut line = json!({ field: key });
    line["version"] = result.version.map(|it| it.to_string()).into();
    if *operation == ItemOperation::Get {
        line["match"] = result.to_match().to_string().into();
    }
    result.value.iter().for_each(|it| line["value"] = STANDARD.encode(it).into());
    result.expires_ms.iter().for_each(|ms| line["expires_ms"] = (*ms).into());
    result.media_type.iter().for_each(|it| line["content_type"] = it.as_str().into());
    escape::json(&format!("{line}\n"))
}
