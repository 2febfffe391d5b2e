//! Writes the lines of an export to a running server, with `RESTORE`.

use std::{
    io::{self, Write},
    os::unix::ffi::OsStrExt,
    process::ExitCode,
};

use anyhow::{Context, Result};
use quorate_redis::{Database, internal::to_dump};
use quorate_transfer::Entry;
use redis::{Connection, Value, cmd, pipe};

use super::{LeftOut, connect, message};
use crate::{args::ExportArgs, terminal::note, transfer::write_values};

struct Target {
    connection: Connection,
    /// The start of a line that is not complete yet.
    pending: Vec<u8>,
    copied: u64,
    left_out: LeftOut,
}

/// Runs `quorate export URL`.
pub(in crate::transfer) fn export(url: &str, args: &ExportArgs) -> Result<ExitCode> {
    let mut target = Target {
        connection: connect(url)?,
        pending: Vec::new(),
        copied: 0,
        left_out: LeftOut::default(),
    };
    write_values(&args.operator, &args.token, args.db, args.prefix.as_bytes(), &mut target, false)
        .context("the export is incomplete; run it again")?;
    note(&format!("exported {} values\n", target.copied));
    target.left_out.exit_code()
}

impl Write for Target {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.extend_from_slice(bytes);
        let Some(end) = self.pending.iter().rposition(|byte| *byte == b'\n') else {
            return Ok(bytes.len());
        };
        let entries: Result<Vec<_>, _> =
            self.pending[..end].split(|byte| *byte == b'\n').map(Entry::from_line).collect();
        let entries = entries.map_err(io::Error::other)?;
        self.pending.drain(..=end);
        Database::all()
            .try_for_each(|database| self.restore(database, &entries))
            .map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Target {
    /// Writes those entries that belong to `database`.
    fn restore(&mut self, database: Database, entries: &[Entry]) -> Result<()> {
        let (index, mut requests, mut keys) = (database.index(), pipe(), Vec::new());
        for entry in entries {
            let Some((_, key)) = Database::of_stored(&entry.key).filter(|it| it.0 == database)
            else {
                continue;
            };
            let value = quorate_redis::Value::new(
                entry.value.clone().unwrap_or_default(),
                entry.media_type.clone(),
                None,
            );
            match to_dump(&value) {
                Ok(payload) => {
                    requests
                        .cmd("RESTORE")
                        .arg(key)
                        .arg(entry.expires_ms.unwrap_or(0))
                        .arg(&payload[..])
                        .arg("REPLACE")
                        .arg("ABSTTL");
                    keys.push(key);
                }
                Err(error) => self.left_out.add(index, key, message(error)),
            }
        }
        if keys.is_empty() {
            return Ok(());
        }
        // In the same pipeline, a failed `SELECT` would send the keys to another database.
        cmd("SELECT")
            .arg(index)
            .exec(&mut self.connection)
            .with_context(|| format!("SELECT {index} failed"))?;
        let replies: Vec<Value> = requests.ignore_errors().query(&mut self.connection)?;
        for (key, reply) in keys.into_iter().zip(replies) {
            match reply {
                Value::ServerError(error) => self.left_out.add(index, key, error),
                _ => self.copied += 1,
            }
        }
        Ok(())
    }
}
