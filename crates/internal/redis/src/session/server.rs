//! The commands that describe the server. Clients use them to detect features and readiness.

use std::fmt::Write;

use bytes::Bytes;

use super::connection;
use crate::{
    Command, CommandSpec, Database, Glob, Reply, error, family::keyword, integer, unsupported,
};

/// The version of Redis whose replies this crate has.
pub(super) const REDIS_VERSION: &str = "7.0.0";

/// The facts about a node that its clients can ask for. Create it with `default`.
#[derive(Clone, Debug, Default)]
pub struct ServerInfo {
    /// The version of Quorate.
    pub version: &'static str,
    /// The id of the node.
    pub node: String,
    /// The port of the listener.
    pub port: u16,
    /// The time since the node started.
    pub uptime_s: u64,
    /// The time in microseconds since the Unix epoch.
    pub now_us: u64,
    /// The number of open connections.
    pub connections: usize,
    /// The limit of open connections.
    pub max_connections: usize,
    /// The maximum size of a value.
    pub max_value_bytes: usize,
    /// The memory limit; 0 if there is none.
    pub max_memory_bytes: u64,
    /// The number of nodes that have a write when it is acknowledged.
    pub majority: usize,
    /// Further fields of `INFO`, by the name of their section.
    pub statistics: Vec<(&'static str, String)>,
}

pub(super) fn execute(command: &Command, server: &ServerInfo) -> Result<Reply, Reply> {
    let args = &command.args()[1..];
    match command.spec().name() {
        "info" => Ok(info(args, server)),
        "command" => describe_commands(args),
        "config" => config(args, server),
        "role" => {
            Ok(Reply::Array(vec![Reply::text("master"), Reply::Integer(0), Reply::Array(vec![])]))
        }
        // There are no functions to delete. Redis's test suite sends this before it tests anything else.
        "function" if keyword(&args[0]) == b"flush" => Ok(Reply::OK),
        "function" => Err(unsupported::reply(b"function").expect("it is left out")),
        "wait" => wait(args, server),
        _ => connection::stateless(command, server.now_us).ok_or(error::SYNTAX),
    }
}

fn info(args: &[Bytes], server: &ServerInfo) -> Reply {
    let ServerInfo { version, node, port, uptime_s, connections, max_connections, .. } = server;
    let identity = format!(
        "redis_version:{REDIS_VERSION} server_name:quorate quorate_version:{version} \
         quorate_node:{node} redis_mode:standalone os:{} arch_bits:{} tcp_port:{port} \
         uptime_in_seconds:{uptime_s} uptime_in_days:{}",
        std::env::consts::OS,
        usize::BITS,
        uptime_s / 86_400
    );
    let sections = [
        ("Server", &identity[..]),
        ("Clients", &format!("connected_clients:{connections} maxclients:{max_connections}")),
        ("Memory", &format!("maxmemory:{} maxmemory_policy:noeviction", server.max_memory_bytes)),
        ("Persistence", "loading:0 aof_enabled:1"),
        ("Stats", ""),
        ("Replication", "role:master connected_slaves:0"),
        ("Commandstats", ""),
        ("Cluster", "cluster_enabled:0"),
        ("Keyspace", ""),
    ];
    let has = |name: &str| args.iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let is_wanted = |name: &str| {
        let is_default = name != "Commandstats" && (args.is_empty() || has("default"));
        is_default || [name, "all", "everything"].into_iter().any(has)
    };
    let mut text = String::new();
    for (name, fields) in sections.into_iter().filter(|(name, _)| is_wanted(name)) {
        let gap = if text.is_empty() { "" } else { "\r\n" };
        write!(text, "{gap}# {name}\r\n").expect("writing to a String cannot fail");
        let more = server
            .statistics
            .iter()
            .filter(|it| it.0 == name)
            .flat_map(|it| it.1.split_whitespace());
        text.extend(fields.split_whitespace().chain(more).flat_map(|field| [field, "\r\n"]));
    }
    Reply::Verbatim(text.into())
}

fn describe_commands(args: &[Bytes]) -> Result<Reply, Reply> {
    let all = CommandSpec::all().iter();
    let Some((subcommand, rest)) = args.split_first() else {
        return Ok(Reply::Array(all.map(describe).collect()));
    };
    match (&keyword(subcommand)[..], rest) {
        (b"count", []) => Ok(Reply::count(all.len())),
        (b"list", []) => Ok(Reply::bulk_array(all.map(|spec| spec.name().into()))),
        (b"info", []) => describe_commands(&[]),
        (b"info", names) if names.len() <= 1024 => {
            let entry = |name: &Bytes| CommandSpec::find(name).map_or(Reply::Null, describe);
            Ok(Reply::Array(names.iter().map(entry).collect()))
        }
        _ => Err(error::subcommand("command", subcommand, &["count", "list", "info"])),
    }
}

/// An entry of `COMMAND`, without ACL categories, tips, key specifications and subcommands.
fn describe(spec: &CommandSpec) -> Reply {
    let flag = match spec.key_positions() {
        _ if spec.is_write() => Some("write"),
        [0, ..] => None,
        _ => Some("readonly"),
    };
    let flags = flag.into_iter().chain(spec.is_blocking().then_some("blocking"));
    let flags = Reply::Set(flags.map(Reply::status).collect());
    let mut entry = vec![Reply::text(spec.name()), Reply::Integer(spec.arity()), flags];
    entry.extend(spec.key_positions().map(Reply::Integer));
    entry.resize(10, Reply::Set(Vec::new()));
    Reply::Array(entry)
}

fn config(args: &[Bytes], server: &ServerInfo) -> Result<Reply, Reply> {
    let parameters = [
        ("appendonly", "yes".to_owned()),
        ("cluster-enabled", "no".to_owned()),
        ("databases", Database::COUNT.to_string()),
        ("maxclients", server.max_connections.to_string()),
        ("maxmemory", server.max_memory_bytes.to_string()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("notify-keyspace-events", String::new()),
        ("port", server.port.to_string()),
        ("proto-max-bulk-len", server.max_value_bytes.to_string()),
        ("save", String::new()),
        ("timeout", "0".to_owned()),
    ];
    match (&keyword(&args[0])[..], &args[1..]) {
        (b"get", patterns @ [_, ..]) if patterns.len() <= 1024 => {
            let globs = patterns.iter().map(|pattern| Glob::new(&pattern.to_ascii_lowercase()));
            let globs = globs.collect::<Result<Vec<_>, _>>()?;
            let is_wanted = |name: &str| globs.iter().any(|glob| glob.matches(name.as_bytes()));
            let wanted = parameters.into_iter().filter(|(name, _)| is_wanted(name));
            Ok(Reply::Map(
                wanted.map(|(name, it)| (Reply::text(name), Reply::Bulk(it.into()))).collect(),
            ))
        }
        (b"set", [name, _]) if is_encoding_limit(name) => Ok(Reply::OK),
        (b"set", _) => Err(error::fixed(
            "ERR unsupported command 'config|set': Quorate is configured in nodes.json",
        )),
        _ => Err(error::subcommand("config", &args[0], &["get"])),
    }
}

/// Whether a setting only chooses how Redis lays out a collection in memory. No reply depends on that here, and Redis's test suite
/// starts by setting these.
fn is_encoding_limit(name: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    ["-max-ziplist-", "-max-listpack-", "-max-intset-"].iter().any(|part| name.contains(part))
}

/// Every acknowledged write is on a majority already, so there is nothing to wait for.
fn wait(args: &[Bytes], server: &ServerInfo) -> Result<Reply, Reply> {
    integer::argument(&args[0])?;
    match integer::parse(&args[1]) {
        Some(0..) => Ok(Reply::count(server.majority.saturating_sub(1))),
        Some(_) => Err(error::fixed("ERR timeout is negative")),
        None => Err(error::fixed("ERR timeout is not an integer or out of range")),
    }
}
