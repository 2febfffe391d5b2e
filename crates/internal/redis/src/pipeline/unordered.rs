//! Chooses the next batch of a pipeline that gives up its order for a lower cost (`docs/design/redis.md`).
//!
//! The commands of each key form a job, and these run concurrently. But a command that announces data, such as the push of a job's id,
//! must not overtake the write of that data. It is left for a later batch, and so are the later commands of its key.

use std::collections::HashMap;

use quorate_planted::planted;

use super::{
    Pipeline, Request,
    job::{MAX_JOB_BYTES, Members},
};
use crate::{CommandSpec, Family, Plan};

/// Whether a request writes data, announces it, or neither. A transaction can do both.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Role {
    /// It writes a string or a hash, or is a `MULTI` or a transaction that writes.
    pub(super) writes_data: bool,
    /// It adds to a list, stream, set or sorted set, runs a script, or publishes.
    pub(super) announces: bool,
}

/// The location of the writes of data that precede a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EarlierData {
    None,
    /// All are in the job with this index. An announcement can join that one, because the two then take effect together.
    InJob(usize),
    Elsewhere,
}

impl Role {
    pub(super) fn of(plan: &Plan) -> Self {
        let mut role = Self::default();
        for command in plan.commands() {
            let spec = command.spec();
            match spec.family() {
                // This leaves out deletes and expiry, also as `GETDEL` and `GETEX`.
                Family::String | Family::Key => {
                    role.writes_data |= spec.may_create || spec.name() == "bitop";
                }
                Family::Hash => role.writes_data |= spec.is_write(),
                Family::List | Family::Stream | Family::Set | Family::SortedSet => {
                    role.announces |= command.may_grow() || adds_from_other_key(spec);
                }
                Family::Script => role.announces = true,
                _ => {}
            }
        }
        if is_multi_or_transaction(plan) {
            role.writes_data = !plan.is_read_only();
            role.announces |= plan.publishes();
        }
        role
    }
}

fn adds_from_other_key(spec: &CommandSpec) -> bool {
    matches!(spec.name(), "lmove" | "blmove" | "rpoplpush" | "brpoplpush" | "smove")
        || spec.name().ends_with("store")
}

const fn is_multi_or_transaction(plan: &Plan) -> bool {
    plan.steps.is_some() || plan.key().is_none()
}

impl EarlierData {
    fn allows_announcement_in(self, job: usize) -> bool {
        planted!(PushOvertakesData, return true);
        self == Self::None || self == Self::InJob(job)
    }

    /// Adds a write of data, which is in `job` or waits for a later batch.
    fn with_write_in(self, job: Option<usize>) -> Self {
        job.filter(|it| self.allows_announcement_in(*it)).map_or(Self::Elsewhere, Self::InJob)
    }
}

impl<T> Pipeline<T> {
    pub(super) fn unordered_batch(&self) -> Vec<Members> {
        let mut jobs: Vec<(Members, usize)> = Vec::new();
        // The job of each key; `None` once one of its requests has been left for a later batch.
        let mut lanes = HashMap::with_capacity(self.slots.len());
        let mut data = EarlierData::None;
        for (number, slot) in self.numbered() {
            let Some(Request { plan, has_new_script, .. }) = slot.state.request() else { continue };
            let runs_alone = is_multi_or_transaction(plan) || *has_new_script;
            let Some(key) = plan.key().filter(|_| !runs_alone) else {
                if jobs.is_empty() {
                    return Vec::from_iter(
                        self.oldest_requests(|it| is_multi_or_transaction(&it.plan)),
                    );
                }
                planted!(PipelineOvertakesTransaction, continue);
                break;
            };
            let role = Role::of(plan);
            let may_join = |index: &usize| {
                let fits = jobs.get(*index).is_none_or(|(members, bytes)| {
                    members.len() < self.max_members
                        && bytes + slot.bytes <= MAX_JOB_BYTES
                        && self.request(members[0]).plan.may_merge(plan)
                });
                fits && (!role.announces || data.allows_announcement_in(*index))
            };
            let lane = lanes.entry(key).or_insert(Some(jobs.len()));
            *lane = lane.filter(may_join);
            if role.writes_data {
                data = data.with_write_in(*lane);
            }
            let Some(index) = *lane else { continue };
            if index == jobs.len() {
                jobs.push((Members::new(), 0));
            }
            jobs[index].0.push(number);
            jobs[index].1 += slot.bytes;
        }
        jobs.into_iter().map(|(members, _)| members).collect()
    }
}
