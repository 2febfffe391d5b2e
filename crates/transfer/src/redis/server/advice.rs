//! Finds the commands and the behavior of a server that its applications may rely on, and that Quorate lacks.

use quorate_redis::CommandSpec;
use redis::{Value, from_redis_value};

use super::{Info, Server};
use crate::redis::error::Result;

/// A migration sends these itself. Clients that use tracking are found by their connections instead.
const OWN_COMMANDS: [&str; 2] = ["client|no-touch", "client|tracking"];

/// Returns one line for each finding.
pub(in crate::redis) fn findings(server: &mut Server) -> Result<Vec<String>> {
    let mut lines =
        match server.info(&["commandstats", "memory", "stats", "clients", "replication"])? {
            Some(info) => of_info(&info),
            None => vec![
                "not checked: commands and eviction, because Redis does not allow INFO".to_owned(),
            ],
        };
    let words = |reply: Value| from_redis_value::<Vec<Vec<u8>>>(reply).ok();
    let setting = words(server.call("CONFIG", &[b"GET", b"notify-keyspace-events"])?)
        .and_then(|mut it| it.pop());
    let channels =
        words(server.call("PUBSUB", &[b"CHANNELS", b"__key*@*__:*"])?).unwrap_or_default();
    // Without `K` or `E`, the other flags have no effect.
    let is_enabled = setting.map(|flags| flags.contains(&b'K') || flags.contains(&b'E'));
    if is_enabled == Some(true) || !channels.is_empty() {
        lines.push(
            "unsupported behavior: keyspace notifications are in use; Quorate never sends any"
                .into(),
        );
    } else if is_enabled.is_none() {
        lines.push(
            "not checked: keyspace notifications, because Redis does not report that setting"
                .into(),
        );
    }
    Ok(lines)
}

fn of_info(info: &Info) -> Vec<String> {
    let missing = info
        .calls()
        .filter(|(name, _)| !CommandSpec::supports(name) && !OWN_COMMANDS.contains(name));
    let mut lines: Vec<_> = missing
        .map(|(name, calls)| {
            format!("unsupported command: {} ({calls} calls)", name.to_uppercase())
        })
        .collect();
    if info.bytes_until_eviction().is_some() || info.number("evicted_keys") > 0 {
        lines.push(format!(
            "unsupported behavior: eviction (maxmemory-policy {}, {} keys evicted); Quorate never evicts, so give keys a TTL",
            info.text("maxmemory_policy").unwrap_or("unknown"),
            info.number("evicted_keys"),
        ));
    }
    for (field, what) in [
        ("tracking_clients", "client-side caching"),
        ("blocked_clients", "blocking commands"),
        ("connected_slaves", "Redis replicas"),
    ] {
        if let count @ 1.. = info.number(field) {
            lines.push(format!("unsupported behavior: {what} ({count} connections)"));
        }
    }
    lines
}
