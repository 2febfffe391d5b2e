//! Decides what a swap does once enough owners have responded: write, reply or try again.

use std::time::{Duration, Instant};

use quorate_planted::planted;

use super::{
    Answer, Current, Goal, ReplicaRecord, Step, Swap, SwapAction, SwapOutcome, SwapRecord,
    replaced::EarlierAttempts,
};

/// The maximum number of attempts at a conditional write. Each one starts with a new Paxos prepare
/// phase.
const MOST_TRIES: u32 = 10;
/// The base delay of the randomized exponential backoff between attempts. If the previous attempt
/// took longer than this, its duration is used instead.
pub(super) const FIRST_WAIT: Duration = Duration::from_millis(2);

impl<I: Clone + Ord, V: Clone + Ord, P: Clone> Swap<I, V, P> {
    pub(super) fn decide_on_promises(&mut self, now: Instant) {
        let told: Vec<_> = self
            .counted()
            .filter_map(|(node, _, answer)| match answer {
                Answer::Holds(Some(found)) if found.is_held => Some((node.clone(), found.clone())),
                _ => None,
            })
            .collect();
        let holders = |version: &V| {
            let same = told.iter().filter(|(_, found)| found.version == *version);
            same.map(|(node, _)| node.clone()).collect::<Vec<I>>()
        };
        // If a majority holds the same record and it fails the condition, an atomic read would
        // return that record too, so the write can be rejected without promises.
        let agreed =
            told.iter().find(|(_, found)| self.is_majority(holders(&found.version).iter()));
        if let Some((_, found)) = agreed {
            let acks = holders(&found.version);
            return self.succeed(SwapOutcome::Refused(Some(found.clone())), acks);
        }
        // Likewise, an atomic read would find the key absent if a majority has no record of it.
        let without_record: Vec<I> = self
            .counted()
            .filter_map(|(node, _, answer)| match answer {
                Answer::Holds(None | Some(ReplicaRecord { is_held: false, .. })) => {
                    Some(node.clone())
                }
                _ => None,
            })
            .collect();
        if self.is_majority(without_record.iter()) {
            return self.succeed(SwapOutcome::Refused(None), without_record);
        }
        let promised: Vec<_> = self
            .counted()
            .filter_map(|(node, _, answer)| match answer {
                Answer::Promised(found) => Some((node.clone(), found.clone())),
                _ => None,
            })
            .collect();
        let by = promised.iter().map(|(node, _)| node);
        if self.is_majority(by) {
            return self.decide(&promised);
        }
        // If a majority disagrees about the condition, the other owners may never respond. The
        // next attempt asks for promises without the condition, so that this majority suffices.
        let responded = || {
            self.counted()
                .filter(|(_, _, answer)| matches!(answer, Answer::Promised(_) | Answer::Holds(_)))
                .map(|(node, ..)| node)
        };
        let is_undecidable = self.is_majority(responded()) || !self.may_reach(responded());
        if is_undecidable && !self.waits_for_all() {
            self.try_again(now);
        }
    }

    /// Whether this operation resolves an unfinished conditional write ([`Goal::Settle`]) and
    /// responses are still pending. Such an operation can succeed without a majority of voting
    /// owners if all owners respond.
    fn waits_for_all(&self) -> bool {
        matches!(self.goal, Goal::Settle) && !self.waiting.is_empty()
    }

    pub(super) fn decide_on_write(&mut self, now: Instant) {
        let Step::Writing { then, .. } = &self.step else { return };
        let stored = |(_, _, answer): &&(I, bool, Answer<V, P>)| matches!(answer, Answer::Stored);
        let acks = || self.counted().filter(stored).map(|(node, ..)| node);
        if self.is_majority(acks()) {
            return self.succeed(then.clone(), acks().cloned().collect());
        }
        if !self.may_reach(acks()) && !self.waits_for_all() && !self.may_be_rejected_by_all() {
            let may_be_stored = self.may_be_stored || !self.waiting.is_empty();
            if let (SwapOutcome::Written { name }, Some(version)) = (then, self.version.clone()) {
                let attempts = if may_be_stored { &mut self.perhaps } else { &mut self.refused };
                attempts.push((version, name.clone()));
                planted!(WrittenAgainBlindly, attempts.pop());
            }
            self.try_again(now);
        }
    }

