//! Reverts the changes between two times, and keeps all later ones. Each write is conditional on the version that the
//! key had at the later time.

mod absent_keys;
mod collections;
mod group;
mod spill;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io, mem,
    ops::Range,
    sync::Arc,
};

use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_client::{
    BatchResult, Client, ClientError, Consistency, Content, internal::split_database,
};
use quorate_history::{Commit, Conflict, KeyChange, Links, UndoOutcome};
use quorate_record::{Key, RESERVED_PREFIX, Timestamp};

use self::{
    absent_keys::{AbsentKeys, Restore},
    collections::{Collections, read_current},
    group::Group,
};
use super::{
    Archive, ArchiveError, ReadProgress, Selection,
    replay::{KeyValues, Replay, States, scratch},
    sorter::decode,
    versions::each_version,
};
use crate::{
    TransferError,
    collection::Collection,
    entry::content,
    error::failed,
    expiry_clock::ExpiryClock,
    key_write::{Expected, KeyWrite},
    patience::{at_once, batch_read},
    tape::{Items, Tape},
};

/// The keys are read and written in steps of at most this many, or this size. A larger group has a step of its own.
const STEP_KEYS: usize = 128;
const STEP_BYTES: u64 = 8 << 20;
/// The number of groups that are undone concurrently.
const GROUPS_AT_ONCE: usize = 16;
/// How often in a row the archive may catch up without confirming any key.
const MAX_FUTILE_RETRIES: u32 = 3;

/// The changes that an undo takes back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoScope {
    /// The window, in milliseconds of Unix time.
    pub window_ms: Range<u64>,
    /// The keys.
    pub selection: Selection,
    /// Whether each key is undone by itself, even if a transaction has written it together with others.
    pub is_key_by_key: bool,
    /// Whether the keys that stay [unconfirmed](Conflict::Unconfirmed) are restored anyway.
    pub restores_unconfirmed: bool,
}

/// What a step does with its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UndoMode {
    /// It undoes them.
    Write,
    /// A dry run that only reads them. That suffices while the archive keeps up.
    Read,
    /// A dry run that also tests the conditions of the absent ones.
    Check,
}

/// What an undo has done, or would do, to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoneKey {
    /// The key.
    pub key: Key,
    /// The number of its group, from 1, if it is undone together with other keys.
    pub group: Option<u64>,
    /// The outcome.
    pub outcome: UndoOutcome,
}

/// The keys that differ between two times.
pub struct Undo {
    /// The id of the cluster whose changes these are.
    pub cluster: u64,
    /// The number of keys.
    pub keys: u64,
    /// The number of writes that are dated just before the window, but may have been made within it.
    pub doubtful_writes: u64,
    /// The Redis databases that are not selected, although the window has changed keys with the prefix there.
    pub other_databases: BTreeSet<u8>,
    /// The archive has every change from the window until this time, in milliseconds of Unix time.
    pub archived_ms: u64,
    /// The keys and groups that wait for [`catch_up`](Self::catch_up), because they are [unconfirmed](Conflict::Unconfirmed).
    postponed_singles: Vec<KeyChange>,
    postponed_groups: Vec<Group>,
    /// Becomes `false` once catching up does not help, as when the follower is stopped.
    may_postpone: bool,
    /// The retries since a step has last finished a key.
    futile_retries: u32,
    restores_unconfirmed: bool,
    /// The remaining keys that are undone by themselves.
    singles: Items,
    /// The remaining groups.
    groups: VecDeque<Group>,
    collections: Collections,
    absent: AbsentKeys,
    clock: ExpiryClock,
}

/// The keys of a group so far.
#[derive(Default)]
struct PartialGroup {
    /// Their positions in the tape.
    ranges: Vec<Range<u64>>,
    differs: bool,
}

impl Undo {
    /// Delays the purging of tombstones, so that conditions see the deletes from now on. The delay is some minutes, or some seconds
    /// while a node is short of space.
    pub async fn hold_tombstones(client: &Client, selection: &Selection) {
        // The delay outlasts the watch. Without it, restores of absent keys are unconfirmed.
        drop(client.watch(&selection.prefix).await);
    }

