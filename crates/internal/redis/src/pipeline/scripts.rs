//! Runs an operation as a transaction once it has turned out to need one.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::{Pipeline, State};
use crate::{
    ErrorKind, Job, Plan, Reply, Work,
    family::script::{NEEDS_TRANSACTION, UNDECLARED_KEY},
    workload::Workload,
};

/// The history is cleared when it has this many scripts.
const MAX_SCRIPTS: usize = 8_192;

/// Remembers for each script with one key whether it has used other keys.
#[derive(Debug, Default)]
pub struct ScriptHistory(Mutex<HashMap<u64, bool>>);

impl ScriptHistory {
    /// Turns an operation into a transaction if one of its scripts has used other keys. Otherwise returns whether one has never run.
    #[inline]
    pub(super) fn prepare(&self, plan: &mut Plan) -> bool {
        if plan.key().is_none() || !plan.has_script() {
            return false;
        }
        let known = self.lock();
        let uses_others = Vec::from_iter(scripts_of(plan).map(|it| known.get(&it).copied()));
        drop(known);
        if uses_others.contains(&Some(true)) {
            plan.widen();
            return false;
        }
        uses_others.contains(&None)
    }

    fn note(&self, plan: &Plan, has_used_others: bool) {
        let mut known = self.lock();
        if known.len() >= MAX_SCRIPTS {
            known.clear();
        }
        scripts_of(plan).for_each(|it| *known.entry(it).or_default() |= has_used_others);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn scripts_of(plan: &Plan) -> impl Iterator<Item = u64> {
    plan.commands().iter().filter_map(|command| Workload::of([command]).script)
}

impl<T> Pipeline<T> {
    /// Shares what is known about scripts with other connections.
    #[must_use]
    pub fn with_scripts(mut self, scripts: Arc<ScriptHistory>) -> Self {
        self.scripts = scripts;
        self
    }

    /// Notes that the first request of a job has succeeded, in case that shows that its script needs no other key.
    #[inline]
    pub(super) fn note_script_run(&self, job: &Job) {
        let request = self.request(job.members[0]);
        if request.has_new_script && matches!(job.work, Work::Operation(..)) {
            self.scripts.note(&request.plan, false);
        }
    }

    /// Turns the only request of an aborted job into a transaction, if that can help. Returns whether it has.
    #[cold]
    pub(super) fn widen(&mut self, job: &Job, error: &Reply) -> bool {
        let number = job.members[0];
        let uses_other_key = *error == UNDECLARED_KEY;
        let is_too_large =
            matches!(error.error_kind(), Some(ErrorKind::OneKeyLimit | ErrorKind::OneKeyRootLimit));
        let can_help = uses_other_key || is_too_large || *error == NEEDS_TRANSACTION;
        if !can_help || self.request(number).plan.key().is_none() {
            return false;
        }
        let State::Open(mut request) = self.set_state(number, State::Done(Reply::Null)) else {
            unreachable!("a member of a job is open");
        };
        self.scripts.note(&request.plan, uses_other_key);
        request.plan.widen();
        self.set_state(number, State::Open(request));
        true
    }
}
