//! Random sequences of commands, built from templates and then sometimes corrupted.

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};

use crate::frame::words;

pub(super) type Request = Vec<Bytes>;
type Templates = &'static [&'static str];

/// The keys that commands share. They include the empty key and a binary one.
pub(super) const KEYS: [&[u8]; 3] = [b"k", b"", b"\xff\0\r\n"];

/// The templates of each family. A lower-case letter is a [placeholder](choices), and the words after
/// a `?` are left out from a random one on. A template that starts with `!` is never corrupted,
/// because Redis leaves the reply to some variants unspecified.
pub(super) const TEMPLATES: [&str; 6] = [
    "GET k; MGET k ? k k; STRLEN k; GETRANGE k i i; SET k v; SET k n; SET k f; SET k v ? o ? o; \
     SET k v e t ? o ? e t; SETNX k v; SETEX k t v; PSETEX k t v; MSET k v ? k n; GETSET k v; GETDEL k; \
     GETEX k ? e t; GETEX k PERSIST ? e t; INCR k; DECR k; INCRBY k n; DECRBY k n; INCRBYFLOAT k f; \
     APPEND k v; SETRANGE k i v",
    "EXISTS k ? k ? k; TOUCH k ? k; TYPE k; TTL k; PTTL k; EXPIRETIME k; PEXPIRETIME k; DEL k ? k; \
     UNLINK k ? k; EXPIRE k t ? c ? c; PEXPIRE k t ? c; EXPIREAT k t ? c; PEXPIREAT k t ? c; PERSIST k; \
     EXPIRE k 1000; SET k v EX 1000; NOSUCH ? v v",
    "HGET k v; HMGET k v ? v v; HGETALL k; HEXISTS k v; HLEN k; HKEYS k; HVALS k; HSTRLEN k v; \
     HSCAN k 0 ? MATCH g ? COUNT n; HSCAN k n; HSET k v v ? v n ? v f; HSETNX k v v; HMSET k v n ? v v; \
     HDEL k v ? v; HINCRBY k v n; HINCRBYFLOAT k v f",
    "SMEMBERS k; SISMEMBER k v; SMISMEMBER k v ? v; SCARD k; !SSCAN k 0 COUNT 1000 ? MATCH g; \
     SADD k v ? v v; SADD k v v v v; SREM k v ? v; SPOP k ? i",
    "LLEN k; LINDEX k i; LRANGE k i i; LPUSH k v ? v v; RPUSH k v ? v v; RPUSH k A B A v A; LPOP k ? i; \
     RPOP k ? i; LTRIM k i i; LREM k i v; LREM k i A; LSET k i v",
    "ZSCORE k v; ZCARD k; ZCOUNT k b b; ZRANK k v; ZREVRANK k v; ZRANGE k i i ? r ? r; \
     ZRANGE k b b BYSCORE ? r ? LIMIT i i; ZRANGE k i i LIMIT i i; ZREVRANGE k i i ? r; \
     ZRANGEBYSCORE k b b ? WITHSCORES ? LIMIT i i; ZREVRANGEBYSCORE k b b ? LIMIT i i ? r; \
     ZRANGEBYSCORE k -INF +INF LIMIT i i; ZSCAN k 0 ? MATCH g; ZADD k f v ? f v; ZADD k i v i v i v; \
     ZADD k z f v ? f v; ZADD k z z i v; ZINCRBY k f v; ZREM k v ? v; ZREMRANGEBYSCORE k b b; \
     ZREMRANGEBYRANK k i i; ZPOPMIN k ? i; ZPOPMAX k ? i; !ZADD LEX 0 v 0 v 0 v; \
     !ZRANGE LEX l l BYLEX ? r ? LIMIT i i",
];