    /// Decides what to write or reply, once a majority has promised to reject older versions and
    /// has reported its records.
    fn decide(&mut self, promised: &[(I, Option<ReplicaRecord<V, P>>)]) {
        let Some(version) = self.version.clone() else { return };
        let greatest = promised.iter().filter_map(|(_, found)| found.as_ref());
        let greatest = greatest.cloned().reduce(|one, other| {
            let greater = if one.version > other.version { &one } else { &other };
            (self.merge)(&one, &other).unwrap_or_else(|| greater.clone())
        });
        let at = greatest.as_ref().map(|found| &found.version);
        let is_same = |found: &Option<ReplicaRecord<V, P>>| match found {
            Some(found) => Some(&found.version) == at,
            None => at.is_none(),
        };
        let is_absent =
            |found: &Option<ReplicaRecord<V, P>>| found.as_ref().is_none_or(|it| !it.is_held);
        let all_absent = promised.iter().all(|(_, found)| is_absent(found));
        let same = promised.iter().filter(|(_, found)| is_same(found)).map(|(node, _)| node);
        let agree = self.is_majority(same);
        let name = greatest.as_ref().and_then(|found| found.name.clone());
        match self.earlier_attempts(greatest.as_ref()) {
            EarlierAttempts::NoEffect => {}
            EarlierAttempts::TookEffect { name } => {
                let again = SwapRecord::Again { version, found: greatest };
                return self.write(again, SwapOutcome::Written { name });
            }
            EarlierAttempts::Unknown { is_contended } => {
                self.is_contended |= is_contended;
                return self.fail(false);
            }
        }
        // Every write of an update must get a greater version than the value that it replaces.
        if at >= self.first_reserved.as_ref() && matches!(self.goal, Goal::Update | Goal::Round) {
            self.is_contended = true;
            self.waiting.clear();
            return if self.is_out_of_attempts() { self.fail(false) } else { self.issue() };
        }
        let current = Current { found: greatest, is_agreed: agree || all_absent };
        match &self.goal {
            Goal::Update | Goal::Round => {
                let round = self.round;
                let found = current.found.clone();
                self.actions.push_back(SwapAction::Evaluate { round, version, found });
                self.step = Step::Evaluating(current);
            }
            Goal::Write { condition } => self.conclude(current, condition.holds(name.as_ref())),
            Goal::Read | Goal::Settle => self.conclude(current, false),
        }
    }

    /// Writes the new record if there is one. Otherwise replies with the current record, which a
    /// majority must hold first.
    pub(super) fn conclude(
        &mut self,
        Current { found, is_agreed }: Current<V, P>,
        is_changed: bool,
    ) {
        let Some(version) = self.version.clone() else { return };
        if is_changed {
            let over = found.into_iter().flat_map(ReplicaRecord::replaced).collect();
            let record = SwapRecord::New { version: version.clone(), over };
            return self.write(record, SwapOutcome::Written { name: version });
        }
        let mut may_be_outdated = self.is_promise_held && !self.must_write;
        planted!(HeldPromiseReads, may_be_outdated = false);
        if may_be_outdated {
            return self.issue();
        }
        let then = match self.goal {
            Goal::Write { .. } => {
                SwapOutcome::Refused(found.clone().filter(|it| it.name.is_some()))
            }
            Goal::Read | Goal::Settle | Goal::Update | Goal::Round => {
                SwapOutcome::Read(found.clone())
            }
        };
        let mut is_settled = !self.must_write && is_agreed;
        planted!(RefusedWithoutSettling, is_settled = true);
        if is_settled && self.perhaps.is_empty() && !matches!(self.goal, Goal::Settle) {
            let promised = self.counted().filter(|(.., it)| matches!(it, Answer::Promised(_)));
            let acks = promised.map(|(node, ..)| node.clone()).collect();
            return self.succeed(then, acks);
        }
        self.write(SwapRecord::Again { version, found }, then);
    }

    /// A round that only loses races continues until its deadline.
    fn is_out_of_attempts(&self) -> bool {
        let is_unlimited = self.goal == Goal::Round && self.is_contended;
        self.is_last_attempt || (self.tries >= MOST_TRIES && !is_unlimited)
    }

    /// Retries with a greater version after a pause.
    fn try_again(&mut self, now: Instant) {
        // If a majority is reachable but the attempt still failed, concurrent writes are the cause.
        let voters = self.answers.iter().filter(|(_, votes, _)| *votes).map(|(node, ..)| node);
        self.is_contended = self.may_reach(voters);
        if self.is_out_of_attempts() {
            return self.fail(false);
        }
        self.waiting.clear();
        // Scale the backoff with the duration of this attempt: on a slow cluster, competing
        // attempts take longer too.
        let took = now.saturating_duration_since(self.tried_at);
        let longest = match self.perhaps.is_empty() || !self.is_outbid() {
            // Most competitors give way after one attempt.
            _ if self.goal == Goal::Round && self.is_contended => {
                // An attempt with a slow script must still leave time for further ones.
                let limit = FIRST_WAIT.max(self.deadline.saturating_duration_since(now) / 4);
                limit.min(FIRST_WAIT.max(took) * self.tries.saturating_sub(1).min(4))
            }
            true => FIRST_WAIT.max(took) * (1 << self.tries.min(3)),
            // Retry sooner if our write may be stored: a record lists only the last few versions
            // that it replaced, so too many other writes would leave the outcome unknown.
            false => took * (1 + self.tries / 4),
        };
        // Wait for a random fraction of that time (SplitMix64, Steele et al. 2014).
        self.jitter = self.jitter.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.jitter ^ (self.jitter >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let part = u32::try_from(mixed >> 48).expect("16 bits") + 1;
        self.step = Step::Pausing;
        self.wake_at = Some(now + longest * part / (1 << 16));
    }
}
