//! Undoes the keys that transactions have written together, in one transaction.

use std::{cell::Cell, ops::Range, sync::Arc, time::Duration};

use quorate_client::{
    BatchItem, Client, ClientError, Consistency, ItemResult, Match, TransactionError,
    internal::ItemOperation,
};
use quorate_history::{Conflict, GroupMember, GroupVerdict, KeyChange, UndoOutcome};
use quorate_protocol::MAX_TRANSACTION_BYTES;
use quorate_record::{Key, Version};

use super::{
    AbsentKeys, Collections, Restore, STEP_KEYS, UndoMode, UndoneKey, read_current,
    restored_content, spill,
};
use crate::{
    TransferError,
    archive::ArchiveError,
    collection::{Collection, staging::Staged},
    error::failed,
    expiry_clock::ExpiryClock,
    patience::{batch, patiently, write_options},
    tape::{READ_BUFFER_BYTES, Recording},
};

/// Every release and level accepts a transaction with this many items.
const ALWAYS_ACCEPTED_ITEMS: usize = 1_024;
/// The timeout of a transaction with more items than that.
const LARGE_TIMEOUT: Duration = Duration::from_secs(60);
/// A condition can fail without a conflict, as when a value has just expired. The group is then read and written again.
const MAX_WRITES: usize = 4;

/// The selected keys of a group. Their values stay in the temporary file until they are known to fit into a transaction.
pub(super) struct Group {
    pub(super) number: u64,
    pub(super) changes: Recording,
    /// The position of each key in `changes`.
    pub(super) ranges: Vec<Range<u64>>,
    /// A key of the group that is not selected.
    pub(super) unselected: Option<Key>,
    pub(super) absent: AbsentKeys,
    pub(super) collections: Collections,
    pub(super) clock: ExpiryClock,
}

/// The result of a transaction.
enum Written {
    Committed(Vec<ItemResult>),
    Rejected(GroupVerdict),
    /// With the limit that a value or the transaction exceeds.
    TooLarge(Option<u64>),
    /// An earlier try `may_have_committed` if its response was lost.
    ConditionFailed {
        may_have_committed: bool,
    },
}

impl Group {
    pub(super) fn size_bytes(&self) -> u64 {
        self.ranges.iter().map(|it| it.end - it.start).sum()
    }

    pub(super) async fn undo(
        &self,
        client: &Arc<Client>,
        mode: UndoMode,
    ) -> Result<Vec<UndoneKey>, ArchiveError> {
        let mut members = self.read(client, Consistency::Quorum).await?;
        let verdict = match mode {
            UndoMode::Check if self.is_unconfirmed(client, &members).await => {
                GroupVerdict::Conflict(Conflict::Unconfirmed)
            }
            UndoMode::Check | UndoMode::Read => self.predict(client, &members).await?,
            UndoMode::Write => {
                let mut staged = Vec::new();
                let verdict = self.apply(client, &mut members, &mut staged).await;
                if !matches!(verdict, Ok(GroupVerdict::Undo)) {
                    for (_, staged) in staged {
                        staged.discard().await;
                    }
                }
                verdict?
            }
        };
        let undone = members.into_iter().filter_map(|member| {
            let outcome = member.outcome(&verdict)?;
            Some(UndoneKey { key: member.key, group: Some(self.number), outcome })
        });
        Ok(undone.collect())
    }

    fn verdict(&self, members: &[GroupMember]) -> GroupVerdict {
        let is_unprovable =
            || self.absent.has_skipped_delete() && members.iter().any(is_absent_and_restored);
        match GroupVerdict::new(members, self.unselected.as_ref()) {
            GroupVerdict::Undo if is_unprovable() => {
                GroupVerdict::Conflict(Conflict::SkippedDelete)
            }
            verdict => verdict,
        }
    }

    async fn is_unconfirmed(&self, client: &Client, members: &[GroupMember]) -> bool {
        let absent = members.iter().filter(|it| is_absent_and_restored(it));
        let keys: Vec<_> = absent.map(|it| &it.key).collect();
        self.verdict(members) == GroupVerdict::Undo && self.absent.would_leave(client, &keys).await
    }

    async fn predict(
        &self,
        client: &Arc<Client>,
        members: &[GroupMember],
    ) -> Result<GroupVerdict, ArchiveError> {
        let verdict = self.verdict(members);
        if verdict != GroupVerdict::Undo || members.len() <= ALWAYS_ACCEPTED_ITEMS {
            return Ok(verdict);
        }
        // The limit depends on the cluster's level, which a client token cannot query. These items only read one key.
        let check = BatchItem::check(members[0].key.as_bytes()).if_absent();
        Ok(match send(client, &vec![check; members.len()], members).await? {
            Written::Rejected(verdict) => verdict,
            Written::TooLarge(limit_bytes) => GroupVerdict::too_large(members, limit_bytes),
            Written::Committed(_) | Written::ConditionFailed { .. } => verdict,
        })
    }