    /// Finds the selected keys that have other values at the end of the window than at its start.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn load(
        archive: &mut Archive,
        client: &Client,
        scope: &UndoScope,
        progress: &mut dyn FnMut(ReadProgress),
    ) -> Result<Self, ArchiveError> {
        let UndoScope { window_ms, selection, is_key_by_key, restores_unconfirmed } = scope;
        let clock = ExpiryClock::read(client).await;
        let times_ms = [window_ms.start, window_ms.end];
        let (mut replay, plan) = Replay::load(archive, &times_ms, selection, progress)?;
        let directory = replay.directory.clone();
        let mut listed = Ok(());
        each_version(archive, selection, &(window_ms.end / 1_000..=u64::MAX), progress, |later| {
            if later.version.timestamp >= plan.cuts[1] {
                listed = replay.mark(&later.key, later.at_ms);
            }
            listed.is_ok()
        })?;
        listed.map_err(scratch(&directory))?;
        let mut states = replay.finish()?;
        let mut links = Links::new(plan.cuts[0]..plan.cuts[1]);
        let end_ms = clock.now_ms().min(window_ms.end);
        states.load_pages(archive, &plan, progress, |values| {
            collections::needed(values, end_ms).into_iter().flatten().collect()
        })?;
        if !is_key_by_key {
            add_commits(&states, selection, &mut links).map_err(scratch(&directory))?;
        }

        let archived_ms =
            archived_until_ms(archive, plan.cluster, window_ms.end).max(window_ms.end);
        let known_for_ms = archived_ms - window_ms.end;
        let known_until = Timestamp::from_wall_ms(plan.cuts[1].wall_ms() + known_for_ms);
        let absent = AbsentKeys::new(plan.cuts[1], known_until);

        let mut singles = Tape::new(&directory);
        let mut grouped = Tape::new(&directory);
        let mut groups = BTreeMap::<usize, PartialGroup>::new();
        let mut keys = 0;
        let mut large = BTreeMap::new();
        while let Some(mut values) = states.next()? {
            let (collection, lacks_page) =
                collections::resolve(&mut values, end_ms, &mut states.trees)?;
            let KeyValues { key, mut at, marked_ms } = values;
            large.extend(collection.map(|it| (key.detached(), it)));
            let after = at.remove(1);
            let before = at.remove(0);
            let change = KeyChange::new(key, [before, after], end_ms, marked_ms.is_some())
                .archived_until(archived_ms);
            let change = KeyChange { lacks_page, ..change };
            absent.track(&change);
            if let Some(number) = links.group_of(&change.key) {
                let group = groups.entry(number).or_default();
                let start = grouped.len_bytes();
                group.differs |= change.differs;
                keys += u64::from(change.differs);
                spill::write(change, &mut grouped).map_err(scratch(&directory))?;
                group.ranges.push(start..grouped.len_bytes());
            } else if change.differs && is_data(&change.key) {
                keys += 1;
                spill::write(change, &mut singles).map_err(scratch(&directory))?;
            }
        }
        let collections = Arc::new(large);
        let changes = grouped.finish().map_err(scratch(&directory))?;
        let groups = groups.into_iter().filter(|(_, it)| it.differs).zip(1..);
        let groups = groups.map(|((link, PartialGroup { ranges, .. }), number)| {
            let unselected = links.unselected(link).cloned();
            Group {
                number,
                changes: changes.clone(),
                ranges,
                unselected,
                absent: absent.clone(),
                collections: Arc::clone(&collections),
                clock,
            }
        });
        Ok(Self {
            cluster: plan.cluster,
            keys,
            doubtful_writes: count_doubtful_writes(archive, scope)?,
            other_databases: other_databases(archive, scope)?,
            archived_ms,
            postponed_singles: Vec::new(),
            postponed_groups: Vec::new(),
            may_postpone: true,
            futile_retries: 0,
            restores_unconfirmed: *restores_unconfirmed,
            singles: singles.finish().map_err(scratch(&directory))?.items(),
            groups: groups.collect(),
            collections: Arc::clone(&collections),
            absent,
            clock,
        })
    }

    /// Undoes the next keys, or only reads them in a dry run. The result lacks the keys that have to wait until
    /// the archive has [caught up](Self::catch_up_at_s). After a failure, it is safe to repeat the whole undo.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn step(
        &mut self,
        client: &Arc<Client>,
        mode: UndoMode,
    ) -> Result<Vec<UndoneKey>, ArchiveError> {
        self.futile_retries += u32::from(self.has_postponed());
        self.may_postpone &= self.futile_retries <= MAX_FUTILE_RETRIES;
        let may_postpone = self.may_postpone;
        if self.restores_unconfirmed && !may_postpone {
            self.absent.accept_unconfirmed();
        }
        if !self.restores_unconfirmed {
            self.absent.look_for_skipped_delete(client).await?;
        }
        let singles = self.next_singles()?;
        let mut undone = Vec::new();
        if singles.is_empty() {
            for (group, keys) in self.undo_groups(client, mode).await? {
                if may_postpone && keys.iter().any(UndoneKey::is_unconfirmed) {
                    self.postponed_groups.push(group);
                } else {
                    undone.extend(keys);
                }
            }
        } else {
            for (change, key) in self.undo_singles(singles, client, mode).await? {
                if may_postpone && key.is_unconfirmed() {
                    self.postponed_singles.push(change);
                } else {
                    undone.push(key);
                }
            }
        }
        if !undone.is_empty() {
            self.futile_retries = 0;
        }
        undone.sort_by(|one, other| (one.group, &one.key).cmp(&(other.group, &other.key)));
        Ok(undone)
    }

    /// The second that the archive should reach before [`catch_up`](Self::catch_up). `None` if the next step does not need that call.
    /// [Hold the tombstones](Self::hold_tombstones) first.
    #[must_use]
    pub fn catch_up_at_s(&self) -> Option<u64> {
        self.has_postponed().then(|| self.clock.now_ms() / 1_000 + 1)
    }

    /// Reads the changes that were archived during the undo. Later restores then need only the tombstones after those.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub fn catch_up(
        &mut self,
        archive: &mut Archive,
        selection: &Selection,
    ) -> Result<(), ArchiveError> {
        self.absent.catch_up(archive, selection, self.archived_ms / 1_000)?;
        // This comes second, because reading can find damage, which ends the span.
        let archived_ms = archived_until_ms(archive, self.cluster, self.archived_ms);
        self.may_postpone &= archived_ms > self.archived_ms;
        self.absent.advance(archived_ms.saturating_sub(self.archived_ms));
        self.archived_ms = self.archived_ms.max(archived_ms);
        Ok(())
    }

    /// Whether each restore requires that no client has deleted its key.
    #[must_use]
    pub fn keeps_later_deletes(&self) -> bool {
        !self.restores_unconfirmed
    }

    const fn has_postponed(&self) -> bool {
        !self.postponed_singles.is_empty() || !self.postponed_groups.is_empty()
    }

    /// The second that the archive must reach before [`repeat_deletes`](Self::repeat_deletes). `None` if no step so far needs that call.
    #[must_use]
    pub fn recheck_at_s(&self) -> Option<u64> {
        (!self.absent.is_empty()).then(|| self.clock.now_ms() / 1_000 + 1)
    }

    /// Repeats the deletes that the steps have overwritten, and advances `archived_ms`. Returns the new outcomes of those keys,
    /// which were reported as restored.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn repeat_deletes(
        &mut self,
        archive: &mut Archive,
        client: &Arc<Client>,
        selection: &Selection,
    ) -> Result<Vec<UndoneKey>, ArchiveError> {
        let mistaken = self.absent.take_mistaken(archive, selection, self.archived_ms / 1_000)?;
        self.archived_ms = archived_until_ms(archive, self.cluster, self.archived_ms);
        let mut undone =
            at_once(mistaken, |(key, restore)| restore.take_back(key, Arc::clone(client))).await?;
        undone.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(undone)
    }

    fn next_singles(&mut self) -> Result<Vec<KeyChange>, ArchiveError> {
        if self.has_postponed() {
            return Ok(mem::take(&mut self.postponed_singles));
        }
        let mut changes = Vec::new();
        let mut bytes = 0;
        while changes.len() < STEP_KEYS
            && bytes < STEP_BYTES
            && let Some(change) = spill::read(&mut self.singles)?
        {
            bytes += change.before.iter().map(|it| it.value.len() as u64).sum::<u64>();
            bytes += self.collections.get(&change.key).map_or(0, |it| it.data_bytes);
            changes.push(change);
        }
        Ok(changes)
    }

    async fn undo_singles(
        &self,
        changes: Vec<KeyChange>,
        client: &Arc<Client>,
        mode: UndoMode,
    ) -> Result<Vec<(KeyChange, UndoneKey)>, ArchiveError> {
        let reads =
            batch_read(client, &changes.iter().map(|it| it.key.clone()).collect::<Vec<_>>()).await;
        let undone = at_once(changes.into_iter().zip(reads), |(mut change, read)| {
            let client = Arc::clone(client);
            let clock = self.clock;
            let absent = self.absent.clone();
            change.was_rewritten |= absent.is_changed_again(&change.key, read.as_ref());
            let collection = self.collections.get(&change.key).cloned();
            async move {
                let outcome =
                    undo_single(&change, collection, &client, clock, &absent, read, mode).await?;
                let undone = UndoneKey { key: change.key.clone(), group: None, outcome };
                Ok((change, undone))
            }
        });
        Ok(undone.await?)
    }

    fn next_groups(&mut self) -> Vec<Group> {
        if self.has_postponed() {
            return mem::take(&mut self.postponed_groups);
        }
        let mut keys = 0;
        let mut bytes = 0;
        let fitting = self.groups.iter().take_while(|group| {
            keys += group.ranges.len();
            bytes += group.size_bytes();
            keys <= STEP_KEYS && bytes <= STEP_BYTES
        });
        let count = fitting.count().max(1).min(self.groups.len());
        self.groups.drain(..count).collect()
    }

    async fn undo_groups(
        &mut self,
        client: &Arc<Client>,
        mode: UndoMode,
    ) -> Result<Vec<(Group, Vec<UndoneKey>)>, ArchiveError> {
        let undone = stream::iter(self.next_groups()).map(|group| async move {
            let keys = group.undo(client, mode).await?;
            Ok::<_, ArchiveError>((group, keys))
        });
        undone.buffer_unordered(GROUPS_AT_ONCE).try_collect().await
    }
}

