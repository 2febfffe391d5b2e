//! Whether a server's data can be trusted, and how much memory it has to spare for replies.

use std::time::{Duration, Instant};

use crate::{
    redis::{
        clock::now,
        error::{MigrationError, Result},
        report::{Event, Report},
        server::{Info, PATIENCE, PAUSE, Server, says_replica},
    },
    retry::Retry,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const SECTIONS: [&str; 3] = ["replication", "memory", "commandstats"];
/// Each connection has a reply buffer of this size anyway.
pub(super) const MIN_PIPELINE_BYTES: u64 = 16 << 10;
const MAX_PIPELINE_BYTES: u64 = 256 << 10;
/// The size of a pipeline if the server does not allow `INFO`.
const CAUTIOUS_PIPELINE_BYTES: u64 = 64 << 10;

#[derive(Clone)]
pub(super) struct Health {
    info: Option<Info>,
    checked_at: Instant,
}

impl Health {
    /// Waits while the server is a replica that is receiving its data, or has just lost its primary.
    pub(super) fn wait(server: &mut Server, report: &mut Report<'_>) -> Result<Self> {
        let mut retry = Retry::start(PATIENCE, PAUSE);
        let mut has_waited = false;
        let mut info = server.info(&SECTIONS)?;
        while let Some(waiting) = info.as_ref().filter(|info| info.is_cut_off()) {
            if waiting.number("master_sync_in_progress") > 0 {
                retry = Retry::start(PATIENCE, PAUSE);
            } else if retry.is_over() {
                return Err(MigrationError::Interrupted(format!(
                    "{CUT_OFF}; use the primary, or run REPLICAOF NO ONE"
                )));
            }
            if !std::mem::replace(&mut has_waited, true) {
                report
                    .emit(Event::Notice("waiting until this replica has the data of its primary"));
            }
            retry.pause_blocking();
            info = server.info(&SECTIONS)?;
        }
        if info.is_none() && says_replica(&server.call("HELLO", &[b"2"])?) {
            return Err(MigrationError::Refused(
                "this server is a replica, and only INFO shows whether it has its primary's data; allow INFO, or use the \
                 primary"
                    .into(),
            ));
        }
        if server.info(&["cluster"])?.is_some_and(|info| info.number("cluster_enabled") > 0) {
            report.totals.is_shard = true;
            report.warn(
                "this server has only its part of a Redis Cluster; import each primary in turn",
            );
        }
        Ok(Self { info, checked_at: now() })
    }

    pub(super) fn check(&mut self, server: &mut Server) -> Result<()> {
        let info = server.info(&SECTIONS)?;
        if info.as_ref().is_some_and(Info::is_cut_off) {
            return Err(MigrationError::Interrupted(CUT_OFF.into()));
        }
        let identity = |info: &Info| (info.replacements(), info.is_replica());
        if info.as_ref().map(identity) != self.info.as_ref().map(identity)
            || (info.is_none() && says_replica(&server.call("HELLO", &[b"2"])?))
        {
            return Err(MigrationError::Interrupted(
                "Redis has swapped databases or changed its role".into(),
            ));
        }
        self.info = info;
        self.checked_at = now();
        Ok(())
    }

    pub(super) fn check_if_due(&mut self, server: &mut Server) -> Result<()> {
        if now() - self.checked_at < CHECK_INTERVAL { Ok(()) } else { self.check(server) }
    }

    /// How much memory a pipeline may take in the server, unless it has a single key.
    pub(super) fn pipeline_bytes(&self) -> u64 {
        let Some(info) = &self.info else { return CAUTIOUS_PIPELINE_BYTES };
        (info.bytes_until_eviction().unwrap_or(u64::MAX) / 8)
            .clamp(MIN_PIPELINE_BYTES, MAX_PIPELINE_BYTES)
    }

    /// The size of the largest reply that evicts no key; `None` if the server never evicts.
    pub(super) fn max_reply_bytes(&self) -> Option<u64> {
        let free = self.info.as_ref().filter(|it| !it.is_replica())?.bytes_until_eviction()?;
        // The allocator rounds up by as much as a quarter.
        Some(free / 5 * 4)
    }

    /// Whether a reply is too large for the free memory. A full cache has none, and must still serve ordinary values.
    pub(super) fn would_evict(&self, reply_bytes: u64) -> bool {
        self.max_reply_bytes().is_some_and(|max| reply_bytes > max.max(MAX_PIPELINE_BYTES))
    }
}

const CUT_OFF: &str = "this server is a replica that is cut off from its primary, so its keys may be missing or outdated";
