//! What Redis commands do to plain collections. This shares no code with the node.

use std::{ops::Range, rc::Rc};

pub(super) type Word = Rc<str>;
/// A reply without its structure. Every error is [`ERROR`], and a missing array is an empty one.
pub(super) type Words = Vec<Word>;

pub(super) const NIL: &str = "(nil)";
pub(super) const ERROR: &str = "(error)";

/// The number of keys in a group.
pub(super) const KEYS: usize = 4;
/// The last key has the name of the first one, in another database.
pub(super) const MOVED: usize = KEYS - 1;

pub(super) type Values = [Option<Rc<Value>>; KEYS];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    List,
    Hash,
    Set,
    SortedSet,
    String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Value {
    pub(super) kind: Kind,
    /// In the order of replies. The number is the value of a field, or a score. A string has one element.
    pub(super) elements: Vec<(Word, i64)>,
    pub(super) expires_ms: Option<u64>,
}

/// A command. It has its keys first.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) name: &'static str,
    /// The places of its keys in their group.
    pub(super) keys: Vec<usize>,
    pub(super) args: Words,
}

impl Kind {
    /// The words that a reply has for each element.
    pub(super) const fn width(self) -> usize {
        if matches!(self, Self::Hash | Self::SortedSet) { 2 } else { 1 }
    }
}

impl Call {
    pub(super) fn new(name: &'static str, keys: &[usize], args: &str) -> Self {
        Self { name, keys: keys.to_vec(), args: args.split_whitespace().map(Word::from).collect() }
    }

    pub(super) fn is_write(&self) -> bool {
        !matches!(
            self.name,
            "GET"
                | "WATCH"
                | "LLEN"
                | "LINDEX"
                | "LRANGE"
                | "HLEN"
                | "HMGET"
                | "HGETALL"
                | "SCARD"
                | "SMISMEMBER"
                | "SMEMBERS"
                | "ZCARD"
                | "ZRANK"
                | "ZRANGE"
                | "ZCOUNT"
        ) && !self.is_scan()
    }

    pub(super) fn is_scan(&self) -> bool {
        self.name.ends_with("SCAN")
    }

    /// Executes the command. A scan returns all elements. `GET` stands for a read over HTTP, which accepts any type.
    pub(super) fn apply(&self, values: &mut Values) -> Words {
        let key = self.keys[0];
        let other = self.keys[self.keys.len() - 1];
        let exists = values[key].is_some();
        match self.name {
            "GET" => values[key].as_ref().map_or(Vec::new(), |it| it.words(0..it.elements.len())),
            "WATCH" => number(exists),
            "DEL" => number(values[key].take().is_some()),
            "SET" => {
                let elements = vec![(self.args[0].clone(), 0)];
                values[key] = Some(Rc::new(Value { elements, ..Value::new(Kind::String) }));
                word("OK")
            }
            "PEXPIREAT" => {
                if let Some(value) = &mut values[key] {
                    Rc::make_mut(value).expires_ms = self.args[0].parse().ok();
                }
                number(exists)
            }
            "RENAME" if !exists => word(ERROR),
            "RENAME" => {
                values[other] = values[key].take();
                word("OK")
            }
            "COPY" | "MOVE" | "SMOVE" if !exists => number(0),
            "COPY" => {
                values[other] = values[key].clone();
                number(1)
            }
            "MOVE" if values[other].is_some() => number(0),
            "MOVE" => {
                values.swap(key, other);
                number(1)
            }
            "LMOVE" if !exists => word(NIL),
            _ => self.apply_to_collections(values),
        }
    }

    fn apply_to_collections(&self, values: &mut Values) -> Words {
        let kind = match self.name.as_bytes()[0] {
            b'H' => Kind::Hash,
            b'S' => Kind::Set,
            b'Z' => Kind::SortedSet,
            _ => Kind::List,
        };
        let sources = &self.keys[usize::from(self.name == "SUNIONSTORE")..];
        if sources.iter().filter_map(|it| values[*it].as_ref()).any(|it| it.kind != kind) {
            return word(ERROR);
        }
        let mut call = |name, key: usize, args: &[Word]| {
            let mut value = values[key].as_deref().cloned().unwrap_or(Value::new(kind));
            let reply = value.apply(name, args);
            if self.is_write() {
                values[key] = (!value.elements.is_empty()).then(|| Rc::new(value));
            }
            reply
        };
        match (self.name, &self.keys[..]) {
            ("LMOVE", &[from, to]) => {
                let element = call("LPOP", from, &word("1"));
                call("RPUSH", to, &element);
                element
            }
            ("SMOVE", &[from, to]) => {
                let removed = call("SREM", from, &self.args);
                if removed == number(1) {
                    call("SADD", to, &self.args);
                }
                removed
            }
            ("SUNIONSTORE", &[to, one, other]) => {
                let members = [call("SMEMBERS", one, &[]), call("SMEMBERS", other, &[])].concat();
                let mut union = Value::new(kind);
                let count = union.apply("SADD", &members);
                values[to] = (!members.is_empty()).then(|| Rc::new(union));
                count
            }
            (name, keys) => call(name, keys[0], &self.args),
        }
    }
}

