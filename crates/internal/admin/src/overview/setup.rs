//! The warnings about how the nodes are set up: certificates, settings, clocks and backups.

use std::{collections::BTreeMap, num::NonZeroU32, time::Duration};

use quorate_client::internal::{Warning, WarningKind};
use quorate_listener::Report;
use quorate_membership::PeerState;
use quorate_record::NodeId;
use quorate_runtime::Access;
use serde::{Deserialize, Serialize};

use super::{
    tokens::{self, TokenDigests},
    warnings::warning,
};
use crate::{
    last_backup::{ArchiveReport, Archives, is_in_future},
    layouts::listed,
    pages::View,
};

const HOUR_S: u64 = 3600;
const DAY_S: u64 = 24 * HOUR_S;
/// Automatic renewal commonly begins 30 days before the expiry.
const RENEW_WITHIN_S: u64 = 21 * DAY_S;
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(1);

/// The facts about a node's setup that its peers cannot observe.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SetupReport {
    warnings: Vec<Warning>,
    settings: BTreeMap<String, String>,
    pub(super) tokens: TokenDigests,
    pub(crate) last_backup_s: u64,
    pub(crate) archive: ArchiveReport,
    pub(crate) archives: Archives,
    pub(crate) memory: MemoryUse,
    pub(super) disk_id: Option<NonZeroU32>,
}

/// The memory of a node's process.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemoryUse {
    /// `None` if the operating system does not report it.
    pub(crate) resident_bytes: Option<u64>,
    /// `None` if there is no limit.
    pub(crate) max_bytes: Option<u64>,
}

impl Report for SetupReport {
    const KIND: u8 = 0;
}

impl SetupReport {
    /// Adds the digests, which are computed without the lock of the node.
    pub(crate) fn with_tokens(self, access: &Access) -> Self {
        Self { tokens: tokens::digests(access), ..self }
    }

    pub(super) fn has_disk_fault(&self) -> bool {
        self.warnings.iter().any(|it| it.kind.is_disk_fault())
    }
}