impl UndoneKey {
    /// Whether the key is left only because nothing proves that no client has deleted it.
    #[must_use]
    pub const fn is_unconfirmed(&self) -> bool {
        matches!(self.outcome, UndoOutcome::Conflict(Conflict::Unconfirmed))
    }
}

async fn undo_single(
    change: &KeyChange,
    collection: Option<Collection>,
    client: &Arc<Client>,
    clock: ExpiryClock,
    absent: &AbsentKeys,
    read: Option<BatchResult>,
    mode: UndoMode,
) -> Result<UndoOutcome, TransferError> {
    let current = read_current(client, change, read, Consistency::Quorum).await?;
    let outcome = change.decide(&current, clock.now_ms());
    if outcome == UndoOutcome::Restored && current.is_empty() {
        if absent.has_skipped_delete() {
            return Ok(UndoOutcome::Conflict(Conflict::SkippedDelete));
        }
        if mode == UndoMode::Check && absent.would_leave(client, &[&change.key]).await {
            return Ok(UndoOutcome::Conflict(Conflict::Unconfirmed));
        }
    }
    if mode != UndoMode::Write || !matches!(outcome, UndoOutcome::Restored | UndoOutcome::Deleted) {
        return Ok(outcome);
    }
    let if_absent = Expected::AbsentSince(absent.since());
    let expected = current.first().map_or(if_absent, |it| Expected::Version(it.version));
    let write = |expected| {
        write_single(change, collection.as_ref(), &outcome, expected, client, clock, absent)
    };
    match write(expected).await? {
        UndoOutcome::Conflict(Conflict::Unconfirmed) if absent.accepts_unconfirmed() => {
            write(Expected::Absent).await
        }
        written => Ok(written),
    }
}

