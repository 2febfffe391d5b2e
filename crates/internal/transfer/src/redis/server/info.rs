//! The fields of `INFO`. Servers omit fields and sections freely, so each is optional.

use std::collections::BTreeMap;

use redis::Value;

#[derive(Clone, Debug, Default)]
pub(in crate::redis) struct Info(BTreeMap<String, String>);

impl Info {
    /// `None` if all replies are errors.
    pub(super) fn from_replies(replies: &[Value]) -> Option<Self> {
        let texts = replies.iter().filter_map(|reply| match reply {
            Value::BulkString(text) => Some(String::from_utf8_lossy(text)),
            _ => None,
        });
        let texts: Vec<_> = texts.collect();
        let fields =
            texts.iter().flat_map(|text| text.lines()).filter_map(|line| line.split_once(':'));
        let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned()));
        (!texts.is_empty()).then(|| Self(fields.collect()))
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// 0 if the field is missing.
    pub(in crate::redis) fn number(&self, name: &str) -> u64 {
        self.text(name).and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    /// The commands in `commandstats` that have run, each with its number of calls.
    pub(super) fn calls(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().filter_map(|(name, value)| {
            let calls = value.strip_prefix("calls=")?.split(',').next()?.parse().ok()?;
            (calls > 0).then_some((name.strip_prefix("cmdstat_")?, calls))
        })
    }

    /// The databases in `keyspace`.
    pub(super) fn databases(&self) -> impl Iterator<Item = u32> {
        self.0.keys().filter_map(|name| name.strip_prefix("db")?.parse().ok())
    }

    /// How much more memory the server can use before it evicts keys; `None` if it never does.
    pub(in crate::redis) fn bytes_until_eviction(&self) -> Option<u64> {
        let limit = self.number("maxmemory");
        let used =
            self.number("used_memory").saturating_sub(self.number("mem_not_counted_for_evict"));
        (limit > 0 && self.text("maxmemory_policy") != Some("noeviction"))
            .then(|| limit.saturating_sub(used))
    }

    pub(super) fn is_replica(&self) -> bool {
        matches!(self.text("role"), Some("slave" | "replica"))
    }

    /// Whether the server is a replica whose data may be missing or outdated.
    pub(super) fn is_cut_off(&self) -> bool {
        self.is_replica() && self.text("master_link_status") != Some("up")
    }

    /// Changes when whole databases are replaced by a command that reports no keys.
    pub(super) fn replacements(&self) -> u64 {
        self.calls()
            .filter(|(name, _)| ["swapdb", "replicaof", "slaveof"].contains(name))
            .map(|it| it.1)
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(lines: &[&str]) -> Info {
        Info::from_replies(&[Value::Nil, Value::BulkString(lines.join("\r\n").into())]).unwrap()
    }

    #[test]
    fn only_a_replica_without_a_link_is_cut_off() {
        assert!(!info(&["role:master"]).is_cut_off());
        assert!(!info(&["role:slave", "master_link_status:up"]).is_cut_off());
        assert!(info(&["role:slave", "master_link_status:down"]).is_cut_off());
        assert!(info(&["role:replica"]).is_cut_off());
    }

    #[test]
    fn eviction_needs_a_limit_and_a_policy() {
        let room = |lines: &[&str]| info(lines).bytes_until_eviction();
        assert_eq!(room(&["used_memory:7"]), None);
        assert_eq!(room(&["maxmemory:9", "maxmemory_policy:noeviction"]), None);
        assert_eq!(room(&["maxmemory:9", "used_memory:7", "mem_not_counted_for_evict:1"]), Some(3));
        assert_eq!(room(&["maxmemory:9", "used_memory:10"]), Some(0));
    }

    #[test]
    fn databases_and_commands_are_found_among_other_fields() {
        let info = info(&[
            "# Keyspace",
            "db3:keys=1",
            "dbfilename:dump",
            "cmdstat_get:calls=5,usec=1",
            "cmdstat_set:calls=0,usec=0",
            "cmdstat_swapdb:calls=2,usec=1",
        ]);
        assert_eq!(Vec::from_iter(info.databases()), [3]);
        assert_eq!(Vec::from_iter(info.calls()), [("get", 5), ("swapdb", 2)]);
        assert_eq!(info.replacements(), 2);
    }
}