impl View<'_> {
    pub(crate) fn setup_report(&self, memory: MemoryUse) -> SetupReport {
        let own = self.node.writer().node;
        let reload = self.environment.clients.access.last_reload();
        let ignored = reload.ignored.join(", ");
        let failed = || {
            format!(
                "The last reload of {own} has failed. Correct the error in its log, and reload it again."
            )
        };
        let restart = || {
            format!(
                "{own} has not applied the change of {ignored}. Restart it after `quorate ok-to-stop {own}`."
            )
        };
        let plaintext = || {
            format!(
                "{own} accepts connections without TLS. Remove tls_optional once all clients use TLS."
            )
        };
        let has_peers = self.node.ring().nodes().iter().any(|node| node.id != own);
        let empty_start = self.environment.empty_start.warning(own, reload.lists_peers);
        let texts = [
            (WarningKind::DamagedRecords, self.damaged_records()),
            (WarningKind::StuckLock, self.stuck_locks()),
            (WarningKind::UnprotectedWrites, self.unprotected_writes()),
            (WarningKind::OutdatedRelease, self.outdated_peers()),
            (WarningKind::CertificateExpiring, self.certificate_expiry(own)),
            (WarningKind::ClockOffset, self.clock_offset(own)),
            (WarningKind::ReloadFailed, reload.has_failed.then(failed)),
            (WarningKind::RestartNeeded, (!ignored.is_empty()).then(restart)),
            (WarningKind::NewCluster, empty_start.filter(|_| has_peers)),
            (WarningKind::TlsOptional, self.config.tls_optional.then(plaintext)),
        ];
        let mut settings = self.config.shared_settings();
        let has_tokens = self.environment.clients.access.current().clients.is_some();
        settings.insert("client_auth".into(), if has_tokens { "token" } else { "none" }.into());
        SetupReport {
            warnings: texts
                .into_iter()
                .filter_map(|(kind, text)| Some(warning(kind, own, text?)))
                .chain(self.lost_pages())
                .chain(self.oversized_transaction())
                .chain(self.disk_warning())
                .chain(self.inode_warning())
                .collect(),
            settings,
            tokens: TokenDigests::new(),
            last_backup_s: self.last_backup_s(),
            archive: self.environment.last_backup.archive_report(),
            archives: self.environment.last_backup.archives(),
            memory,
            disk_id: self.data_dir.disk_id(),
        }
    }

    pub(super) fn setup_warnings(&self) -> Vec<Warning> {
        let own = self.node.writer().node;
        let own_report = self.setup_report(MemoryUse::default());
        let samples = self.observed.samples();
        let mut reports: BTreeMap<_, _> =
            self.reachable().filter_map(|it| Some((it, samples.setups.get(&it)?))).collect();
        reports.insert(own, &own_report);
        let mut warnings: Vec<_> = reports.values().flat_map(|it| it.warnings.clone()).collect();
        warnings.extend(own_report.settings.keys().filter_map(|name| difference(name, &reports)));
        warnings.extend(self.archive_warnings());
        warnings.extend(samples.tokens.warnings());
        // These have no node as their cause.
        for (kind, text) in [
            (WarningKind::FewCopies, self.few_copies()),
            (WarningKind::SharedHost, self.shared_host()),
            (WarningKind::GroupZones, self.group_zones()),
            (WarningKind::BackupOld, self.old_backup()),
        ] {
            warnings.extend(text.map(|text| Warning { kind, text, ..Warning::default() }));
        }
        warnings
    }

    fn certificate_expiry(&self, own: NodeId) -> Option<String> {
        let when = match self
            .environment
            .tls
            .as_ref()?
            .expires_s()
            .saturating_sub(self.now.wall_ms / 1000)
        {
            0 => "has expired".to_owned(),
            1..DAY_S => "expires within a day".to_owned(),
            left_s @ DAY_S..RENEW_WITHIN_S => format!("expires within {} days", left_s / DAY_S + 1),
            _ => return None,
        };
        Some(format!(
            "The certificate of {own} or its CA {when}. Renew the certificate, for example with `quorate init renew`, and replace the CA if this warning remains."
        ))
    }

    /// Warns if this node's wall clock is far from those of most of its peers.
    fn clock_offset(&self, own: NodeId) -> Option<String> {
        let clock = self.node.clock(self.now);
        let up = self.node.peers().filter(|peer| peer.state == PeerState::Up);
        let times_ms =
            up.filter_map(|peer| clock.time_ms.checked_add_signed(peer.clock_offset_ms?));
        differs_from_most(clock.wall_ms, times_ms).then(|| format!("The clock of {own} differs from the others by more than a second. Check its NTP service."))
    }

    fn few_copies(&self) -> Option<String> {
        let copies = self.sizes().n;
        let wanted = self.node.ring().nodes().len().min(3);
        (copies < wanted && !self.node.is_changing_layout()).then(|| {
            let first = if wanted < 3 { "Add a third node, and run" } else { "Run" };
            format!("With N={copies}, keys have too few copies to tolerate a failed node. {first} `quorate layout change --n 3`.")
        })
    }

    /// 0 if no backup is known.
    pub(crate) fn last_backup_s(&self) -> u64 {
        self.environment.last_backup.unix_s(self.node.unix_ms(self.now))
    }

    /// The archive counts as a backup here, because a cluster with a follower may take no other backups.
    fn old_backup(&self) -> Option<String> {
        let now_ms = self.node.unix_ms(self.now);
        let newest = self.progress_of(self.environment.last_backup.archive_report());
        let archive_s = newest.map(|it| it.complete_s).filter(|it| !is_in_future(*it, now_ms));
        let age = match self.last_backup_s().max(archive_s.unwrap_or(0)) {
            0 => self.now.instant.saturating_duration_since(self.environment.started),
            unix_s => Duration::from_millis(now_ms).saturating_sub(Duration::from_secs(unix_s)),
        };
        (age > self.config.max_backup_age?).then(|| {
            "No backup was completed within max_backup_age_s. Check the job that runs `quorate backup --all` or `--follow`.".to_owned()
        })
    }
}

fn differs_from_most(own_ms: u64, peers_ms: impl IntoIterator<Item = u64>) -> bool {
    let (far, near): (Vec<_>, Vec<_>) = peers_ms
        .into_iter()
        .partition(|ms| Duration::from_millis(ms.abs_diff(own_ms)) > MAX_CLOCK_OFFSET);
    far.len() > near.len()
}

/// Warns if the nodes have different values for a setting. The cause is a node with the rarest one.
fn difference(name: &str, reports: &BTreeMap<NodeId, &SetupReport>) -> Option<Warning> {
    let mut by_value = BTreeMap::<_, Vec<_>>::new();
    for (node, value) in
        reports.iter().filter_map(|(node, it)| Some((*node, it.settings.get(name)?)))
    {
        by_value.entry(value.to_lowercase()).or_default().push(node);
    }
    let rarest =
        by_value.values().min_by_key(|nodes| nodes.len()).filter(|_| by_value.len() > 1)?;
    let groups: Vec<_> = by_value
        .iter()
        .map(|(value, nodes)| format!("{value} on {}", listed(nodes.iter().copied())))
        .collect();
    let text =
        format!("{name} differs: {}. Set it to the same value on all nodes.", groups.join("; "));
    Some(warning(WarningKind::SettingsDiffer, rarest[0], text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_node_whose_clock_differs_from_most_is_named() {
        assert!(differs_from_most(9_000, [5_000, 5_020]));
        assert!(differs_from_most(1_000, [5_000, 5_020]));
        assert!(!differs_from_most(5_000, [9_000, 5_020]));
        assert!(!differs_from_most(6_000, [5_000, 5_020]));
        assert!(!differs_from_most(5_000, []));
    }
}
