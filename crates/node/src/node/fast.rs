//! Connects the [fast path](crate::coordinator::fast) to admission and to the coordinator.

use quorate_quorum::Quorum;
use quorate_record::Key;

use super::Node;
use crate::{
    Command, Now, ReadCommand, RequestOptions,
    api::read_batch::MAX_BATCHED_READS,
    cluster::founding::Founding,
    coordinator::fast::{Purpose, ReadTerms, step_batches},
    request::{Action, KeyRequest, TimeoutScale},
};

impl Node {
    /// The number of requests that got their reply on the fast path, without the coordinator.
    #[must_use]
    pub fn answered_on_fast_path(&self) -> u64 {
        self.fast.answered()
    }

    /// Starts an admitted request.
    pub(super) fn begin(&mut self, request: u64, body: KeyRequest, now: Now) {
        match self.fast.begin(request, body, fast_context!(self, now)) {
            Some(body) => self.coordinate(now, |it, cx| it.start(request, body, cx)),
            None => self.pass_fast_events(now),
        }
    }

    /// Executes [`Input::Reads`](crate::Input::Reads). Returns whether that concerns these reads and nothing else.
    pub(super) fn read_all(
        &mut self,
        mut reads: Vec<(u64, Key)>,
        options: RequestOptions,
        now: Now,
    ) -> bool {
        let mut large = Vec::new();
        if self.has_large_values() && reads.len() > 1 {
            large.extend(reads.extract_if(.., |(_, key)| self.is_large(key)));
        }
        let mut reads = reads.into_iter();
        while reads.len() > 1
            && let Some(terms) = self.batch_terms(&options, now)
        {
            let room = self.environment.options.max_requests.saturating_sub(self.open_requests());
            let wanted = reads.len().min(MAX_BATCHED_READS).min(room);
            let limits = &self.environment.options;
            match self.admission.admit_many(&reads.as_slice()[..wanted], limits, now.instant) {
                0 => break,
                admitted => {
                    let admitted = reads.by_ref().take(admitted);
                    self.fast.begin_reads(admitted, terms, fast_context!(self, now));
                    self.pass_fast_events(now);
                }
            }
        }
        let mut concerns_only_requests = true;
        for (request, key) in reads.chain(large) {
            let read = Command::Read(ReadCommand { options, ..ReadCommand::new(key) });
            concerns_only_requests &= self.command(request, Box::new(read), now);
        }
        concerns_only_requests
    }

    /// Resolves the options of several reads; `None` if they must be checked, and perhaps held or rejected, one by one.
    fn batch_terms(&mut self, options: &RequestOptions, now: Now) -> Option<ReadTerms> {
        let rules = self.rules();
        let quorum = rules.quorum(options, false).ok()?;
        let timeout = rules.time_left(options).ok()?;
        let mode = rules.read_mode(options, quorum);
        let qualifies = options.trace.is_none()
            && !self.startup.is_holding()
            && matches!(self.founding, Founding::Done)
            && (!options.needs_ready_cluster || self.startup.has_had_quorum(quorum.r()))
            && self.accepts_batch(quorum, now);
        qualifies.then_some(ReadTerms {
            quorum,
            mode,
            purpose: Purpose::Clients,
            began: now.instant,
            timeout,
            scale: TimeoutScale::of(options),
        })
    }

    fn accepts_batch(&mut self, quorum: Quorum, now: Now) -> bool {
        self.fast.accepts(quorum, fast_context!(self, now))
    }

    /// Starts the queued requests for which slots have become free. Reads that have arrived together still share a batch.
    pub(super) fn start_queued(&mut self, now: Now) {
        // A batch frees its slots peer by peer. If they were refilled at once, each batch would be smaller than the one before.
        while !(self.fast.has_reads() && self.admission.lacks_slots_for_batch()) {
            let mut reads = Vec::new();
            while let Some((request, body)) = self.admission.next(context!(self, now)) {
                if self.may_join_batch(request, &body) {
                    reads.push((request, body));
                } else {
                    self.coordinate(now, |it, cx| it.start(request, body, cx));
                }
            }
            if reads.is_empty() {
                return;
            }
            let terms = |it: &KeyRequest| ReadTerms::of(it, now.instant);
            let alike = reads.chunk_by(|(_, a), (_, b)| terms(a) == terms(b));
            for batch in alike.flat_map(|it| it.chunks(MAX_BATCHED_READS)) {
                self.start_dequeued_reads(batch, terms(&batch[0].1), now);
            }
        }
    }

    fn may_join_batch(&self, request: u64, body: &KeyRequest) -> bool {
        body.action == Action::Read
            && body.extras.is_none()
            && self.environment.routing.trace_of(request).is_none()
            && !(self.has_large_values() && self.is_large(&body.key))
    }

    fn start_dequeued_reads(&mut self, reads: &[(u64, KeyRequest)], terms: ReadTerms, now: Now) {
        if reads.len() > 1 && self.accepts_batch(terms.quorum, now) {
            let keys = reads.iter().map(|(request, body)| (*request, body.key.clone()));
            self.fast.begin_reads(keys, terms, fast_context!(self, now));
            return self.pass_fast_events(now);
        }
        for (request, body) in reads {
            self.coordinate(now, |it, cx| it.start(*request, body.clone(), cx));
        }
    }

    /// Starts the reads that transactions have asked for.
    #[inline]
    pub(super) fn begin_step_reads(&mut self, now: Now) {
        while let Some(reads) = self.coordinator.poll_step_reads() {
            for (headers, purpose) in step_batches(&reads) {
                self.fast.begin_steps(headers, purpose, fast_context!(self, now));
                self.pass_fast_events(now);
            }
        }
    }

    /// Hands over all requests, after an event that only the coordinator can handle.
    pub(super) fn hand_over_all(&mut self, now: Now) {
        for id in self.fast.ids() {
            self.hand_over(id, now);
        }
    }

    /// Hands over the request with this slot or call id, if it is on the fast path.
    pub(super) fn hand_over(&mut self, id: u64, now: Now) {
        self.fast.hand_over(id, fast_context!(self, now));
        self.pass_fast_events(now);
    }

    /// Reports the replies of the fast path to admission, and passes its events to the coordinator.
    #[inline]
    pub(super) fn pass_fast_events(&mut self, now: Now) {
        loop {
            while let Some((request, took)) = self.fast.poll_latency() {
                self.admission.succeeded(took);
                self.admission.left(request);
            }
            if !self.fast.has_events() {
                return;
            }
            self.pass_next_fast_event(now);
        }
    }

    #[cold]
    fn pass_next_fast_event(&mut self, now: Now) {
        if let Some(event) = self.fast.poll_event(fast_context!(self, now)) {
            self.coordinate(now, |it, cx| it.fast_path_event(event, cx));
        }
    }
}