/// Restores or deletes a key, as `outcome` says, if it is as `expected`.
async fn write_single(
    change: &KeyChange,
    collection: Option<&Collection>,
    outcome: &UndoOutcome,
    expected: Expected,
    client: &Arc<Client>,
    clock: ExpiryClock,
    absent: &AbsentKeys,
) -> Result<UndoOutcome, TransferError> {
    let write = KeyWrite {
        key: &change.key,
        content: restored_content(change, outcome),
        collection: collection.filter(|_| *outcome == UndoOutcome::Restored).cloned(),
        expected,
    };
    let written = write.send(client).await?;
    let done = |version| {
        if matches!(expected, Expected::Absent) {
            absent.add(&change.key, Restore { version, group: None });
        }
        outcome.clone()
    };
    match written {
        Ok(Some(version)) => return Ok(done(Some(version))),
        Ok(None) => {}
        Err(ClientError::TooLarge { .. }) => return Ok(UndoOutcome::Conflict(Conflict::TooLarge)),
        Err(error) => return Err(failed("write", &change.key, error)),
    }
    // The condition of a retry also fails if the first attempt has succeeded, so check the key's state.
    let current = read_current(client, change, None, Consistency::Atomic).await?;
    if change.decide(&current, clock.now_ms()) == UndoOutcome::Unchanged {
        return Ok(done(None));
    }
    if current.is_empty() && matches!(expected, Expected::AbsentSince(_)) {
        let read = batch_read(client, std::slice::from_ref(&change.key)).await.pop().flatten();
        // With neither a value nor a later tombstone, the condition has failed because of the purge horizon.
        if !absent.is_changed_again(&change.key, read.as_ref()) {
            return Ok(UndoOutcome::Conflict(Conflict::Unconfirmed));
        }
    }
    Ok(UndoOutcome::Conflict(Conflict::ChangedAgain))
}

