//! `--escaped`, for keys that a command line cannot hold, such as those with a zero byte.

use std::{
    ffi::OsString,
    os::unix::ffi::{OsStrExt, OsStringExt},
};

use clap::Args;

use super::Command;
use crate::{Usage, escape};

#[derive(Debug, Args)]
pub(crate) struct KeySyntax {
    /// Decode \xNN, \t, \n, \r and \\ in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_ESCAPED", value_parser = clap::builder::FalseyValueParser::new())]
    escaped: bool,
}

impl Command {
    /// Decodes the command's key or prefix if `--escaped` is given.
    pub(crate) fn with_decoded_key(mut self) -> Result<Self, Usage> {
        let (syntax, key) = match &mut self {
            Self::Put(args) => (&args.syntax, Some(&mut args.key)),
            Self::Get(args) => (&args.syntax, Some(&mut args.key)),
            Self::Delete(args) => (&args.syntax, args.prefix.as_mut().or(args.key.as_mut())),
            Self::Add(args) => (&args.syntax, Some(&mut args.key)),
            Self::Expire(args) => (&args.syntax, Some(&mut args.key)),
            Self::List(args) => (&args.syntax, args.prefix.as_mut()),
            Self::Watch(args) => (&args.syntax, args.prefix.as_mut()),
            Self::Export(args) => (&args.syntax, Some(&mut args.prefix)),
            Self::Import(args) => (&args.syntax, Some(&mut args.prefix)),
            _ => return Ok(self),
        };
        if let Some(key) = key.filter(|_| syntax.escaped) {
            let invalid =
                || Usage(r"--escaped: a backslash must start \xNN, \t, \n, \r or \\".into());
            *key = OsString::from_vec(escape::decode(key.as_bytes()).ok_or_else(invalid)?);
        }
        Ok(self)
    }
}
