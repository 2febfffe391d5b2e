//! Checks that nodes keep acknowledged hints until they are delivered, and notice the records that damage destroys.

use quorate_node::{
    Envelope, Input, Output, PeerMessage, PeerRequest, PeerResponse, PutOutcome, StoreOp,
};
use quorate_record::{Hint, Key, NodeId, Version};
use quorate_storage::ReadError;

use super::{World, name};
use crate::{actors::carts::is_cart, machine::Machine, process::Process};

impl World {
    /// Records a request to keep a hint.
    pub(super) fn note_hint_request(&mut self, node: usize, input: &Input) {
        if let Input::Received { via, message: PeerMessage::Request { id, body, .. }, .. } = input
            && let PeerRequest::Put { key, record, hint_for: Some(target) } = body
        {
            let hint = (*target, key.clone(), record.version);
            self.machines[node].asked_to_keep.insert((*via, *id), hint);
        }
    }

    /// Records that a node has acknowledged a hint. It must then keep it until the target has the record.
    pub(super) fn note_hint_response(&mut self, node: usize, via: u64, message: &PeerMessage) {
        let PeerMessage::Response { id, body, .. } = message else { return };
        let Some((target, key, version)) = self.machines[node].asked_to_keep.remove(&(via, *id))
        else {
            return;
        };
        if matches!(body, PeerResponse::Put(PutOutcome::Stored | PutOutcome::Superseded(_))) {
            // The target may have received the record, and the hint been removed, before this response was sent.
            let there = self.number_of(target).map(|number| &self.machines[number]);
            let had = |there: &Machine| {
                [&there.answered_for, &there.at_risk]
                    .iter()
                    .any(|it| it.get(&key) >= Some(&version))
            };
            if there.is_some_and(had) {
                return;
            }
            let owed = self.machines[node].owes.entry((target, key)).or_insert(version);
            *owed = version.max(*owed);
        }
    }

    /// Checks that a node removes an acknowledged hint only if the target has acknowledged that version or a newer one.
    pub(super) fn note_hint_forgotten(
        &mut self,
        node: usize,
        target: NodeId,
        key: &Key,
        version: Version,
    ) {
        if target == NodeId::of_pending_writes() {
            // A majority can confirm a later write before this one has been acknowledged.
            let is_removed = |(for_target, of_key, asked): &(NodeId, Key, Version)| {
                (*for_target, of_key) == (target, key) && *asked <= version
            };
            self.machines[node].asked_to_keep.retain(|_, it| !is_removed(it));
        }
        let slot = (target, key.clone());
        let Some(&owed) = self.machines[node].owes.get(&slot).filter(|owed| **owed <= version)
        else {
            return;
        };
        self.machines[node].owes.remove(&slot);
        let Some(there) = self.number_of(target).map(|number| &self.machines[number]) else {
            return;
        };
        // While owners change, a hint goes to all of them.
        let goes_elsewhere = self.latest_epoch() > 0;
        if !goes_elsewhere
            && !there.damaged
            && there.answered_for.get(key).is_none_or(|held| *held < owed)
        {
            let node = name(node);
            let what = format!("[hints] {node} gives up {key} {owed}, which it owes to {target}");
            self.breaks_about(key, what);
        }
    }

    /// Checks that a hint for a key with siblings includes the acknowledged hint that it replaces.
    pub(super) fn check_hint_merged(&mut self, node: usize, process: &Process, hint: &Hint) {
        let Hint { target, key, record, .. } = hint;
        let owed = self.machines[node].owes.get(&(*target, key.clone())).filter(|_| is_cart(key));
        if let Some(owed) = owed
            && let Ok(Some(held)) = process.hint_log().get(*target, key)
            && held.record.version == *owed
            && !record.includes(&held.record)
        {
            let what = format!(
                "[hints] {} overwrites {key} {owed}, which it owes to {target}",
                name(node)
            );
            self.breaks_about(key, what);
        }
    }

