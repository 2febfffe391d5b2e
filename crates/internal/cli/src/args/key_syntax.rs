//! `--escaped`, for keys that a command line cannot hold, such as those with a zero byte, and `--db`.

use std::{
    ffi::OsString,
    os::unix::ffi::{OsStrExt, OsStringExt},
};

use super::Command;
use crate::{Usage, escape};

impl Command {
    /// Converts the command's key or prefix to its stored form.
    pub(crate) fn with_decoded_key(mut self) -> Result<Self, Usage> {
        let (is_escaped, db, key) = match &mut self {
            Self::Put(args) => (args.escaped, args.db, Some(&mut args.key)),
            Self::Get(args) => (args.escaped, args.db, Some(&mut args.key)),
            Self::Delete(args) => {
                (args.escaped, args.db, args.prefix.as_mut().or(args.key.as_mut()))
            }
            Self::Add(args) => (args.escaped, args.db, Some(&mut args.key)),
            Self::Expire(args) => (args.escaped, args.db, Some(&mut args.key)),
            Self::List(args) => (args.escaped, args.db, Some(args.prefix.get_or_insert_default())),
            Self::Watch(args) => (args.escaped, args.db, Some(args.prefix.get_or_insert_default())),
            Self::Export(args) => (args.escaped, args.db, Some(&mut args.prefix)),
            Self::Import(args) => (args.escaped, args.db, Some(&mut args.prefix)),
            Self::Undo(args) => (args.escaped, args.db, Some(&mut args.prefix)),
            Self::History(args) => {
                (args.escaped, args.db, args.key.as_mut().or(args.prefix.as_mut()))
            }
            _ => return Ok(self),
        };
        let Some(key) = key else { return Ok(self) };
        if is_escaped {
            let invalid =
                || Usage(r"--escaped: a backslash must start \xNN, \t, \n, \r or \\".into());
            *key = OsString::from_vec(escape::decode(key.as_bytes()).ok_or_else(invalid)?);
        }
        if let Some(db) = db {
            *key = OsString::from_vec([&db.prefix(), key.as_bytes()].concat());
        }
        Ok(self)
    }
}
