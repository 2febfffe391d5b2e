//! Executes the operations and scripts of Redis clients.

use std::time::Duration;

use bytes::Bytes;
use quorate_node::{Node, RedisCall, Reply as NodeReply, RequestOptions};
use quorate_redis::{Command, Completion, Environment, Eval, Reply, TokenId, Workload};

use crate::{Handle, Principal, clock::now, driver::random};

/// How long a read or a script without a key waits for a worker thread, unless the default timeout is longer.
const WORKER_TIMEOUT: Duration = Duration::from_secs(1);

impl Handle {
    /// Converts the reply to the [command](RedisCall::command) of a Redis client's operation, on a worker thread if that may take
    /// long. A script that was rejected for lack of space still succeeds if it writes nothing.
    pub async fn complete_redis(
        &self,
        mut call: RedisCall,
        mut reply: Box<NodeReply>,
    ) -> Completion {
        if let Some(retry) = call.retry_as_read(&reply) {
            let read = Box::new(retry.command(RequestOptions::default(), 0));
            let mut pending = self.execute(&Principal::client(), read);
            if let Ok(found) = pending.boxed().await {
                call = retry;
                reply = found;
            }
        }
        let reply = match self.complete_if_quick(&call, reply) {
            Ok(completion) => return completion,
            Err(reply) => reply,
        };
        let now_ms = if call.needs_time(&reply) { self.unix_ms() } else { 0 };
        let workload = call.workload();
        let age = call.age();
        // Boxed, so that the futures of other operations stay small.
        let completion =
            Box::pin(self.on_worker(workload, age, now_ms, move |it| call.completion(reply, it)));
        completion.await.unwrap_or_else(Completion::Rejected)
    }

    /// Like [`complete_redis`](Self::complete_redis), but returns the reply unchanged if that would have to wait.
    #[doc(hidden)]
    pub fn try_complete_redis(
        &self,
        call: &RedisCall,
        reply: Box<NodeReply>,
    ) -> Result<Completion, Box<NodeReply>> {
        match call.retry_as_read(&reply) {
            Some(_) => Err(reply),
            None => self.complete_if_quick(call, reply),
        }
    }

    fn complete_if_quick(
        &self,
        call: &RedisCall,
        reply: Box<NodeReply>,
    ) -> Result<Completion, Box<NodeReply>> {
        if !call.is_quick(&reply) {
            return Err(reply);
        }
        let now_ms = if call.needs_time(&reply) { self.unix_ms() } else { 0 };
        // The commands of other operations have run already.
        let seed = if matches!(*reply, NodeReply::Read(_)) { random() } else { 0 };
        Ok(call.completion(reply, &Environment::new(now_ms, seed)))
    }

    /// Runs an `EVAL` that has no key.
    pub async fn run_script(&self, command: Command) -> Reply {
        let workload = Workload::of([&command]);
        let run = move |it: &Environment<'_>| Eval::run_without_key(&command, it);
        self.on_worker(workload, Duration::ZERO, self.unix_ms(), run)
            .await
            .unwrap_or_else(|error| error)
    }

    /// Checks that a script compiles.
    ///
    /// # Errors
    /// The reply for the client.
    pub async fn check_script(&self, body: Bytes) -> Result<(), Reply> {
        self.check_script_for(None, body).await
    }

    /// Like [`check_script`](Self::check_script), within a token's share of the workers.
    #[doc(hidden)]
    pub async fn check_script_for(&self, token: Option<TokenId>, body: Bytes) -> Result<(), Reply> {
        // Not the script's own workload: a quick compilation says nothing about its runs.
        let workload = Workload::of_script(token, b"");
        let check = move |it: &Environment<'_>| it.scripts.ok_or(Eval::UNSUPPORTED)?.check(&body);
        self.on_worker(workload, Duration::ZERO, 0, check).await?
    }

    /// The reply to `TIME`, in microseconds since the Unix epoch.
    #[doc(hidden)]
    #[must_use]
    pub fn redis_time_us(&self) -> u64 {
        self.0.script_clock()()
    }

    fn unix_ms(&self) -> u64 {
        self.inspect(|node| node.unix_ms(now()))
    }

    async fn on_worker<T: Send + 'static>(
        &self,
        workload: Workload,
        command_age: Duration,
        now_ms: u64,
        work: impl FnOnce(&Environment<'_>) -> T + Send + 'static,
    ) -> Result<T, Reply> {
        let work = move |mut environment: Environment<'_>| {
            environment.now_ms = now_ms;
            environment.seed = random();
            environment.has_pubsub = true;
            work(&environment)
        };
        let rules = self.inspect(Node::rules);
        let options = RequestOptions::default().with_command_age(command_age);
        let timeout = rules.settings().timeout.max(WORKER_TIMEOUT)
            + rules.script_allowance(&options, workload.script.is_some());
        let done = self.0.on_worker(workload, now().instant + timeout, work).await;
        done.ok_or_else(|| {
            Reply::error(
                "TRYAGAIN",
                "too many scripts or commands on large values are running on this node",
            )
        })
    }
}
