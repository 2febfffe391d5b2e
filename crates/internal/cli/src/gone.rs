use std::{collections::BTreeSet, process::ExitCode};

use anyhow::{Context, Result};

use crate::{
    args::GoneArgs,
    nodes::{Contact, Finder, Nodes, Target, block_on, explained, is_wrong_listener},
    terminal::{note, print},
};

/// Runs `quorate gone`: stops rebuilding nodes from waiting for a permanently lost peer.
pub(crate) fn run(args: &GoneArgs) -> Result<ExitCode> {
    let nodes = Nodes::for_operators(&args.operator)?;
    block_on(async {
        let contacts = match args.operator.node.node {
            Some(_) => all_responding(&nodes).await?,
            None => vec![Finder::new(&nodes).member().await?],
        };
        for Contact { addr, client, .. } in contacts {
            let declared = client.declare_gone(&addr, args.gone).await;
            declared.with_context(|| format!("cannot declare the node gone at {addr}"))?;
            print(format!("{addr} no longer waits for data from {}.\n", args.gone))?;
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Contacts every given node, because the declaration applies only to the node that receives it. Fails if none
/// responds.
async fn all_responding(nodes: &Nodes) -> Result<Vec<Contact>> {
    let mut contacts = Vec::new();
    let mut ids = BTreeSet::new();
    let mut failures = Vec::new();
    for addr in &nodes.addrs {
        match nodes.contact(&Target { id: None, addr: addr.clone() }).await {
            Ok(contact) if ids.insert(contact.status.node.clone()) => contacts.push(contact),
            Ok(_) => {}
            Err(error) => failures.push((addr.clone(), error)),
        }
    }
    if contacts.is_empty() {
        return Err(explained(&failures));
    }
    for (addr, error) in failures.iter().filter(|(_, error)| !is_wrong_listener(error)) {
        note(&format!("skipping {addr}: {error}\n"));
    }
    Ok(contacts)
}
