//! `cjson.decode`.

use mlua::{Lua, Value};

use super::JsonError;
use crate::budget::{Budget, MAX_DEPTH};

pub(crate) fn decode(lua: &Lua, budget: &Budget, text: &[u8]) -> Result<Value, JsonError> {
    let mut decoder = Decoder { lua, budget, text, position: 0 };
    let value = decoder.value(0)?;
    if decoder.peek().is_some() { Err(decoder.expected("the end")) } else { Ok(value) }
}

struct Decoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    text: &'a [u8],
    position: usize,
}

impl<'a> Decoder<'a> {
    fn value(&mut self, depth: usize) -> Result<Value, JsonError> {
        self.budget.check()?;
        match self.peek() {
            Some(b'[' | b'{') if depth == MAX_DEPTH => {
                self.budget.met_unsupported.set(true);
                Err(JsonError::Invalid(format!(
                    "Found too many nested data structures ({}) at character {}",
                    depth + 1,
                    self.position + 1
                )))
            }
            Some(b'[') => self.array(depth + 1),
            Some(b'{') => self.object(depth + 1),
            Some(b'"') => self.string(),
            _ => self.scalar().ok_or_else(|| self.expected("value")),
        }
    }

    fn array(&mut self, depth: usize) -> Result<Value, JsonError> {
        let table = self.lua.create_table()?;
        self.list(b']', "comma or array end", |this| Ok(table.raw_push(this.value(depth)?)?))?;
        Ok(Value::Table(table))
    }

    fn object(&mut self, depth: usize) -> Result<Value, JsonError> {
        let table = self.lua.create_table()?;
        self.list(b'}', "comma or object end", |this| {
            if this.peek() != Some(b'"') {
                return Err(this.expected("object key string"));
            }
            let key = this.string()?;
            if !this.skip(b':') {
                return Err(this.expected("colon"));
            }
            Ok(table.raw_set(key, this.value(depth)?)?)
        })?;
        Ok(Value::Table(table))
    }

    /// Reads an opening bracket, and items that are separated by commas up to the bracket `end`.
    fn list(
        &mut self,
        end: u8,
        expected: &str,
        mut item: impl FnMut(&mut Self) -> Result<(), JsonError>,
    ) -> Result<(), JsonError> {
        self.position += 1;
        if self.skip(end) {
            return Ok(());
        }
        item(self)?;
        while self.skip(b',') {
            item(self)?;
        }
        if self.skip(end) { Ok(()) } else { Err(self.expected(expected)) }
    }

    fn scalar(&mut self) -> Option<Value> {
        let is_word = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let word = &self.rest()[..self.rest().iter().take_while(is_word).count()];
        let value = match word {
            b"null" => Value::NULL,
            b"true" | b"false" => Value::Boolean(word == b"true"),
            _ => Value::Number(str::from_utf8(word).ok()?.parse().ok()?),
        };
        self.position += word.len();
        Some(value)
    }

    fn string(&mut self) -> Result<Value, JsonError> {
        let mut bytes = Vec::new();
        self.position += 1;
        loop {
            let rest = self.rest();
            let Some(length) = rest.iter().position(|byte| matches!(byte, b'"' | b'\\')) else {
                self.position = self.text.len();
                return Err(self.found("value", "unexpected end of string"));
            };
            self.position += length;
            // A string without escapes needs no copy.
            if bytes.is_empty() && self.skip(b'"') {
                return Ok(Value::String(self.lua.create_string(&rest[..length])?));
            }
            bytes.extend_from_slice(&rest[..length]);
            if self.skip(b'"') {
                return Ok(Value::String(self.lua.create_string(bytes)?));
            }
            self.budget.check()?;
            let (character, length) =
                unescape(self.rest()).ok_or_else(|| self.found("value", "invalid escape code"))?;
            bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
            self.position += length;
        }
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.position..]
    }

    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.position = self.text.len() - self.rest().trim_ascii_start().len();
        self.rest().first().copied()
    }

    /// Skips white space, and then `byte` if it is next.
    fn skip(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.position += usize::from(is_next);
        is_next
    }

    fn expected(&self, expected: &str) -> JsonError {
        self.found(expected, if self.rest().is_empty() { "T_END" } else { "invalid token" })
    }

    fn found(&self, expected: &str, found: &str) -> JsonError {
        let column = self.position + 1;
        JsonError::Invalid(format!("Expected {expected} but found {found} at character {column}"))
    }
}

/// The character and the length of the escape sequence at the start of `text`.
fn unescape(text: &[u8]) -> Option<(char, usize)> {
    let character = match *text.get(1)? {
        byte @ (b'"' | b'\\' | b'/') => byte.into(),
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => {
            let units = text.chunks(6).map_while(code_unit);
            let character = char::decode_utf16(units).next()?.ok()?;
            return Some((character, 6 * character.len_utf16()));
        }
    };
    Some((character, 2))
}

/// Parses `\uXXXX`.
fn code_unit(escape: &[u8]) -> Option<u16> {
    let digits = escape.strip_prefix(b"\\u")?;
    if digits.len() != 4 || !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}