    /// Undoes the group if it can. The verdict refers to `members`, which this may read again.
    async fn apply(
        &self,
        client: &Arc<Client>,
        members: &mut Vec<GroupMember>,
        staged: &mut Vec<(usize, Staged)>,
    ) -> Result<GroupVerdict, ArchiveError> {
        if self.verdict(members).may_be_torn(members) {
            *members = self.read(client, Consistency::Atomic).await?;
        }
        let mut since = Some(self.absent.since());
        let mut max_value_bytes = None;
        for _ in 0..MAX_WRITES {
            match self.verdict(members) {
                GroupVerdict::Undo => {}
                verdict => return Ok(verdict),
            }
            self.stage(client, members, max_value_bytes, staged).await?;
            let written = match max_value_bytes {
                None if GroupMember::need_staging(members) => Written::TooLarge(None),
                _ => send(client, &self.items(members, since, staged)?, members).await?,
            };
            let may_have_committed = match written {
                Written::Committed(results) => {
                    if since.is_none() {
                        self.note_restores(members, &results);
                    }
                    return Ok(GroupVerdict::Undo);
                }
                Written::Rejected(verdict) => return Ok(verdict),
                // Collections that are stored in pages count toward neither the limit on a value nor that on a transaction.
                Written::TooLarge(limit) if max_value_bytes.is_none() => {
                    let share = (MAX_TRANSACTION_BYTES / 2 / members.len()) as u64;
                    max_value_bytes = Some(limit.map_or(share, |it| it.min(share)));
                    continue;
                }
                Written::TooLarge(limit) => return Ok(GroupVerdict::too_large(members, limit)),
                Written::ConditionFailed { may_have_committed } => may_have_committed,
            };
            let now = self.read(client, Consistency::Atomic).await?;
            if may_have_committed
                && let Some(verdict) = GroupVerdict::after_lost_response(members, &now)
            {
                if verdict == GroupVerdict::Undo && since.is_none() {
                    self.note_restores(members, &[]);
                }
                return Ok(verdict);
            }
            // If no key has changed, the condition has failed because of the purge horizon.
            if since.is_some() && *members == now && members.iter().any(is_absent_and_restored) {
                if !self.absent.accepts_unconfirmed() {
                    return Ok(GroupVerdict::Conflict(Conflict::Unconfirmed));
                }
                since = None;
            }
            *members = now;
        }
        Ok(GroupVerdict::Conflict(Conflict::ChangedAgain))
    }

    /// Stages the large collections that the group restores, and the flat ones above `max_value_bytes`. Each is added to `staged` with the
    /// position of its member.
    async fn stage(
        &self,
        client: &Arc<Client>,
        members: &[GroupMember],
        max_value_bytes: Option<u64>,
        staged: &mut Vec<(usize, Staged)>,
    ) -> Result<(), ArchiveError> {
        for (index, member) in members.iter().enumerate() {
            if member.reversal != UndoOutcome::Restored || staged.iter().any(|(it, _)| *it == index)
            {
                continue;
            }
            let mut collection = self.collections.get(&member.key).cloned();
            if let (None, Some(max_bytes)) = (&collection, max_value_bytes) {
                let content =
                    restored_content(&self.change(&self.ranges[index])?, &member.reversal);
                let content = content.filter(|it| it.value().len() as u64 > max_bytes);
                collection = content.as_ref().and_then(Collection::of_flat);
            }
            if let Some(collection) = collection {
                let written =
                    Staged::write(client, &collection).await.map_err(TransferError::Spool)?;
                staged.push((index, written.map_err(|error| failed("write", &member.key, error))?));
            }
        }
        Ok(())
    }

    /// Notes the absent keys that a commit has restored. `results` is empty if its response was lost.
    fn note_restores(&self, members: &[GroupMember], results: &[ItemResult]) {
        for (index, member) in members.iter().enumerate() {
            if member.version.is_none()
                && member.outcome(&GroupVerdict::Undo) == Some(UndoOutcome::Restored)
            {
                let version = results.get(index).and_then(|it| it.version);
                self.absent.add(&member.key, Restore { version, group: Some(self.number) });
            }
        }
    }

