//! The encoding of delegated transactions, and of their results.

use std::time::Duration;

use quorate_protocol::{
    Body, CommitProposal, Delegation, DelegationEnd, DelegationOutcome, Expiry, ItemAction,
    ItemError, ItemResult, TransactionItem, TransactionResult,
};
use quorate_record::{
    MAX_EXPIRY_MS, Timestamp,
    internal::{LockHolder, put_length, put_list, put_option, put_sized, with_code},
};
use quorate_redis::{Command, Database, Grouping, MultiOperation, Rights, encode_completion};

use super::{
    forward::{
        put_bounded_add, put_expiry, put_media_type, read_bounded_add, read_expiry,
        read_media_type, read_update_error,
    },
    put_condition, put_key, put_version, read_condition, read_key, read_value, read_version,
    redis::{put_commands, put_watch, read_bytes, read_completion, read_list, read_watch},
};
use crate::cursor::Cursor;

pub(super) fn put_delegation(delegation: &Delegation, out: &mut Vec<u8>) {
    out.extend(delegation.id.to_le_bytes());
    out.extend(delegation.token.to_le_bytes());
    out.extend(u32::try_from(delegation.timeout.as_micros()).unwrap_or(u32::MAX).to_le_bytes());
    out.extend(delegation.age.bits().to_le_bytes());
    out.push(matches!(delegation.body, Body::Redis(_)).into());
    match &delegation.body {
        Body::Items(items) => put_list(items, out, put_item),
        Body::Redis(operation) => put_operation(operation, out),
    }
}

/// Also returns `None` for the items and commands of later releases.
pub(super) fn read_delegation(input: &mut Cursor<'_>) -> Option<Delegation> {
    let id = input.u64()?;
    let token = u32::from_le_bytes(input.array()?);
    let timeout = Duration::from_micros(u32::from_le_bytes(input.array()?).into());
    let age = Timestamp::from_bits(input.u64()?);
    let body = match input.array()? {
        [0] => Body::Items(read_list(input, read_item)?),
        [1] => Body::Redis(read_operation(input)?.into()),
        _ => return None,
    };
    Some(Delegation { id, token, timeout, age, body })
}

pub(super) fn put_proposal(proposal: &CommitProposal, out: &mut Vec<u8>) {
    out.extend(proposal.id.to_le_bytes());
    proposal.holder.encode(out);
    put_list(&proposal.keys, out, put_key);
    put_result(&proposal.result, out);
}

pub(super) fn read_proposal(input: &mut Cursor<'_>) -> Option<CommitProposal> {
    let id = input.u64()?;
    let holder = LockHolder::decode(&mut input.rest)?;
    Some(CommitProposal {
        id,
        holder,
        keys: read_list(input, read_key)?,
        result: read_result(input)?,
    })
}

pub(super) fn put_end(end: &DelegationEnd, out: &mut Vec<u8>) {
    put_list(&end.shared, out, |token, out| out.extend(token.to_le_bytes()));
    match &end.outcome {
        DelegationOutcome::Unchanged(result) => put_result(result, with_code(0, out)),
        DelegationOutcome::Committed(holder) => holder.encode(with_code(1, out)),
        DelegationOutcome::Aborted(holder) => holder.encode(with_code(2, out)),
    }
}

pub(super) fn read_end(input: &mut Cursor<'_>) -> Option<DelegationEnd> {
    let shared = read_list(input, |input| input.array().map(u64::from_le_bytes))?;
    let outcome = match input.array()? {
        [0] => DelegationOutcome::Unchanged(read_result(input)?),
        [1] => DelegationOutcome::Committed(LockHolder::decode(&mut input.rest)?),
        [2] => DelegationOutcome::Aborted(LockHolder::decode(&mut input.rest)?),
        _ => return None,
    };
    Some(DelegationEnd { outcome, shared })
}

fn put_item(item: &TransactionItem, out: &mut Vec<u8>) {
    put_key(&item.key, out);
    match &item.action {
        ItemAction::Get => out.push(0),
        ItemAction::Check => out.push(1),
        ItemAction::Put { value, media_type } => {
            put_sized(value, with_code(2, out));
            put_media_type(media_type.as_ref(), out);
        }
        ItemAction::Delete => out.push(3),
        ItemAction::Add(by) => with_code(4, out).extend(by.to_le_bytes()),
        ItemAction::Expire => out.push(5),
        ItemAction::BoundedAdd(add) => put_bounded_add(*add, with_code(6, out)),
        ItemAction::Mark { digest } => with_code(7, out).extend(digest.to_le_bytes()),
        other => unreachable!("{other:?} has no bytes"),
    }
    put_condition(item.condition.as_ref(), out);
    match item.expiry {
        None => out.push(0),
        Some(Expiry::AfterMs(ms)) => with_code(1, out).extend(ms.to_le_bytes()),
        // They differ only in how the sender has validated them.
        Some(Expiry::AtMs(ms) | Expiry::CopiedAtMs(ms)) => {
            with_code(2, out).extend(ms.to_le_bytes())
        }
    }
}

