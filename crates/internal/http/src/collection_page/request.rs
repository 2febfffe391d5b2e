//! The parameters of a page, and the Redis commands that read it.

use bytes::Bytes;
use quorate_record::Key;
use quorate_redis::{Command, Operation};

use crate::{params, problem::Problem};

const DEFAULT_LIMIT: u32 = 50;
const MAX_LIMIT: u32 = 100;

/// The rows that a client wants, and where they start.
pub(super) enum View {
    List { offset: u32 },
    SortedSet { offset: u32 },
    Hash { cursor: u64 },
    Set { cursor: u64 },
    Stream { start: Option<String> },
    Groups { offset: u32 },
    Consumers { group: Bytes, offset: u32 },
    Pending { group: Bytes, start: Option<String> },
}

pub(super) struct PageRequest {
    pub(super) key: Key,
    pub(super) view: View,
    pub(super) limit: u32,
    /// Whether the rows start at the tail, the highest score or the newest entry.
    pub(super) is_reversed: bool,
}

impl PageRequest {
    /// # Errors
    /// `400` with the parameter that is missing or wrong.
    pub(super) fn parse(query: &str) -> Result<Self, Problem> {
        let [key, view, group, cursor, limit, reverse] =
            params::named(query, ["key", "view", "group", "cursor", "limit", "reverse"])?;
        let key = Key::new(key.unwrap_or_default());
        let key = key.map_err(|error| Problem::bad("key", error.to_string()))?;
        let view = View::parse(&view.unwrap_or_default(), group, cursor.as_deref())?;
        let limit = limit.map_or(Some(DEFAULT_LIMIT), |it| params::number(&it)?.try_into().ok());
        let limit = limit.filter(|it| (1..=MAX_LIMIT).contains(it));
        let limit =
            limit.ok_or_else(|| Problem::bad("limit", format!("must be from 1 to {MAX_LIMIT}")))?;
        let is_reversed = reverse.map_or(Ok(false), |it| params::flag("reverse", &it))?;
        let has_order =
            matches!(view, View::List { .. } | View::SortedSet { .. } | View::Stream { .. });
        if is_reversed && !has_order {
            return Err(Problem::bad("reverse", "allowed only for `list`, `zset` and `stream`"));
        }
        Ok(Self { key, view, limit, is_reversed })
    }

    /// The number of rows to read by id. One more than the limit shows whether a page follows, but the limit 1 must work for the
    /// largest entries, of which a reply holds only one.
    pub(super) fn count_by_id(&self) -> u32 {
        self.limit + u32::from(self.limit > 1)
    }

    /// The command for the length of the collection, and then the one for the page.
    pub(super) fn operation(&self) -> Operation {
        let key = Bytes::copy_from_slice(self.key.as_bytes());
        let command = |name: &'static str, args: &[&[u8]]| {
            let name = name.split(' ').map(Bytes::from);
            let args = args.iter().map(|it| Bytes::copy_from_slice(it));
            Command::new(name.chain([key.clone()]).chain(args).collect()).expect("it is supported")
        };
        let text = |number: i64| number.to_string().into_bytes();
        let ranks = |offset: u32| {
            let first = i64::from(offset);
            (first, first + i64::from(self.limit) - 1)
        };
        let scan = |name, cursor: u64| {
            command(name, &[cursor.to_string().as_bytes(), b"COUNT", &text(self.limit.into())])
        };
        let count = text(self.count_by_id().into());
        let (length, page) = match &self.view {
            View::List { offset } => {
                let (first, last) = match ranks(*offset) {
                    (first, last) if self.is_reversed => (-1 - last, -1 - first),
                    ranks => ranks,
                };
                ("LLEN", command("LRANGE", &[&text(first), &text(last)]))
            }
            View::SortedSet { offset } => {
                let name = if self.is_reversed { "ZREVRANGE" } else { "ZRANGE" };
                let (first, last) = ranks(*offset);
                ("ZCARD", command(name, &[&text(first), &text(last), b"WITHSCORES"]))
            }
            View::Hash { cursor } => ("HLEN", scan("HSCAN", *cursor)),
            View::Set { cursor } => ("SCARD", scan("SSCAN", *cursor)),
            View::Stream { start } => {
                let (name, from, to) =
                    if self.is_reversed { ("XREVRANGE", "+", b"-") } else { ("XRANGE", "-", b"+") };
                let from = start.as_deref().unwrap_or(from);
                ("XLEN", command(name, &[from.as_bytes(), to, b"COUNT", &count]))
            }
            View::Groups { .. } => ("XLEN", command("XINFO GROUPS", &[])),
            View::Consumers { group, .. } => ("XLEN", command("XINFO CONSUMERS", &[group])),
            View::Pending { group, start } => {
                let from = start.as_deref().unwrap_or("-");
                ("XLEN", command("XPENDING", &[group, from.as_bytes(), b"+", &count]))
            }
        };
        let commands = vec![command(length, &[]), page];
        Operation::new(key, commands).expect("both commands have this key")
    }
}

