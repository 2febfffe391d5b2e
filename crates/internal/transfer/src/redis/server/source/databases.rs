//! Which databases a server has, and which of them have keys. `INFO` may be forbidden or incomplete, so this tries them.

use std::collections::BTreeSet;

use redis::Value;

use crate::redis::{
    Scope,
    error::{MigrationError, Result},
    report::Report,
    server::{Server, command, error_code, refused, select},
};

/// The number of databases that are tried in one pipeline: one more than most servers have.
const TRIED_AT_ONCE: u32 = 17;
const MAX_DATABASES: u32 = 1024;

#[derive(Clone)]
pub(super) struct Databases {
    /// The databases of the scope that have not had a key yet.
    empty: BTreeSet<u32>,
    occupied: BTreeSet<u32>,
    /// `None` if only one database is selected.
    limit: Option<Limit>,
}

/// The first database that cannot be selected.
#[derive(Clone)]
struct Limit {
    database: u32,
    /// The reply to its `SELECT`.
    rejection: Option<Value>,
}

impl Databases {
    pub(super) fn find(
        server: &mut Server,
        scope: &Scope,
        report: &mut Report<'_>,
    ) -> Result<Self> {
        let listed: Option<Vec<_>> =
            server.info(&["keyspace"])?.map(|info| info.databases().collect());
        if let Some(only) = scope.only {
            let others: Vec<_> =
                listed.iter().flatten().filter(|it| **it != only).map(u32::to_string).collect();
            if !others.is_empty() {
                report.warn(&format!(
                    "only database {only} is selected; Redis also has keys in {}",
                    others.join(", ")
                ));
            }
            return Ok(Self { empty: BTreeSet::new(), occupied: [only].into(), limit: None });
        }
        let (count, rejection) = count(server)?;
        let is_forbidden = rejection.as_ref().and_then(error_code) == Some("NOPERM");
        let limit = Limit { database: count, rejection };
        if listed.map_or(is_forbidden, |listed| listed.iter().any(|it| *it >= count)) {
            return Err(limit.error());
        }
        Ok(Self { empty: (1..count).collect(), occupied: [0].into(), limit: Some(limit) })
    }

    /// Fails if a database that cannot be selected has got a key.
    pub(super) fn check(&self, server: &mut Server) -> Result<()> {
        let Some(limit) = &self.limit else { return Ok(()) };
        match server.info(&["keyspace"])? {
            Some(info) if info.databases().any(|it| it >= limit.database) => Err(limit.error()),
            _ => Ok(()),
        }
    }

    /// The databases that have keys, or have had some.
    pub(super) fn occupied(&mut self, server: &mut Server) -> Result<Vec<u32>> {
        if !self.empty.is_empty() {
            let probe =
                |database: &u32| [select(*database), command("SCAN", &[b"0", b"COUNT", b"1"])];
            let replies = server
                .request_across_databases(&self.empty.iter().flat_map(probe).collect::<Vec<_>>())?;
            let no_keys = [
                Value::Okay,
                Value::Array(vec![Value::BulkString("0".into()), Value::Array(Vec::new())]),
            ];
            let found =
                self.empty.iter().zip(replies.chunks(2)).filter(|(_, replies)| *replies != no_keys);
            self.occupied.extend(found.map(|(database, _)| *database));
            self.empty.retain(|database| !self.occupied.contains(database));
        }
        Ok(self.occupied.iter().copied().collect())
    }

    /// Counts a database as occupied, and returns whether the server has it.
    pub(super) fn note_if_present(&mut self, database: u32) -> bool {
        self.occupied.extend(self.empty.take(&database));
        self.occupied.contains(&database)
    }
}

impl Limit {
    fn error(&self) -> MigrationError {
        let cause = match &self.rejection {
            Some(reply) => refused(&format!("SELECT {}", self.database), reply).to_string(),
            None => format!("Redis has keys beyond database {}", self.database - 1),
        };
        MigrationError::Refused(format!(
            "{cause}; to copy one database, end the URL with it, such as /0"
        ))
    }
}

/// The number of databases that can be selected, and the reply for the next one.
fn count(server: &mut Server) -> Result<(u32, Option<Value>)> {
    if server.ignores_select()? {
        return Ok((1, None));
    }
    let mut count = 1;
    while count < MAX_DATABASES {
        let commands: Vec<_> = (count..count + TRIED_AT_ONCE).map(select).collect();
        for reply in server.request_across_databases(&commands)? {
            if reply != Value::Okay {
                return Ok((count, Some(reply)));
            }
            count += 1;
        }
    }
    Ok((count, None))
}