/// The templates of the commands with several keys, and of some that fill those keys. `x` is any key.
pub(super) const SEVERAL_KEYS: [&str; 4] = [
    "SET x v; SET x n; !PEXPIREAT x 4102444800000; DEL x ? x; UNLINK x x; MGET x x ? x; MSET x v x v ? x; EXISTS x x x; \
     TOUCH x x; !MSETNX x v ? x v ? x; !RENAME x x; !RENAMENX x x; !COPY x x ? REPLACE ? o; !BITOP AND x x x ? x; \
     !BITOP OR x x ? x; !BITOP XOR x x x ? x; !BITOP NOT x x ? x; !BITOP m x x; APPEND x v",
    "RPUSH x v v; RPUSH x v; !RPOPLPUSH x x; !LMOVE x x d d; !LMPOP 2 x x d ? COUNT j; !LMPOP 3 x x x d; LRANGE x 0 -1; \
     !RENAME x x; !COPY x x REPLACE; DEL x",
    "SADD x v v v; SADD x v; !SUNION x x ? x; !SINTER x x ? x; !SDIFF x x ? x; !SINTERCARD 2 x x ? LIMIT j; !SMOVE x x v; \
     !SUNIONSTORE x x ? x; !SINTERSTORE x x x; !SDIFFSTORE x x x ? x; !PEXPIREAT x 4102444800000; DEL x",
    "!ZADD x j v j v j v; !ZADD x q v; SADD x v v; !ZMPOP 2 x x m ? COUNT j; !ZRANGESTORE x x j j ? r; \
     !ZRANGESTORE x x b b BYSCORE ? LIMIT j j; !ZINTERCARD 2 x x ? LIMIT j; !ZUNION 2 x x WITHSCORES ? WEIGHTS q q ? AGGREGATE m; \
     !ZINTER 2 x x WITHSCORES ? WEIGHTS q q ? AGGREGATE m; !ZDIFF 2 x x ? r; !ZUNIONSTORE x 3 x x x ? WEIGHTS j j j; \
     !ZINTERSTORE x 2 x x ? AGGREGATE m; !ZDIFFSTORE x 2 x x ? r; !ZUNION 3 x x; DEL x",
];

/// The values of a placeholder, separated by `|`.
fn choices(placeholder: &str) -> Option<&'static str> {
    Some(match placeholder {
        "v" => "A|B|A|B|ab|abc|1|-7||a\r\nb|é\0z|*",
        "i" => "0|0|1|1|2|3|5|-1|-1|-2|-3|-5|100|-100|9223372036854775807|-9223372036854775808",
        "n" => {
            "0|1|-1|5|42|4294967296|9223372036854775807|9223372036854775806|-9223372036854775808|\
             9223372036854775808|18446744073709551616|-0|+1|01| 1|1 |1.0|"
        }
        "f" => {
            "0|1|2|-1|1.5|0.1|0.2|1000.1|-0|.5|5.|+3|1e3|1E-5|1e17|1e30|-1e30|1e308|1e400|1e-320|1e-400|\
             1e4932|1e5000|0x10|0x.8p-1|inf|-inf|+Infinity|nan|9007199254740993| 1|1e|"
        }
        "t" => {
            "1000|1000|2000|100000|1499999|1|0|-1|4102444800|4102444800000|4102444800500|\
             9223372036854775|9223372036854776|9223372036854775807|-9223372036854775808"
        }
        "b" => "-inf|-inf|+inf|+inf|0|1|2|(0|(1|(2|-1|1.5|(inf|(-inf|(|| 1|1e400|nan|[1",
        "l" => "-|+|-|+|[A|(A|[B|(ab|[|(|A|+a",
        "g" => "*|**|?|a*|*b*|[A-B]|[^A]*|\\*|a?c|[|",
        "h" => "0|1|1-1|2-1|3-0|3-0|3-1|3-1|3-2|3-3|5|7-0|9-1|3-x|-",
        "a" => "-|-|+|+|0|0|2|3|3-1|(1-1|(3|(3-1|(0-0|(+|$|>",
        "G" => "one|one|one|two",
        "s" => "k",
        "q" => "0|1|2|-1|0.5|inf|-inf",
        "j" => "0|1|2|3|7|8|9|17|100|-1|-2|-9|-100",
        "y" => "u1|u4|u8|i5|i8|i16|u63|i64|u64|i0",
        "p" => "0|3|8|#1|#2|-1",
        "w" => "WRAP|SAT|FAIL|sat",
        "d" => "LEFT|RIGHT|left|UP",
        "u" => "BIT|BYTE|bit|WORD",
        "m" => "MIN|MAX|SUM",
        "o" => "NX|XX|GET|get|KEEPTTL|PERSIST",
        "e" => "EX|PX|EXAT|PXAT|px",
        "c" => "NX|XX|GT|LT|gt",
        "z" => "NX|XX|GT|LT|CH|INCR|incr",
        "r" => "WITHSCORES|withscores|REV",
        _ => return None,
    })
}

