use std::process::ExitCode;

use anyhow::{Result, bail};

use crate::{
    args::{ClientArgs, NodeArgs, Probe, ProbeArgs, TokenArgs},
    nodes::{Nodes, block_on, unless_dead},
    terminal::print,
};

/// Runs `quorate probe`: checks the readiness or health of the given nodes, until one passes.
pub(crate) fn run(args: ProbeArgs) -> Result<ExitCode> {
    let ProbeArgs { probe, strict, node, config, authority } = args;
    let node = NodeArgs { node: Some(node), config, authority };
    let nodes = Nodes::for_clients(&ClientArgs { node, token: TokenArgs { token: None } })?;
    let (path, failure) = match probe {
        Probe::Ready if strict => ("/ready?strict=true", "is not ready for all keys"),
        Probe::Ready => ("/ready", "is not ready"),
        Probe::Health => ("/health", "does not respond"),
    };
    block_on(async {
        let mut addrs = Vec::from_iter(&nodes.addrs);
        let mut failures = Vec::new();
        for at in 0..addrs.len() {
            let addr = addrs[at];
            match unless_dead(&mut addrs[at..], nodes.client.get_text(addr, path)).await {
                Ok(response) => return print(response),
                Err(error) => failures.push(format!("{addr} {failure}: {error}")),
            }
        }
        bail!("{}", failures.join("; "))
    })?;
    Ok(ExitCode::SUCCESS)
}
