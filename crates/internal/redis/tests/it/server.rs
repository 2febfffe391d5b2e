//! A session and its pipeline on an in-memory store. The test chooses when and how each job ends.

use std::{
    collections::{BTreeMap, VecDeque},
    iter,
    sync::Arc,
};

use bytes::Bytes;
use quorate_record::Key;
use quorate_redis::{
    Action, Change, Command, Completion, Environment, Host, Job, Paging, Pipeline, Protocol, Reply,
    Rights, ScriptCommand, ServerInfo, Session, Threshold, TransactionLimits, Value, Work,
};
use quorate_tree::Reader;

use crate::{
    frame::{Frame, words},
    origin,
    scripts::Commands,
};

#[derive(Default)]
pub(crate) struct Client {
    pub(crate) prefix: &'static str,
    pub(crate) is_read_only: bool,
}

impl Host for Client {
    fn requires_password(&self) -> bool {
        false
    }

    fn is_authenticated(&self) -> bool {
        true
    }

    fn authenticate(&mut self, _: Option<&Bytes>) -> bool {
        true
    }

    fn allows(&self, prefix: &[u8], is_write: bool) -> bool {
        prefix.starts_with(self.prefix.as_bytes()) && !(is_write && self.is_read_only)
    }

    fn allows_flush(&self) -> bool {
        false
    }

    fn has_pubsub(&self) -> bool {
        true
    }

    fn rights(&self) -> Rights {
        Rights { prefix: self.prefix.into(), may_write: !self.is_read_only }
    }

    fn info(&self) -> ServerInfo {
        ServerInfo::default()
    }
}

pub(crate) struct Server {
    pub(crate) client: Client,
    session: Session,
    pub(crate) pipeline: Pipeline<()>,
    input: VecDeque<Command>,
    pub(crate) started: Vec<Job>,
    pub(crate) replies: Vec<Reply>,
    pub(crate) values: BTreeMap<Key, Value>,
    /// A key whose jobs are rejected.
    pub(crate) without_majority: Option<Key>,
    /// The number of commands in each transaction that has run.
    pub(crate) transactions: Vec<usize>,
    pub(crate) limits: TransactionLimits,
    pub(crate) has_pages: bool,
}

/// In the text of a script, `_` is a space and `+` separates commands.
pub(crate) fn command(line: &str) -> Command {
    let unescape =
        |word: Bytes| String::from_utf8_lossy(&word).replace('_', " ").replace('+', "; ").into();
    Command::new(words(line).into_iter().map(unescape).collect()).unwrap()
}

pub(crate) fn try_again() -> Reply {
    Reply::error("TRYAGAIN", "timeout")
}

pub(crate) fn is_cancelled(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"TRYAGAIN an earlier command"))
}

impl Default for Server {
    fn default() -> Self {
        Self::new(true)
    }
}

impl Server {
    pub(crate) fn new(is_ordered: bool) -> Self {
        Self {
            client: Client::default(),
            session: Session::new(1),
            pipeline: Pipeline::new(is_ordered),
            input: VecDeque::new(),
            started: Vec::new(),
            replies: Vec::new(),
            values: BTreeMap::new(),
            without_majority: None,
            transactions: Vec::new(),
            limits: TransactionLimits::default(),
            has_pages: false,
        }
    }

    /// A server that has received these requests, and knows that the script `INCR_a` uses only one key.
    pub(crate) fn receiving(is_ordered: bool, lines: &str) -> Self {
        let mut server = Self::new(is_ordered);
        server.run("EVAL INCR_a 1 a; DEL a");
        server.send(lines);
        server
    }

    /// Sends requests that are separated by `; `.
    pub(crate) fn send(&mut self, lines: &str) {
        self.input.extend(lines.split("; ").map(command));
        self.advance();
    }

    /// Sends requests, completes their jobs in the order of `picks`, and returns the replies.
    pub(crate) fn run_in_order(
        &mut self,
        lines: &str,
        mut picks: impl Iterator<Item = usize>,
    ) -> Vec<String> {
        self.send(lines);
        while !self.started.is_empty() {
            self.complete(picks.next().unwrap_or(0) % self.started.len());
        }
        self.rounds();
        self.replies.drain(..).map(|it| format!("{:?}", Frame::of(&it, Protocol::Resp2))).collect()
    }

    /// Returns the last reply.
    pub(crate) fn run(&mut self, lines: &str) -> String {
        self.run_in_order(lines, iter::empty()).pop().unwrap()
    }