    async fn read(
        &self,
        client: &Arc<Client>,
        consistency: Consistency,
    ) -> Result<Vec<GroupMember>, ArchiveError> {
        let mut members = Vec::with_capacity(self.ranges.len());
        for ranges in self.ranges.chunks(STEP_KEYS) {
            let get = |range| self.change(range).map(|it| BatchItem::get(it.key.as_bytes()));
            let gets: Vec<_> = ranges.iter().map(get).collect::<Result<_, _>>()?;
            let reads = batch(client, gets.clone(), consistency).await;
            // Only plain reads return the versions of tombstones.
            let plain_reads = match consistency {
                Consistency::Quorum => reads.clone(),
                _ => batch(client, gets, Consistency::Quorum).await,
            };
            for ((range, read), plain) in ranges.iter().zip(reads).zip(plain_reads) {
                let mut change = self.change(range)?;
                change.was_rewritten |= self.absent.is_changed_again(&change.key, plain.as_ref());
                let current = read_current(client, &change, read, consistency).await?;
                members.push(GroupMember::new(&change, &current, self.clock.now_ms()));
            }
        }
        Ok(members)
    }

    /// One item for each member, and one more before that of a staged collection.
    fn items(
        &self,
        members: &[GroupMember],
        since: Option<Version>,
        staged: &[(usize, Staged)],
    ) -> Result<Vec<BatchItem>, ArchiveError> {
        let mut items = Vec::with_capacity(members.len() + staged.len());
        for (index, (range, member)) in self.ranges.iter().zip(members).enumerate() {
            let key = member.key.as_bytes();
            let item = match restored_content(&self.change(range)?, &member.reversal) {
                Some(content) => match staged.iter().find(|(it, _)| *it == index) {
                    None => BatchItem::put(key, content),
                    Some((_, staged)) => {
                        let [take, put] = staged.items(key, content);
                        items.push(take);
                        put
                    }
                },
                None if member.reversal == UndoOutcome::Deleted => BatchItem::delete(key),
                None => BatchItem::check(key),
            };
            items.push(match (member.version, since) {
                (_, Some(since)) if is_absent_and_restored(member) => item.if_absent_since(since),
                (version, _) => item.if_unchanged(version.map_or(Match::Absent, Match::Version)),
            });
        }
        Ok(items)
    }

    fn change(&self, range: &Range<u64>) -> Result<KeyChange, ArchiveError> {
        let change = spill::read(&mut self.changes.items_in(range.clone(), READ_BUFFER_BYTES))?;
        Ok(change.expect("each range has a change"))
    }
}

fn is_absent_and_restored(member: &GroupMember) -> bool {
    member.version.is_none() && member.reversal == UndoOutcome::Restored
}

/// Runs the [items](Group::items) of a group as a transaction, and returns one result per member. Its conditions make it safe to retry.
async fn send(
    client: &Client,
    items: &[BatchItem],
    members: &[GroupMember],
) -> Result<Written, ArchiveError> {
    let mut options = write_options(Consistency::Atomic);
    let is_large = items.len() > ALWAYS_ACCEPTED_ITEMS;
    if is_large {
        options.timeout = Some(LARGE_TIMEOUT);
    }
    let is_take = |it: &BatchItem| matches!(it.parts().operation, ItemOperation::TakeStaged(_));
    let may_have_committed = Cell::new(false);
    let result = patiently(|| async {
        match client.transaction(items.iter().cloned(), &options).await {
            Err(TransactionError::Failed(error)) => {
                if matches!(error, ClientError::Indeterminate { .. }) {
                    may_have_committed.set(true);
                }
                Err(error)
            }
            result => Ok(result),
        }
    });
    Ok(Written::Rejected(match result.await {
        Ok(Ok(results)) => {
            let results = results.into_iter().zip(items).filter(|(_, item)| !is_take(item));
            return Ok(Written::Committed(results.map(|(result, _)| result).collect()));
        }
        Ok(Err(TransactionError::ConditionFailed { index, .. }))
            if !may_have_committed.get() && items.get(index).is_some_and(is_take) =>
        {
            return Err(failed("undo the group of", &members[0].key, Staged::expired()).into());
        }
        // Puts, deletes and checks can fail in no other way.
        Ok(Err(TransactionError::ItemFailed { index, .. })) if index < items.len() => {
            let member = items[..index].iter().filter(|it| !is_take(it)).count();
            GroupVerdict::Blocked(members[member].key.clone(), Conflict::Siblings)
        }
        Ok(Err(_)) => {
            return Ok(Written::ConditionFailed { may_have_committed: may_have_committed.get() });
        }
        Err(ClientError::TooLarge { limit_bytes, .. }) => {
            return Ok(Written::TooLarge(limit_bytes));
        }
        Err(ClientError::BadRequest { status: 400, .. }) if is_large => {
            GroupVerdict::Conflict(Conflict::GroupTooLarge)
        }
        Err(error) => return Err(failed("undo the group of", &members[0].key, error).into()),
    }))
}