fn read_item(input: &mut Cursor<'_>) -> Option<TransactionItem> {
    let key = read_key(input)?;
    let action = match input.array()? {
        [0] => ItemAction::Get,
        [1] => ItemAction::Check,
        [2] => ItemAction::Put { value: read_value(input)?, media_type: read_media_type(input)? },
        [3] => ItemAction::Delete,
        [4] => ItemAction::Add(i64::from_le_bytes(input.array()?)),
        [5] => ItemAction::Expire,
        [6] => ItemAction::BoundedAdd(read_bounded_add(input)?),
        [7] => ItemAction::Mark { digest: input.u64()? },
        _ => return None,
    };
    let mut item = TransactionItem::new(key, action);
    item.condition = read_condition(input)?;
    item.expiry = match input.array()? {
        [0] => None,
        [1] => Some(Expiry::AfterMs(input.u64()?)),
        [2] => Some(Expiry::AtMs(input.u64().filter(|ms| *ms <= MAX_EXPIRY_MS)?)),
        _ => return None,
    };
    Some(item)
}

fn put_operation(operation: &MultiOperation, out: &mut Vec<u8>) {
    let (database, rights) = operation.scope();
    let database = u8::try_from(database.index()).expect("there are few databases");
    out.extend([database, rights.may_write.into()]);
    put_list(operation.request_lengths(), out, |it, out| out.extend(it.to_le_bytes()));
    put_sized(&rights.prefix, out);
    put_option(operation.workload().token.as_ref(), out, |it, out| out.extend(it.to_le_bytes()));
    put_commands(operation.commands(), out);
    put_list(operation.watches(), out, |(key, watch), out| {
        put_key(key, out);
        put_watch(watch, out);
    });
}

fn read_operation(input: &mut Cursor<'_>) -> Option<MultiOperation> {
    let [database, may_write] = input.array()?;
    let lengths: Vec<u32> = read_list(input, |input| input.array().map(u32::from_le_bytes))?;
    let database = Database::all().nth(database.into())?;
    let rights = Rights { prefix: read_bytes(input)?, may_write: may_write != 0 };
    let token = input.option(|input| input.array().map(u32::from_le_bytes))?;
    let commands = read_list(input, |input| Command::new(read_list(input, read_bytes)?).ok())?;
    let watches = read_list(input, |input| {
        let key = read_key(input)?;
        let [code] = input.array()?;
        Some((key, read_watch(code, input)?))
    })?;
    // A batch of reads takes no locks, and so is never delegated.
    let grouping = if lengths.is_empty() { Grouping::Request } else { Grouping::Batch };
    MultiOperation::from_peer((database, rights), commands, watches, token, (grouping, lengths))
}

fn put_result(result: &TransactionResult, out: &mut Vec<u8>) {
    match result {
        TransactionResult::Committed(results) => {
            put_list(results, with_code(0, out), put_item_result)
        }
        TransactionResult::ItemFailed { index, error } => {
            put_length(*index, with_code(1, out));
            put_item_error(error, out);
        }
        TransactionResult::Redis { completion, written } => {
            encode_completion(completion, with_code(2, out));
            put_option(written.as_ref(), out, put_version);
        }
        TransactionResult::Replayed(first) => put_result(first, with_code(3, out)),
    }
}

fn read_result(input: &mut Cursor<'_>) -> Option<TransactionResult> {
    Some(match input.array()? {
        [0] => TransactionResult::Committed(read_list(input, read_item_result)?),
        [1] => {
            TransactionResult::ItemFailed { index: input.length()?, error: read_item_error(input)? }
        }
        [2] => TransactionResult::Redis {
            completion: read_completion(input)?,
            written: input.option(read_version)?,
        },
        // A replay has no replay in it, which also bounds the recursion.
        [3] if input.rest.first() != Some(&3) => {
            TransactionResult::Replayed(Box::new(read_result(input)?))
        }
        _ => return None,
    })
}

fn put_item_result(result: &ItemResult, out: &mut Vec<u8>) {
    match result {
        ItemResult::NotFound => out.push(0),
        ItemResult::Checked => out.push(1),
        ItemResult::Found { version, expires_ms, value, media_type } => {
            put_version(version, with_code(2, out));
            put_expiry(*expires_ms, out);
            put_sized(value, out);
            put_media_type(media_type.as_ref(), out);
        }
        ItemResult::Written { version, expires_ms, value } => {
            put_version(version, with_code(3, out));
            put_expiry(*expires_ms, out);
            put_option(value.as_deref(), out, put_sized);
        }
    }
}

fn read_item_result(input: &mut Cursor<'_>) -> Option<ItemResult> {
    Some(match input.array()? {
        [0] => ItemResult::NotFound,
        [1] => ItemResult::Checked,
        [2] => ItemResult::Found {
            version: read_version(input)?,
            expires_ms: read_expiry(input)?,
            value: read_value(input)?,
            media_type: read_media_type(input)?,
        },
        [3] => ItemResult::Written {
            version: read_version(input)?,
            expires_ms: read_expiry(input)?,
            value: input.option(read_value)?,
        },
        _ => return None,
    })
}

fn put_item_error(error: &ItemError, out: &mut Vec<u8>) {
    match error {
        ItemError::ConditionFailed { current } => {
            put_option(current.as_ref(), with_code(0, out), put_version)
        }
        ItemError::NotUpdated(error) => out.extend([1, error.code()]),
        ItemError::Siblings => out.push(2),
        ItemError::TooLarge { limit_bytes } => put_length(*limit_bytes, with_code(3, out)),
        ItemError::LargeCollection => out.push(4),
    }
}

fn read_item_error(input: &mut Cursor<'_>) -> Option<ItemError> {
    Some(match input.array()? {
        [0] => ItemError::ConditionFailed { current: input.option(read_version)? },
        [1] => ItemError::NotUpdated(read_update_error(input)?),
        [2] => ItemError::Siblings,
        [3] => ItemError::TooLarge { limit_bytes: input.length()? },
        [4] => ItemError::LargeCollection,
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