/// Random numbers, from which a request takes its choices.
struct Dice(std::vec::IntoIter<u16>);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        usize::from(self.0.next().unwrap_or(0)) % bound
    }

    fn pick<T>(&mut self, items: impl Iterator<Item = T>) -> T {
        let mut items: Vec<T> = items.collect();
        items.swap_remove(self.below(items.len()))
    }

    fn word(&mut self, word: &'static str) -> Bytes {
        match choices(word) {
            Some(choices) => self.pick(choices.split('|')).into(),
            // Most commands use one key, so that its value grows.
            None if word == "k" => KEYS[self.below(8).saturating_sub(5)].into(),
            None if word == "x" => KEYS[self.below(KEYS.len())].into(),
            None => word.into(),
        }
    }

    fn request(&mut self, templates: Templates, main_family: usize) -> Request {
        let family = if self.below(5) < 4 { main_family } else { self.below(templates.len()) };
        let template = self.pick(templates[family].split("; "));
        let mut request = Vec::new();
        for word in template.trim_start_matches('!').split(' ') {
            match word {
                "?" if self.below(2) == 0 => break,
                "?" => {}
                _ => request.push(self.word(word)),
            }
        }
        if !template.starts_with('!') && request.len() > 1 && self.below(8) == 7 {
            self.corrupt(&mut request);
        }
        request
    }

    /// Removes, inserts or replaces an argument after the first key, or removes the last argument.
    fn corrupt(&mut self, request: &mut Request) {
        let placeholder = self.pick("v n f o e c z r".split(' '));
        let word = self.word(placeholder);
        let position = 2 + self.below(request.len() - 1);
        match (self.below(3), position < request.len()) {
            (0, _) => request.insert(position, word),
            (1, true) => request[position] = word,
            (_, true) => drop(request.remove(position)),
            (_, false) => drop(request.pop()),
        }
    }
}

/// Whether the request may set an expiry time that Quorate clamps.
fn has_distant_expiry(request: &Request) -> bool {
    let name = str::from_utf8(&request[0]).unwrap();
    let is_absolute_ms = |arg: &Bytes| arg == "PEXPIREAT" || arg == "PXAT";
    let digits = if request.iter().any(is_absolute_ms) { 14 } else { 11 };
    (name == "SET" || name.contains("EX")) && request[1..].iter().any(|arg| arg.len() > digits)
}

/// One request, or a whole transaction.
fn step(templates: Templates, main_family: usize) -> impl Strategy<Value = Vec<Request>> {
    let request = vec(any::<u16>(), 24)
        .no_shrink()
        .prop_map(move |numbers| Dice(numbers.into_iter()).request(templates, main_family));
    let other = prop::sample::select(&["ECHO a", "MULTI", "WATCH k"][..]).prop_map(words);
    let body = vec(prop_oneof![12 => request.clone(), 1 => other], 0..6);
    let transaction = (body, prop::bool::weighted(0.9)).prop_map(|(mut body, is_executed)| {
        // After these commands the test aligns the two sides, which it cannot do inside a transaction.
        body.retain(|request| request[0] != "SPOP" && !has_distant_expiry(request));
        let end = words(if is_executed { "EXEC" } else { "DISCARD" });
        [vec![words("MULTI")], body, vec![end]].concat()
    });
    prop_oneof![9 => request.prop_map(|request| vec![request]), 1 => transaction]
}

/// A sequence of steps, most of which use the commands of one family.
pub(super) fn sequence(templates: Templates) -> impl Strategy<Value = Vec<Vec<Request>>> {
    let of_family = |family| vec(step(templates, family), 1..60);
    prop::strategy::Union::new((0..templates.len()).map(of_family))
}