/// The time until which the archive has every change of the cluster since `from_ms`.
fn archived_until_ms(archive: &Archive, cluster: u64, from_ms: u64) -> u64 {
    let spans = archive.spans();
    let from_s = from_ms / 1_000;
    let span =
        spans.iter().find(|it| it.cluster == cluster && (it.from_s..=it.to_s).contains(&from_s));
    span.map_or(from_ms, |it| it.to_s * 1_000)
}

/// The value to write, if the outcome is that the key gets one.
fn restored_content(change: &KeyChange, outcome: &UndoOutcome) -> Option<Content> {
    let earlier = change.before.first().filter(|_| *outcome == UndoOutcome::Restored)?;
    Some(content(earlier.value.clone(), earlier.media_type.as_ref(), earlier.expires_ms))
}

/// Whether the key belongs to clients, and not to the store's own tables.
fn is_data(key: &Key) -> bool {
    split_database(key.as_bytes()).is_some()
}

fn add_commits(states: &States, selection: &Selection, links: &mut Links) -> io::Result<()> {
    let mut journals = states.journals.as_ref().expect("no key has been read yet").items();
    while let Some(encoded) = journals.next()? {
        let (key, record) = decode(&encoded)?;
        for mut commit in Commit::all_in(&key, &record) {
            commit.writes.retain(|(key, _)| is_data(key));
            links.add(&commit, |key| selection.contains(key));
        }
    }
    Ok(())
}

/// A prefix without a database selects only database 0.
fn other_databases(archive: &mut Archive, scope: &UndoScope) -> Result<BTreeSet<u8>, ArchiveError> {
    let UndoScope { window_ms, selection, .. } = scope;
    let mut found = BTreeSet::new();
    if selection.database == Some(0) && !selection.prefix.is_empty() {
        let others = Selection::of_prefix(None, RESERVED_PREFIX);
        let seconds = window_ms.start / 1_000..=window_ms.end / 1_000;
        each_version(archive, &others, &seconds, &mut drop, |it| {
            if let Some((database, name)) = split_database(it.key.as_bytes())
                && name.starts_with(&selection.prefix)
                && window_ms.contains(&it.at_ms)
            {
                found.insert(database);
            }
            true
        })?;
    }
    Ok(found)
}

/// Counts the atomic writes between the start of the window and the start of its second. A round with a held promise dates a
/// write earlier within its second. That does not matter if the window starts at the time of a version.
fn count_doubtful_writes(archive: &mut Archive, scope: &UndoScope) -> Result<u64, ArchiveError> {
    let start_ms = scope.window_ms.start;
    let mut count = 0;
    let mut starts_at_version = false;
    if !start_ms.is_multiple_of(1_000) {
        let second = start_ms / 1_000;
        each_version(archive, &scope.selection, &(second..=second), &mut drop, |it| {
            count += u64::from(it.at_ms < start_ms && it.version.is_atomic());
            starts_at_version |= it.at_ms == start_ms;
            true
        })?;
    }
    Ok(if starts_at_version { 0 } else { count })
}
