//! `quorate add` and `quorate expire`.

use std::process::ExitCode;

use anyhow::{Context, Result};
use quorate_client::{Conditional, Expires, PutOptions, Written};

use crate::{
    args::{AddArgs, ExpireArgs},
    data::{done, key, show},
    nodes::{Nodes, block_on},
    terminal::print,
};

/// Adds to a counter, and prints its new value.
pub(crate) fn add(args: &AddArgs) -> Result<ExitCode> {
    let (key, nodes) = (key(&args.key)?, Nodes::for_clients(&args.client)?);
    let options = PutOptions { timeout: args.timeout, ..PutOptions::default() };
    let expires = args.ttl.map_or(Expires::Never, Expires::After);
    let call = async {
        nodes.explain(nodes.client.add(key.as_bytes(), args.number, expires, &options).await).await
    };
    let counter = block_on(call).with_context(|| format!("add {key}"))?;
    show(args.verbose, &Written { version: counter.version, receipt: counter.receipt });
    print(format!("{}\n", counter.value))
        .context("the counter was changed, but its value was not printed")?;
    Ok(ExitCode::SUCCESS)
}

/// Changes when a value expires.
pub(crate) fn expire(args: &ExpireArgs) -> Result<ExitCode> {
    let (key, nodes) = (key(&args.key)?, Nodes::for_clients(&args.client)?);
    let options = PutOptions { timeout: args.timeout, ..PutOptions::default() };
    let (bytes, client) = (key.as_bytes(), &nodes.client);
    let call = async {
        let outcome = match &args.if_match {
            Some(version) => client.expire_if(bytes, version, args.when, &options).await,
            None => client.expire(bytes, args.when, &options).await.map(|written| {
                written.map_or(Conditional::Refused { current: None }, Conditional::Written)
            }),
        };
        done(nodes.explain(outcome).await?)
    };
    let written = block_on(call).with_context(|| format!("expire {key}"))?;
    show(args.verbose, &written);
    Ok(ExitCode::SUCCESS)
}