impl View {
    fn parse(name: &[u8], group: Option<Vec<u8>>, cursor: Option<&[u8]>) -> Result<Self, Problem> {
        let bad_cursor = || Problem::bad("cursor", "must be the `next` of a page of this view");
        let number = || cursor.map_or(Some(0), params::number).ok_or_else(bad_cursor);
        let offset = || u32::try_from(number()?).map_err(|_| bad_cursor());
        let start = || cursor.map(|it| stream_bound(it).ok_or_else(bad_cursor)).transpose();
        Ok(match (name, group.map(Bytes::from)) {
            (b"list", None) => Self::List { offset: offset()? },
            (b"zset", None) => Self::SortedSet { offset: offset()? },
            (b"hash", None) => Self::Hash { cursor: number()? },
            (b"set", None) => Self::Set { cursor: number()? },
            (b"stream", None) => Self::Stream { start: start()? },
            (b"groups", None) => Self::Groups { offset: offset()? },
            (b"consumers", Some(group)) => Self::Consumers { group, offset: offset()? },
            (b"pending", Some(group)) => Self::Pending { group, start: start()? },
            (b"consumers" | b"pending", None) => return Err(Problem::bad("group", "missing")),
            (_, Some(_)) => {
                return Err(Problem::bad("group", "allowed only for `consumers` and `pending`"));
            }
            (_, None) => {
                let detail = "must be `list`, `zset`, `hash`, `set`, `stream`, `groups`, `consumers` or `pending`";
                return Err(Problem::bad("view", detail));
            }
        })
    }
}

/// Accepts the id of an entry. With `(` before it, the entry itself is excluded.
fn stream_bound(text: &[u8]) -> Option<String> {
    let text = str::from_utf8(text).ok()?;
    let (ms, sequence) = text.strip_prefix('(').unwrap_or(text).split_once('-')?;
    params::number(ms.as_bytes())?;
    params::number(sequence.as_bytes())?;
    Some(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_view_only_reads() {
        let views = ["list", "zset", "hash", "set", "stream", "groups"];
        for view in views.into_iter().chain(["consumers&group=g", "pending&group="]) {
            let request = PageRequest::parse(&format!("key=k&view={view}")).unwrap();
            assert!(request.operation().is_read_only(), "{view}");
        }
    }

    #[test]
    fn a_wrong_parameter_is_named() {
        for (query, parameter) in [
            ("view=list", "key"),
            ("key=k", "view"),
            ("key=k&view=lpop", "view"),
            ("key=k&view=list&limit=0", "limit"),
            ("key=k&view=list&limit=101", "limit"),
            ("key=k&view=list&cursor=-1", "cursor"),
            ("key=k&view=list&cursor=4294967296", "cursor"),
            ("key=k&view=stream&cursor=5", "cursor"),
            ("key=k&view=hash&reverse=true", "reverse"),
            ("key=k&view=list&group=g", "group"),
            ("key=k&view=pending", "group"),
        ] {
            let problem = PageRequest::parse(query).err().unwrap();
            assert_eq!(problem.shown()["parameter"], parameter, "{query}");
        }
    }
}
