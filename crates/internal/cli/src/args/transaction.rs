//! The options of `transaction`, and the syntax of its items.

use std::{ffi::OsString, iter::Peekable, mem, os::unix::ffi::OsStrExt, slice, time::Duration};

use clap::Args;
use quorate_client::{Bounds, Content, Expires, TransactionItem};
use quorate_record::Key;
use quorate_server::config::parse_duration;

use super::{ClientArgs, RetryArgs, data::matching, update::expires};
use crate::{Usage, data::read_stdin, database::Database, escape};

#[derive(Debug, Args)]
pub(crate) struct TransactionArgs {
    /// The items: `get KEY`, `put KEY VALUE`, `delete KEY`, `add KEY NUMBER`, `expire KEY WHEN` or `check KEY`.
    ///
    /// A put or an add can be followed by `ttl TIME`, a put by `type MEDIA_TYPE`, and an add by `min N`, `max N` and `if-present`.
    /// Any item but a get can end with `if-absent` or `if-match VERSION`, and a check must. The VALUE - is read from stdin. If a key or
    /// a value begins with a dash, put `--` before the items.
    #[arg(required = true, allow_negative_numbers = true, value_name = "ITEM")]
    words: Vec<OsString>,
    /// The request deadline, such as 10s. Default: 2s.
    #[arg(long, env = "QUORATE_TRANSACTION_TIMEOUT", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Option<Duration>,
    /// Print a JSON line for each item, with its version.
    ///
    /// A line has the fields `key` or `key_base64`, `version` and, where they apply, `value` (in base64), `expires_ms`
    /// and `content_type`. The line of a get also has `match`, which you can pass to `if-match`.
    #[arg(long, env = "QUORATE_TRANSACTION_JSON", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) json: bool,
    /// Decode escapes such as \xff in keys and values, as this command prints them.
    ///
    /// To pass the text -, if-absent or if-match, write its dash as `\x2d`.
    #[arg(long, env = "QUORATE_TRANSACTION_ESCAPED", value_parser = clap::builder::FalseyValueParser::new())]
    escaped: bool,
    /// Use this Redis database, from 0 to 15.
    #[arg(long, env = "QUORATE_TRANSACTION_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
    #[command(flatten)]
    pub(crate) retries: RetryArgs,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// The words that have not been parsed yet.
struct Words<'a> {
    rest: Peekable<slice::Iter<'a, OsString>>,
    args: &'a TransactionArgs,
    has_read_stdin: bool,
}

impl TransactionArgs {
    pub(crate) fn items(&self) -> Result<Vec<TransactionItem>, Usage> {
        let mut words =
            Words { rest: self.words.iter().peekable(), args: self, has_read_stdin: false };
        let mut items = Vec::new();
        while words.rest.peek().is_some() {
            let item = words.item();
            items.push(item.map_err(|reason| Usage(format!("item {}: {reason}", items.len())))?);
        }
        Ok(items)
    }
}

impl<'a> Words<'a> {
    fn item(&mut self) -> Result<TransactionItem, String> {
        let operation = self.text("an operation")?;
        let item = match operation {
            "get" => return Ok(TransactionItem::get(&self.key()?)),
            "check" => TransactionItem::check(&self.key()?),
            "delete" => TransactionItem::delete(&self.key()?),
            "put" => TransactionItem::put(&self.key()?, self.content()?),
            "add" => self.add()?,
            "expire" => TransactionItem::expire(&self.key()?, expires(self.text("WHEN")?)?),
            _ => {
                return Err(format!(
                    "expected get, put, delete, add, expire or check, not {operation:?}"
                ));
            }
        };
        if self.skip("if-absent") {
            Ok(item.if_absent())
        } else if self.skip("if-match") {
            Ok(item.if_unchanged(matching(self.text("VERSION")?)?))
        } else if operation == "check" {
            Err("a check needs if-absent or if-match VERSION".into())
        } else {
            Ok(item)
        }
    }

    fn add(&mut self) -> Result<TransactionItem, String> {
        let key = self.key()?;
        let by = self.number("NUMBER")?;
        let mut bounds = Bounds::default();
        let mut expires = Expires::Never;
        loop {
            if let Some(ttl) = self.ttl()? {
                expires = Expires::After(ttl);
            } else if bounds.min.is_none() && self.skip("min") {
                bounds = bounds.with_min(self.number("the minimum")?);
            } else if bounds.max.is_none() && self.skip("max") {
                bounds = bounds.with_max(self.number("the maximum")?);
            } else if self.skip("if-present") {
                bounds = bounds.if_present();
            } else {
                return Ok(TransactionItem::add_within(&key, by, bounds, expires));
            }
        }
    }

    fn number(&mut self, name: &str) -> Result<i64, String> {
        self.text(name)?.parse().map_err(|_| format!("{name} must be a signed 64-bit integer"))
    }

    fn value(&mut self) -> Result<Vec<u8>, String> {
        if !self.skip("-") {
            return self.bytes("VALUE");
        }
        if mem::replace(&mut self.has_read_stdin, true) {
            return Err(
                r"only one value can come from stdin; for a dash, pass --escaped and write '\x2d'"
                    .into(),
            );
        }
        read_stdin().map_err(|error| format!("{error:#}"))
    }

    fn content(&mut self) -> Result<Content, String> {
        let mut content = Content::new(self.value()?);
        loop {
            if let Some(ttl) = self.ttl()? {
                content = content.with_ttl(ttl);
            } else if self.skip("type") {
                if let Some(condition) = self.next_condition() {
                    return Err(format!("MEDIA_TYPE is missing before {condition}"));
                }
                content = content.with_type(self.text("MEDIA_TYPE")?);
            } else {
                return Ok(content);
            }
        }
    }

    fn ttl(&mut self) -> Result<Option<Duration>, String> {
        if !self.skip("ttl") {
            return Ok(None);
        }
        parse_duration(self.text("TIME")?).map(Some).map_err(|error| format!("ttl: {error}"))
    }

    fn key(&mut self) -> Result<Vec<u8>, String> {
        let key = [self.args.db.unwrap_or_default().prefix(), self.bytes("KEY")?].concat();
        Key::new(key.clone()).map_err(|error| format!("KEY: {error}"))?;
        Ok(key)
    }

    fn bytes(&mut self, name: &str) -> Result<Vec<u8>, String> {
        if let Some(condition) = self.next_condition() {
            let escaped = condition.replace('-', r"\x2d");
            return Err(format!(
                "{name} is missing before {condition}; if that is the {name}, pass --escaped and write '{escaped}'"
            ));
        }
        let word = self.next(name)?.as_bytes();
        if !self.args.escaped {
            return Ok(word.to_vec());
        }
        escape::decode(word)
            .ok_or_else(|| format!(r"{name}: a backslash must start \xNN, \t, \n, \r or \\"))
    }

    fn text(&mut self, name: &str) -> Result<&'a str, String> {
        self.next(name)?.to_str().ok_or_else(|| format!("{name} is not UTF-8"))
    }

    fn next(&mut self, name: &str) -> Result<&'a OsString, String> {
        self.rest.next().ok_or_else(|| format!("{name} is missing"))
    }

    /// The next word, if it starts a condition. Taking it for a forgotten operand would make the write unconditional.
    fn next_condition(&mut self) -> Option<&'a str> {
        self.rest.peek().copied()?.to_str().filter(|word| matches!(*word, "if-absent" | "if-match"))
    }

    fn skip(&mut self, keyword: &str) -> bool {
        self.rest.next_if(|word| *word == keyword).is_some()
    }
}
