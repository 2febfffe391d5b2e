//! Executes the operations and scripts of Redis clients.

use std::time::Duration;

use bytes::Bytes;
use quorate_node::{RedisCall, RequestOptions};
use quorate_redis::{Command, Completion, Environment, Eval, Reply, ScriptEngine};

use crate::{Handle, Principal, Stopped, clock::now, driver::random};

/// How long a read or a script without a key waits for a worker thread.
const WORKER_TIMEOUT: Duration = Duration::from_secs(1);

impl Handle {
    /// Executes the operation of a Redis client. The caller must have checked the client's rights, which apply to the key as
    /// the client names it, and not as it is stored.
    pub async fn execute_redis(&self, call: RedisCall, options: RequestOptions) -> Completion {
        let Ok(reply) = self.execute(&Principal::client(), call.command(options)).await else {
            return Completion::Unknown(Stopped.to_string());
        };
        let now_ms = if call.needs_time(&reply) { self.unix_ms() } else { 0 };
        if call.is_quick(&reply) {
            return call.completion(reply, &Environment::new(now_ms, 0));
        }
        let completion = self.on_worker(now_ms, move |it| call.completion(reply, it)).await;
        completion.unwrap_or_else(Completion::Rejected)
    }

    /// Runs an `EVAL` that has no key.
    pub async fn run_script(&self, command: Command) -> Reply {
        let run = move |it: &Environment<'_>| Eval::run_without_key(&command, it);
        self.on_worker(self.unix_ms(), run).await.unwrap_or_else(|error| error)
    }

    /// Checks that a script compiles.
    ///
    /// # Errors
    /// The reply for the client.
    pub async fn check_script(&self, body: Bytes) -> Result<(), Reply> {
        self.on_worker(0, move |it| it.scripts.ok_or(Eval::UNSUPPORTED)?.check(&body)).await?
    }

    fn unix_ms(&self) -> u64 {
        self.inspect(|node| node.unix_ms(now()))
    }

    async fn on_worker<T: Send + 'static>(
        &self,
        now_ms: u64,
        work: impl FnOnce(&Environment<'_>) -> T + Send + 'static,
    ) -> Result<T, Reply> {
        let work = move |scripts: Option<&dyn ScriptEngine>, elapsed: &dyn Fn() -> Duration| {
            let mut environment = Environment::new(now_ms, random());
            (environment.scripts, environment.elapsed) = (scripts, elapsed);
            work(&environment)
        };
        let done = self.0.workers.run(now().instant + WORKER_TIMEOUT, work).await;
        done.ok_or_else(|| Reply::error("TRYAGAIN", "too many scripts are running on this node"))
    }
}
