//! Finds the commands and the behavior of a server that its applications may rely on, and that Quorate lacks.
//! Also checks that the server can be followed.

use quorate_redis::CommandSpec;
use redis::{Value, from_redis_value};

use super::{Info, Server, tracker};
use crate::redis::error::Result;

/// A migration sends these itself. Clients that use tracking are found by their connections instead.
const OWN_COMMANDS: [&str; 3] = ["client|no-touch", "client|tracking", "hpttl"];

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
    // After `INFO`, which would count this connection as client-side caching.
    lines.extend(tracker::finding(server));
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
    for (field, what) in
        [("tracking_clients", "client-side caching"), ("connected_slaves", "Redis replicas")]
    {
        if let count @ 1.. = info.number(field) {
            lines.push(format!("unsupported behavior: {what} ({count} connections)"));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings_after(commands: &str) -> Vec<String> {
        let line = |name| format!("cmdstat_{name}:calls=2,usec=9\r\n");
        let text: String = commands.split(' ').map(line).collect();
        of_info(&Info::from_replies(&[Value::BulkString(text.into())]).unwrap())
    }

    #[test]
    fn commands_on_several_keys_are_supported() {
        let lines = findings_after("blpop copy evalsha exec sort lmove mget move rename renamenx");
        assert_eq!(lines, ["unsupported command: SORT (2 calls)"]);
    }

    #[test]
    fn the_commands_of_an_earlier_import_are_not_reported() {
        let lines = findings_after("client|no-touch client|tracking hpttl hexpire");
        assert_eq!(lines, ["unsupported command: HEXPIRE (2 calls)"]);
    }
}
