//! Requests in all modes on the keys of transactions, and the guarantee that holds between them (`docs/design/rounds.md`).
//!
//! 1. A default request is linearizable together with atomic ones. The [search](super::search) checks
//!    that, and lets a plain write take effect late, twice or never.
//! 2. An acknowledged write is replaced only by a write with a later version: [`check_versions_rise`] and [`check_last_writes`].
//! 3. No write loses to one that was acknowledged before it began. [`check_real_time`] uses only values and times for that.

use std::{collections::BTreeSet, time::Duration};

use quorate_node::{Consistency, Replicas, RequestOptions};
use quorate_record::Version;

use super::history::{Call, Expected, Item, KEYS, Op, Seen, Told};
use crate::{Random, World, options, world::dates::UPDATE_BACKDATING_US};

/// What a client may expect of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Atomic,
    /// Atomic, without asking for it.
    Default,
    Plain,
}

impl Mode {
    /// Draws a mode for a read or an unconditional write, and options that request it.
    pub(super) fn draw(
        plain_chance: f64,
        timeout: Duration,
        random: &mut Random,
    ) -> (Self, RequestOptions) {
        let mut options = RequestOptions {
            timeout: Some(timeout),
            sloppy: *random.pick(&[None, Some(true), Some(true), Some(false)]),
            ..RequestOptions::default()
        };
        let mut quorum = |replicas| (options.r, options.w) = (Some(replicas), Some(replicas));
        let mode = match (random.chance(plain_chance), random.below(8)) {
            (true, 0..4) => {
                quorum(Replicas::Count(1));
                Self::Plain
            }
            (true, 4) => {
                options.sloppy = Some(true);
                Self::Plain
            }
            (true, 5) => {
                options.consistency = Some(Consistency::Plain);
                Self::Plain
            }
            (true, _) => {
                options.consistency = Some(Consistency::Local);
                options.sloppy = None;
                Self::Plain
            }
            (false, 0) => return (Self::Atomic, options::atomic(false, timeout, random)),
            (false, 1) => {
                options.consistency = Some(Consistency::Quorum);
                options.sloppy = None;
                Self::Default
            }
            (false, 2) => {
                quorum(*random.pick(&[Replicas::Majority, Replicas::All]));
                Self::Default
            }
            (false, _) => Self::Default,
        };
        // It would make the request plain.
        if mode == Self::Default {
            options.sloppy.take_if(|sloppy| *sloppy);
        }
        (mode, options)
    }

    pub(super) const fn is_linearizable(self) -> bool {
        matches!(self, Self::Atomic | Self::Default)
    }
}

/// The history in the terms of the search: plain reads tell nothing, and the outcome of a plain write is unknown.
pub(super) fn linearizable_part(ops: &[Op]) -> Vec<Op> {
    let repeated = repeatable_numbers(ops);
    let is_repeated = |it: &Item| matches!(it.expected, Some(Expected::Value { number, .. }) if repeated.contains(&number));
    let told = |op: &Op| match op.told {
        Told::Done(_) if !op.mode.is_linearizable() => Told::Unknown,
        // The same value may have been stored again, with another version.
        Told::ConditionFailed { index } if is_repeated(&op.items[index]) => Told::Rejected,
        _ => op.told.clone(),
    };
    ops.iter().map(|op| Op { told: told(op), ..op.clone() }).collect()
}

/// The numbers of plain puts, which can have several versions.
pub(super) fn repeatable_numbers(ops: &[Op]) -> BTreeSet<i64> {
    let items = ops.iter().filter(|op| !op.mode.is_linearizable()).flat_map(|op| &op.items);
    let number = |item: &Item| match item.call {
        Call::Put { number, .. } => Some(number),
        _ => None,
    };
    items.filter_map(number).collect()
}

/// Checks that a linearizable request sees no version below one that an earlier such request has seen or written.
pub(super) fn check_versions_rise(ops: &[Op]) -> Result<(), String> {
    let linearizable = || ops.iter().filter(|op| op.mode.is_linearizable());
    for (earlier, later) in linearizable().flat_map(|one| linearizable().map(move |it| (one, it))) {
        let is_below = |(key, version)| {
            versions(earlier)
                .any(|it| it.0 == key && it.1 > version && !may_lose_lock(earlier, it, ops))
        };
        if earlier.end_us < later.start_us && versions(later).any(is_below) {
            return Err(format!("{later} has a version below that of {earlier}"));
        }
    }
    Ok(())
}

