//! Divides the options of `quorate serve` among its nodes.

use std::{net::SocketAddr, num::NonZeroU16, path::PathBuf};

use anyhow::{Result, ensure};
use quorate_cli::{ServeArgs, Usage};
use quorate_record::NodeId;
use quorate_server::{Address, internal::SharedProcess};

const PLACEHOLDER: &str = "{id}";

/// The options of one node. [`ServeArgs`] describes them.
pub(super) struct NodeArgs {
    pub(super) id: NodeId,
    pub(super) data_dir: PathBuf,
    pub(super) new_cluster: bool,
    pub(super) listen: Option<SocketAddr>,
    pub(super) join: Option<String>,
    pub(super) join_as: Option<Address>,
    pub(super) peer_addr: Option<String>,
    pub(super) admin_addr: Option<String>,
    pub(super) client_addr: Option<String>,
    pub(super) redis_addr: Option<String>,
    pub(super) threads: usize,
    pub(super) nodes_per_host: NonZeroU16,
    /// `None` if the node is alone in its process.
    pub(super) process: Option<SharedProcess>,
}

/// Returns the options of each node, in the order of `--id`.
pub(super) fn split(args: &ServeArgs) -> Result<Vec<NodeArgs>> {
    check(args)?;
    let of_node = |(index, process): (usize, SharedProcess)| NodeArgs {
        id: args.id[index],
        data_dir: data_dir(args, args.id[index]),
        new_cluster: args.new_cluster,
        listen: args.listen.get(index).copied(),
        join: args.join.clone(),
        join_as: args.join_as.get(index).cloned(),
        peer_addr: args.peer_addr.get(index).cloned(),
        admin_addr: args.admin_addr.get(index).cloned(),
        client_addr: args.client_addr.get(index).cloned(),
        redis_addr: args.redis_addr.get(index).cloned(),
        threads: args.threads,
        nodes_per_host: args.nodes_per_host,
        process: (args.id.len() > 1).then_some(process),
    };
    Ok(SharedProcess::for_nodes(&args.id).into_iter().enumerate().map(of_node).collect())
}

fn check(args: &ServeArgs) -> Result<()> {
    let ids = args.id.len();
    for (index, id) in args.id.iter().enumerate() {
        ensure!(!args.id[..index].contains(id), Usage(format!("--id lists {id} twice")));
    }
    for (option, values) in [
        ("--listen", args.listen.len()),
        ("--join-as", args.join_as.len()),
        ("--peer-addr", args.peer_addr.len()),
        ("--admin-addr", args.admin_addr.len()),
        ("--client-addr", args.client_addr.len()),
        ("--redis-addr", args.redis_addr.len()),
    ] {
        let what = format!("{option} needs one address for each id: {ids}, not {values}");
        ensure!(values == 0 || values == ids, Usage(what));
    }
    if let [first, second, ..] = args.id[..] {
        let what = "with several ids, --data-dir must contain {id}, as in /var/lib/quorate/{id}";
        ensure!(data_dir(args, first) != data_dir(args, second), Usage(what.into()));
        let what = "--threads cannot be combined with several ids, which have one thread each";
        ensure!(args.threads == 1, Usage(what.into()));
    }
    Ok(())
}

fn data_dir(args: &ServeArgs, id: NodeId) -> PathBuf {
    let Some(dir) = &args.data_dir else { return PathBuf::from("data").join(id.as_str()) };
    dir.to_str().map_or_else(|| dir.clone(), |it| it.replace(PLACEHOLDER, id.as_str()).into())
}
