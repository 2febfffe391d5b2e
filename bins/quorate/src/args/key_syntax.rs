//! `--escaped`, for keys that a command line cannot hold, such as those with a zero byte.

use std::{
    ffi::OsString,
    os::unix::ffi::{OsStrExt, OsStringExt},
};

use super::Command;
use crate::{Usage, escape};

impl Command {
    /// Decodes the command's key or prefix if `--escaped` is given.
    pub(crate) fn with_decoded_key(mut self) -> Result<Self, Usage> {
        let (is_escaped, key) = match &mut self {
            Self::Put(args) => (args.escaped, Some(&mut args.key)),
            Self::Get(args) => (args.escaped, Some(&mut args.key)),
            Self::Delete(args) => (args.escaped, args.prefix.as_mut().or(args.key.as_mut())),
            Self::Add(args) => (args.escaped, Some(&mut args.key)),
            Self::Expire(args) => (args.escaped, Some(&mut args.key)),
            Self::List(args) => (args.escaped, args.prefix.as_mut()),
            Self::Watch(args) => (args.escaped, args.prefix.as_mut()),
            Self::Export(args) => (args.escaped, Some(&mut args.prefix)),
            Self::Import(args) => (args.escaped, Some(&mut args.prefix)),
            _ => return Ok(self),
        };
        if let Some(key) = key.filter(|_| is_escaped) {
            let invalid =
                || Usage(r"--escaped: a backslash must start \xNN, \t, \n, \r or \\".into());
            *key = OsString::from_vec(escape::decode(key.as_bytes()).ok_or_else(invalid)?);
        }
        Ok(self)
    }
}