/// Checks that each key ends with its last acknowledged write or a later one. `last` is a read of all keys after all pending writes
/// were delivered, and `lost` has the greatest version of each key that has lost its protection.
pub(super) fn check_last_writes(
    ops: &[Op],
    last: &[Seen],
    lost: [Option<Version>; KEYS],
) -> Result<(), String> {
    for key in 0..KEYS {
        let is_protected = |(op, _, version): &(&Op, Call, Option<Version>)| match op.mode {
            Mode::Atomic | Mode::Default => {
                version.is_some_and(|it| !may_lose_lock(op, (key, it), ops))
            }
            Mode::Plain => *version > lost[key],
        };
        let Some((op, _, least)) = writes(ops, key).filter(is_protected).max_by_key(|it| it.2)
        else {
            continue;
        };
        let has_expiry = writes(ops, key).any(|(_, call, _)| call.expires_ms().is_some());
        let may_end_absent = |(_, call, version): (&Op, Call, Option<Version>)| {
            let ends = match call {
                Call::Put { expires_ms, .. } => expires_ms.is_some(),
                Call::Add { .. } => has_expiry,
                _ => true,
            };
            ends && (version.is_none() || version >= least)
        };
        let is_kept = match last[key].version {
            None => writes(ops, key).any(may_end_absent),
            version => version >= least,
        };
        if !is_kept {
            return Err(format!("key {key} ends as {:?}, which is older than {op}", last[key]));
        }
    }
    Ok(())
}

/// Checks that no key ends with the value of a put that was acknowledged before a later write began, beyond the difference of the
/// clocks. The arguments are those of [`check_last_writes`].
pub(super) fn check_real_time(
    ops: &[Op],
    last: &[Seen],
    lost: [Option<Version>; KEYS],
    world: &World,
) -> Result<(), String> {
    for key in 0..KEYS {
        let Some(end) = last[key].number else { continue };
        let acknowledged = || writes(ops, key).filter(|(op, ..)| op.is_known());
        let is_source = |call| matches!(call, Call::Put { number, .. } if number == end);
        let Some((winner, ..)) = acknowledged().find(|it| is_source(it.1)) else { continue };
        let Some(won_us) = world.shown_during(winner.start_us..winner.end_us) else { continue };
        let has_lost = |&(op, call, _): &(&Op, Call, _)| {
            let start_us = match call {
                Call::Add { .. } if op.is_single => {
                    op.start_us.saturating_sub(UPDATE_BACKDATING_US)
                }
                _ => op.start_us,
            };
            let is_protected =
                op.mode.is_linearizable() || (op.mode == Mode::Plain && lost[key].is_none());
            is_protected
                && world.shown_during(start_us..op.end_us).is_some_and(|it| won_us.end < it.start)
        };
        if let Some((loser, ..)) = acknowledged().find(has_lost) {
            return Err(format!(
                "key {key} ends with {winner}, which was acknowledged before {loser}"
            ));
        }
    }
    Ok(())
}

/// Whether a transaction has written this version of a key while an unconditional write with a lower one may have erased its lock.
/// That write counts as just after the transaction (P15).
fn may_lose_lock(op: &Op, (key, version): (usize, Version), ops: &[Op]) -> bool {
    let is_racing = |(other, call, its_version): (&Op, Call, Option<Version>)| {
        let is_unconditional =
            other.items[0].expected.is_none() && !matches!(call, Call::Add { .. });
        let may_be_late = !other.mode.is_linearizable() || other.end_us >= op.start_us;
        other.is_single && is_unconditional && may_be_late && its_version < Some(version)
    };
    !op.is_single
        && op.items.iter().any(|it| it.key == key && it.call.is_write())
        && writes(ops, key).any(is_racing)
}

/// The writes of a key that may have taken effect, each with its version if it was acknowledged.
fn writes(ops: &[Op], key: usize) -> impl Iterator<Item = (&Op, Call, Option<Version>)> {
    let ops = ops.iter().filter(|op| op.may_write() && op.told != Told::Rejected);
    ops.flat_map(move |op| {
        let items = op.items.iter().enumerate();
        items.filter(move |(_, it)| it.key == key && it.call.is_write()).map(
            move |(index, item)| {
                let version = match &op.told {
                    Told::Done(results) => results[index].version,
                    _ => None,
                };
                (op, item.call, version)
            },
        )
    })
}

/// The versions that an operation has found or written, with their keys.
fn versions(op: &Op) -> impl Iterator<Item = (usize, Version)> {
    let results = match &op.told {
        Told::Done(results) => results.as_slice(),
        _ => &[],
    };
    op.items.iter().zip(results).filter_map(|(item, seen)| Some((item.key, seen.version?)))
}
