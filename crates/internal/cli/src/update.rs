//! `quorate add` and `quorate expire`.

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use quorate_client::{AddOutcome, Bounds, Conditional, Expires, PutOptions, Written};

use crate::{
    args::{AddArgs, ExpireArgs},
    data::{done, key, show},
    nodes::{Nodes, block_on},
    terminal::print,
};

/// Adds to a counter, and prints its new value.
pub(crate) fn add(args: &AddArgs) -> Result<ExitCode> {
    let key = key(&args.key)?;
    let nodes = Nodes::for_clients(&args.client)?.with_retries(&args.retries);
    let options = PutOptions { timeout: args.timeout, ..PutOptions::default() };
    let expires = args.ttl.map_or(Expires::Never, Expires::After);
    let mut bounds = Bounds::default();
    bounds.min = args.min;
    bounds.max = args.max;
    bounds.if_present = args.if_present;
    let call = async {
        let add = nodes.client.add_within(key.as_bytes(), args.number, bounds, expires, &options);
        match nodes.explain(add.await).await? {
            AddOutcome::Added(counter) => Ok(counter),
            AddOutcome::BelowMinimum => bail!("the sum would be below the minimum"),
            AddOutcome::AboveMaximum => bail!("the sum would be above the maximum"),
            _ => bail!("the key has no value"),
        }
    };
    let counter = block_on(call).with_context(|| format!("add {key}"))?;
    show(args.verbose, &Written { version: counter.version, receipt: counter.receipt });
    print(format!("{}\n", counter.value))
        .context("the counter was changed, but its value was not printed")?;
    Ok(ExitCode::SUCCESS)
}

/// Changes when a value expires.
pub(crate) fn expire(args: &ExpireArgs) -> Result<ExitCode> {
    let key = key(&args.key)?;
    let nodes = Nodes::for_clients(&args.client)?.with_retries(&args.retries);
    let options = PutOptions { timeout: args.timeout, ..PutOptions::default() };
    let bytes = key.as_bytes();
    let client = &nodes.client;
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