    /// Tracks the writes that depend on this node because there is no anti-entropy.
    pub(super) fn note_undelivered(&mut self, node: usize, output: &Output) {
        let now_us = self.now_us();
        let Machine { id, options, undelivered, .. } = &mut self.machines[node];
        match output {
            _ if options.anti_entropy_interval.is_some() => {}
            Output::Store { op: StoreOp::PersistHint { hint }, .. } => {
                undelivered.hint_stored(hint.target, &hint.key, hint.record.version);
            }
            Output::Store { op: StoreOp::ForgetHint { target, key, version }, .. } => {
                undelivered.hint_forgotten(*target, key, *version);
            }
            Output::Send {
                envelope:
                    Envelope {
                        message: PeerMessage::Request { body: PeerRequest::Put { record, .. }, .. },
                        ..
                    },
                ..
            } if record.version.writer.node == *id => {
                undelivered.write_sent(record.version, now_us)
            }
            _ => {}
        }
    }

    /// See [`Undelivered::was_lost`](crate::undelivered::Undelivered::was_lost).
    pub(crate) fn was_lost_with_a_disk(
        &self,
        owner: NodeId,
        key: &Key,
        version: Version,
        write_us: u64,
    ) -> bool {
        self.machines.iter().any(|it| it.undelivered.was_lost(owner, key, version, write_us))
    }

    /// Checks that a node that has just started still has every acknowledged hint that it has not delivered.
    pub(super) fn check_owed(&mut self, node: usize) {
        let machine = &self.machines[node];
        let Some(process) = &machine.process else { return };
        let mut missing = machine.owes.clone();
        let Some(held) = process.hints() else { return };
        for hint in held {
            missing.retain(|(target, key), owed| {
                (*target, key) != (hint.target, &hint.key) || *owed > hint.record.version
            });
        }
        if let Some(((target, key), owed)) = missing.first_key_value() {
            let node = name(node);
            let what = format!("[hints] {node} has lost the hint {key} {owed} for {target}");
            self.breaks_about(&key.clone(), what);
        }
    }

    /// Checks that a node that has just started has noticed any loss of acknowledged data.
    pub(super) fn check_noticed(&mut self, node: usize, noticed: bool) {
        let machine = &mut self.machines[node];
        let mut lost = std::mem::take(&mut machine.at_risk);
        let mut hints = std::mem::take(&mut machine.owes_at_risk);
        let Some(process) = &machine.process else { return };
        lost.retain(|key, it| match process.store().get(key) {
            // A missing record is allowed below the horizon, where tombstones are purged.
            Ok(None) => it.timestamp >= process.store().horizon(),
            Ok(Some(record)) => record.version < *it,
            Err(error) => !matches!(error, ReadError::Io(_)),
        });
        for hint in process.hints().unwrap_or_default() {
            hints.retain(|(target, key), owed| {
                (*target, key) != (hint.target, &hint.key) || *owed > hint.record.version
            });
        }
        if !noticed {
            // An unreadable record counts as noticed, because reading it returns an error.
            let record = lost.iter().find(|(key, _)| process.store().get(key).is_ok());
            let record = record.map(|(key, version)| (key, version, None));
            let hint = hints.first_key_value();
            let hint = hint.map(|((target, key), version)| (key, version, Some(target)));
            if let Some((key, version, target)) = record.or(hint) {
                let hint = target.map_or(String::new(), |it| format!("the hint for {it} of "));
                let node = name(node);
                let what = format!("[damage] {node} lost {hint}{key} {version} and did not notice");
                self.breaks_about(&key.clone(), what);
            }
        }
        let machine = &mut self.machines[node];
        machine.lost.append(&mut lost);
    }

    /// Counts the records that were lost to corruption and have been repaired.
    pub(crate) fn count_healed(&mut self) {
        for machine in &mut self.machines {
            let Some(process) = &machine.process else { continue };
            let lost = std::mem::take(&mut machine.lost);
            let held = |key: &Key| {
                let record = process.store().get(key).ok().flatten();
                record.map(|record| record.version)
            };
            let healed = lost.iter().filter(|(key, version)| held(key) >= Some(**version)).count();
            self.coverage.add("state: damage in a log healed by peers", healed as u64);
        }
    }
}