    /// Completes everything, and returns the commands that ran in each round. Those of one job are joined by `+`.
    pub(crate) fn rounds(&mut self) -> String {
        let names = |job: &Job| match &job.work {
            Work::Read(_, read) => read.spec().name().to_owned(),
            work => Vec::from_iter(work.commands().iter().map(|it| it.spec().name())).join("+"),
        };
        let mut rounds = Vec::new();
        while !self.started.is_empty() {
            rounds.push(Vec::from_iter(self.started.iter().map(names)).join(" "));
            (0..self.started.len()).for_each(|_| self.complete(0));
        }
        assert!(self.input.is_empty() && self.pipeline.is_empty(), "the pipeline is stuck");
        assert_eq!(self.pipeline.size_bytes(), 0);
        rounds.join(" | ")
    }

    /// Executes one of the started jobs.
    pub(crate) fn complete(&mut self, place: usize) {
        let job = self.started.remove(place);
        let completion = self.execute(&job.work);
        self.pipeline.end_job(job, completion, origin());
        self.advance();
    }

    /// Ends one of the started jobs without executing it.
    pub(crate) fn end(&mut self, place: usize, completion: Completion) {
        self.pipeline.end_job(self.started.remove(place), completion, origin());
        self.advance();
    }

    pub(crate) fn text(&self, key: &'static str) -> Option<&str> {
        self.values.get(&Key::new(key).unwrap()).map(|it| str::from_utf8(&it.bytes).unwrap())
    }

    /// Takes the replies that are ready, and starts all that may start.
    pub(crate) fn advance(&mut self) {
        loop {
            let Self { client, session, pipeline, input, replies, .. } = self;
            pipeline.set_more_input(!input.is_empty());
            while let Some((reply, ..)) = pipeline.pop_reply(|it| session.execute_local(it, client))
            {
                replies.push(reply);
            }
            let may_start = |it: &mut Command| {
                pipeline.has_room() && (pipeline.is_empty() || !session.must_wait(it))
            };
            let Some(command) = input.pop_front_if(may_start) else { break };
            self.push(command);
        }
        if self.pipeline.has_reported_failure()
            && self.input.is_empty()
            && !self.session.is_in_multi()
        {
            self.pipeline.forget_failure();
        }
        self.started.extend(iter::from_fn(|| self.pipeline.next_job()));
    }

    fn push(&mut self, command: Command) {
        let action = match self.session.handle(Ok(command), &mut self.client) {
            Action::Script(ScriptCommand::Eval(eval)) => {
                let body = eval.source().clone();
                self.session.run_script(eval.with_body(body), &self.client)
            }
            action => action,
        };
        match action {
            Action::Reply(reply) => self.pipeline.push_reply(reply, Protocol::Resp2, ()),
            Action::Run(plan) => self.pipeline.push_plan(plan, Protocol::Resp2, (), origin()),
            other => panic!("{other:?}"),
        }
    }

    fn execute(&mut self, work: &Work) -> Completion {
        let mut environment = Environment::new(0, 0);
        environment.scripts = Some(&Commands);
        environment.aborts_at_other_key = true;
        environment.limits = self.limits;
        let paging = Paging {
            reader: Reader::new(Arc::new(BTreeMap::new()), 0),
            threshold: Some(Threshold { bytes: 1024, elements: 1, whole_scan_bytes: 1024 }),
        };
        environment.paging = self.has_pages.then_some(&paging);
        match work {
            _ if self.lacks_majority(work) => {
                Completion::Rejected(Reply::error("CLUSTERDOWN", "no majority"))
            }
            Work::Read(key, read) => read.completion(Ok(self.values.get(key).cloned())),
            Work::Operation(key, operation) => {
                let outcome = operation.apply(self.values.get(key).cloned(), &environment);
                outcome.map_or_else(Completion::Aborted, |outcome| {
                    self.store(key.clone(), outcome.change);
                    Completion::Applied(outcome.replies)
                })
            }
            Work::Transaction(operation) => {
                self.transactions.push(operation.commands().len());
                let outcome = operation.apply(&|key| self.values.get(key).cloned(), &environment);
                outcome.replies.map_or_else(Completion::Aborted, |replies| {
                    outcome.keys.into_iter().for_each(|(key, change)| self.store(key, change));
                    Completion::Applied(replies)
                })
            }
        }
    }

    fn lacks_majority(&self, work: &Work) -> bool {
        self.without_majority.as_ref().is_some_and(|down| match work {
            Work::Read(key, _) | Work::Operation(key, _) => key == down,
            Work::Transaction(operation) => operation.keys().iter().any(|(key, _)| key == down),
        })
    }

    fn store(&mut self, key: Key, change: Change) {
        match change {
            Change::Put(value) => drop(self.values.insert(key, value)),
            Change::Delete => drop(self.values.remove(&key)),
            Change::Keep | Change::DeleteAgain => {}
        }
    }
}