impl Value {
    const fn new(kind: Kind) -> Self {
        Self { kind, elements: Vec::new(), expires_ms: None }
    }

    fn apply(&mut self, name: &str, args: &[Word]) -> Words {
        let len = self.elements.len();
        let int = |at: usize| args[at].parse::<i64>().expect("a number");
        let count = || len.min(args[0].parse().expect("a count"));
        let has_score = |it: &(Word, i64)| (int(0)..=int(1)).contains(&it.1);
        let added = |value: &Self| number(value.elements.len().abs_diff(len));
        match name {
            "LLEN" | "HLEN" | "SCARD" | "ZCARD" => number(len),
            "HGETALL" | "SMEMBERS" | "HSCAN" | "SSCAN" | "ZSCAN" => self.words(0..len),
            "LRANGE" | "ZRANGE" => self.words(positions(int(0), int(1), len)),
            "LINDEX" => position(int(0), len).map_or(word(NIL), |at| self.words(at..at + 1)),
            "HMGET" => {
                let value = |it| self.find(it).map_or(word(NIL), |at| number(self.elements[at].1));
                args.iter().flat_map(value).collect()
            }
            "SMISMEMBER" => args.iter().flat_map(|it| number(self.find(it).is_some())).collect(),
            "ZRANK" => self.find(&args[0]).map_or(word(NIL), number),
            "ZCOUNT" => number(self.elements.iter().filter(|it| has_score(it)).count()),
            "RPUSH" | "LPUSH" => {
                for element in args {
                    let at = if name == "LPUSH" { 0 } else { self.elements.len() };
                    self.elements.insert(at, (element.clone(), 0));
                }
                number(self.elements.len())
            }
            "LPOP" | "ZPOPMIN" => self.remove(0..count()),
            "RPOP" => self.remove(len - count()..len).into_iter().rev().collect(),
            "LSET" => position(int(0), len).map_or(word(ERROR), |at| {
                self.elements[at].0 = args[1].clone();
                word("OK")
            }),
            "LTRIM" => {
                self.elements = self.elements[positions(int(0), int(1), len)].to_vec();
                word("OK")
            }
            "LINSERT" if len == 0 => number(0),
            "LINSERT" => self.find(&args[1]).map_or(number(-1), |at| {
                self.elements.insert(at, (args[2].clone(), 0));
                number(len + 1)
            }),
            "LREM" | "HDEL" | "SREM" | "ZREM" => {
                self.elements.retain(|it| !args.contains(&it.0));
                added(self)
            }
            "ZREMRANGEBYRANK" => number(self.remove(positions(int(0), int(1), len)).len() / 2),
            "ZREMRANGEBYSCORE" => {
                self.elements.retain(|it| !has_score(it));
                added(self)
            }
            "SADD" => {
                args.iter().for_each(|member| self.put(member, 0));
                added(self)
            }
            "HSET" | "ZADD" => {
                let (member, value) = if name == "HSET" { (0, 1) } else { (1, 0) };
                (0..args.len())
                    .step_by(2)
                    .for_each(|at| self.put(&args[at + member], int(at + value)));
                added(self)
            }
            "HINCRBY" | "ZINCRBY" => {
                let (member, by) =
                    if name == "HINCRBY" { (&args[0], int(1)) } else { (&args[1], int(0)) };
                let sum = by + self.find(member).map_or(0, |at| self.elements[at].1);
                self.put(member, sum);
                number(sum)
            }
            _ => unreachable!("no client sends {name}"),
        }
    }

    pub(super) fn find(&self, name: &Word) -> Option<usize> {
        self.elements.iter().position(|it| it.0 == *name)
    }

    fn put(&mut self, name: &Word, value: i64) {
        match self.find(name) {
            Some(at) => self.elements[at].1 = value,
            None => self.elements.push((name.clone(), value)),
        }
        if self.kind != Kind::Hash {
            self.elements.sort_by(|one, other| (one.1, &one.0).cmp(&(other.1, &other.0)));
        }
    }

    fn remove(&mut self, positions: Range<usize>) -> Words {
        let removed = self.words(positions.clone());
        self.elements.drain(positions);
        removed
    }

    fn words(&self, positions: Range<usize>) -> Words {
        let words = |(name, value): &(Word, i64)| {
            [Some(name.clone()), (self.kind.width() == 2).then(|| value.to_string().into())]
        };
        self.elements[positions].iter().flat_map(words).flatten().collect()
    }
}

/// An index, which counts from the end if it is negative.
fn position(index: i64, len: usize) -> Option<usize> {
    let at = if index < 0 { index + len as i64 } else { index };
    usize::try_from(at).ok().filter(|at| *at < len)
}

/// The positions from one index to another, including both.
fn positions(first: i64, last: i64, len: usize) -> Range<usize> {
    let from_start = |index| if index < 0 { index + len as i64 } else { index };
    let clamped = |at| usize::try_from(at).unwrap_or(0).min(len);
    let end = clamped(from_start(last) + 1);
    clamped(from_start(first)).min(end)..end
}

pub(super) fn word(text: &str) -> Words {
    vec![text.into()]
}

pub(super) fn number(number: impl TryInto<i64>) -> Words {
    word(&number.try_into().ok().expect("numbers are small").to_string())
}
