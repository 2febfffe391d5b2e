//! The lease that keeps imports, undos and the pruning of backups apart (`docs/design/archives.md`).
//!
//! An import or an undo that cannot store the lease stops. `import --follow` takes none, because it runs for days.

use std::{
    error::Error,
    path::Path,
    sync::{Arc, mpsc},
    time::Duration,
};

use quorate_client::{Client, ClientError, Consistency, Lock, LockError, LockOptions};
use quorate_record::{Key, Version};
use tokio::runtime::{Builder, Runtime};

use crate::{
    ledger::{LAST_CHANGE_NAME, LAST_SOURCE_NAME, LEASE_NAME, Namespace},
    patience::{patiently, strict_get, write_options},
    retry::Retry,
};

/// The next command waits this long after a holder was killed.
const TTL: Duration = Duration::from_secs(10);
/// The time for taking or releasing the lease once.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// One command's access to the lease, which is released when this is dropped. The default takes none, as for a dry run.
#[derive(Default)]
pub struct Lease {
    client: Option<Arc<Client>>,
    pub(crate) namespace: Namespace,
    /// Renews the lease while the command blocks on a file or a pipe.
    runtime: Option<Runtime>,
    lock: Option<Lock>,
    /// Whether backups have been told of a change since `lock` was taken.
    is_announced: bool,
    /// The line that lists this command as unfinished.
    task: Option<String>,
    /// The full paths of its input, because the task has only their last parts.
    source: Option<String>,
    /// Whether an earlier run had left that line. `None` until this run has written it.
    was_listed: Option<bool>,
}

/// The imports and undos that have begun to write and have not finished. The cluster may lack data that only old backups have.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "no old backup is deleted, because this has not finished: {}. Run it again, or accept the cluster's data with `quorate delete --escaped '{}'`",
    .0.join("; "),
    Namespace::default().key(LAST_CHANGE_NAME).as_bytes().escape_ascii()
)]
pub struct UnfinishedTasks(Vec<String>);

/// The lease, or the list of unfinished commands, cannot be written.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot take the cluster's lock for imports and undos, which is in the keys `quorate-import/...`"
)]
pub struct LeaseError(#[source] Cause);

type Cause = Box<dyn Error + Send + Sync>;

/// An import or an undo overlaps with a backup.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "an import or an undo has been changing the cluster, so no backup was written or deleted; try again when it has finished"
)]
pub struct BulkChangeError;

/// A period without imports and undos. It only reads the lease, so a backup never delays a recovery.
pub struct QuietPeriod {
    last_change: Option<Version>,
}

/// The name under which the cluster lists an unfinished import or undo. A source of `None` is a Redis server.
///
/// The name omits directories and times, so that it matches when the command is retried. It omits URLs, which can contain passwords.
pub fn task_name<'a>(
    command: &str,
    sources: impl IntoIterator<Item = Option<&'a Path>>,
    database: Option<u8>,
    prefix: &[u8],
) -> String {
    let mut words = vec![command.to_owned()];
    words.extend(database.map(|it| format!("--db {it}")));
    words.extend(
        (!prefix.is_empty()).then(|| format!("--prefix {}", String::from_utf8_lossy(prefix))),
    );
    words.extend(sources.into_iter().map(|source| match source {
        Some(path) => path.file_name().unwrap_or(path.as_os_str()).display().to_string(),
        None => "from Redis".to_owned(),
    }));
    words.join(" ")
}

impl Lease {
    /// `client` must not have been used, because its connections run on another thread.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self {
            client: Some(Arc::new(client)),
            namespace: Namespace::default(),
            runtime: None,
            lock: None,
            is_announced: false,
            task: None,
            source: None,
            was_listed: None,
        }
    }

    /// Takes the lease of `namespace`. That of a team excludes only the team's other imports.
    #[must_use]
    pub fn within(mut self, namespace: Namespace) -> Self {
        self.namespace = namespace;
        self
    }

    /// Suspends the pruning of backups from the first [`hold`](Self::hold) until a run of the same `task` has finished.
    #[must_use]
    pub fn with_task(mut self, task: &str) -> Self {
        self.task = Some(task.replace(char::is_control, "?"));
        self
    }

    /// Keeps a run with another `source` from counting as [resuming](Self::is_resuming) this one.
    #[must_use]
    pub fn with_source(mut self, source: Option<String>) -> Self {
        self.source = source;
        self
    }

    /// Waits for the lease in order to read. A running backup stays valid.
    pub async fn reserve(&mut self) -> Result<(), LeaseError> {
        if self.lock.as_ref().is_some_and(Lock::is_held) {
            return Ok(());
        }
        let mut retry = Retry::start(TTL, POLL_INTERVAL);
        let mut has_warned = false;
        loop {
            match self.take().await {
                Ok(true) => return Ok(()),
                Ok(false) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(
                            "waiting until another import or undo in this cluster has finished"
                        );
                    }
                    retry = Retry::start(TTL, POLL_INTERVAL);
                }
                Err(cause) if retry.is_over() => return Err(LeaseError(cause)),
                // A brief outage must not end a long import.
                Err(_) => {}
            }
            retry.pause().await;
        }
    }

    /// Waits until this command may change keys. Call it before each batch, because a lease that was lost is taken again.
    pub async fn hold(&mut self) -> Result<(), LeaseError> {
        self.reserve().await?;
        if self.client.is_some() && !self.is_announced {
            let was_listed = self.record(true).await.map_err(LeaseError)?;
            self.was_listed = self.was_listed.or(Some(was_listed));
            self.is_announced = true;
        }
        Ok(())
    }

    /// Whether an earlier run of this task has not finished. Call this before [`hold`](Self::hold).
    pub async fn is_resuming(&self, client: &Client) -> Result<bool, LeaseError> {
        let tasks = patiently(|| read_tasks(client, &self.namespace))
            .await
            .map_err(|error| LeaseError(error.into()))?;
        if !self.task.as_ref().is_some_and(|task| tasks.contains(task)) {
            return Ok(false);
        }
        let key = self.namespace.key(LAST_SOURCE_NAME);
        let options = strict_get();
        let last = patiently(|| client.get(key.as_bytes(), &options)).await;
        let last = last.map_err(|error| LeaseError(error.into()))?;
        Ok(last.zip(self.source.as_ref()).is_none_or(|(last, source)| last.value == source))
    }

    /// Whether this run has begun to write, and an earlier one had not finished.
    #[must_use]
    pub fn has_resumed(&self) -> bool {
        self.was_listed == Some(true)
    }

    /// Records that the task is complete.
    pub async fn finish(&mut self) {
        if self.was_listed.take().is_some() {
            let recorded = match self.reserve().await {
                Ok(()) => self.record(false).await,
                Err(LeaseError(cause)) => Err(cause),
            };
            if let Err(error) = recorded {
                tracing::warn!(
                    "cannot record the end of this command, so `backup --keep` deletes nothing: {error}"
                );
            }
        }
    }

    /// Records that this run has failed without changing a key. An earlier run stays unfinished.
    pub async fn withdraw(&mut self) {
        if self.was_listed == Some(false) {
            self.finish().await;
        }
    }

    /// Lets other commands run until the lease is taken again.
    pub fn release(&mut self) {
        if let Some((lock, runtime)) = self.lock.take().zip(self.runtime.as_ref()) {
            let (sender, released) = mpsc::channel();
            runtime.spawn(async move { sender.send(lock.release().await.is_ok()) });
            let _ = released.recv_timeout(ATTEMPT_TIMEOUT); // otherwise it expires
        }
    }

    /// Adds the task to the unfinished ones, or removes it. Returns whether it was among them.
    async fn record(&self, is_unfinished: bool) -> Result<bool, Cause> {
        let (client, runtime) =
            self.client.clone().zip(self.runtime.as_ref()).ok_or("the lease was lost")?;
        let task = self.task.clone();
        let source = self.source.clone();
        let namespace = self.namespace.clone();
        let update = async move {
            let mut tasks = patiently(|| read_tasks(&client, &namespace)).await?;
            let was_listed = tasks.extract_if(.., |it| Some(&*it) == task.as_ref()).count() > 0;
            tasks.extend(task.filter(|_| is_unfinished));
            let options = write_options(Consistency::Atomic);
            if let Some(source) = source.filter(|_| is_unfinished) {
                let key = namespace.key(LAST_SOURCE_NAME);
                patiently(|| client.put(key.as_bytes(), source.clone(), &options)).await?;
            }
            let key = namespace.key(LAST_CHANGE_NAME);
            patiently(|| client.put(key.as_bytes(), tasks.join("\n"), &options))
                .await
                .map(|_| was_listed)
        };
        Ok(runtime.spawn(update).await??)
    }

    /// Whether any command has the lease.
    pub async fn is_taken(client: &Client) -> bool {
        version_of(client, &Namespace::default().key(LEASE_NAME)).await.is_some()
    }

    /// Takes the lease for deleting or reading backups. Returns `false` if another command has it.
    pub async fn try_hold(&mut self) -> bool {
        // The token of a backup is often read-only.
        self.take().await.unwrap_or(true)
    }

    /// Returns `false` if another command has the lease.
    async fn take(&mut self) -> Result<bool, Cause> {
        let Some(client) = self.client.clone() else { return Ok(true) };
        let runtime = match &mut self.runtime {
            Some(runtime) => runtime,
            none => {
                none.insert(Builder::new_multi_thread().worker_threads(1).enable_all().build()?)
            }
        };
        self.lock = runtime.spawn(acquire(client, self.namespace.key(LEASE_NAME))).await??;
        self.is_announced = false;
        Ok(self.lock.is_some())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.release();
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl UnfinishedTasks {
    /// `None` also if they cannot be read, because a backup needs no client token.
    pub async fn find(client: &Client) -> Option<Self> {
        read_tasks(client, &Namespace::default()).await.ok().filter(|it| !it.is_empty()).map(Self)
    }
}

impl QuietPeriod {
    /// Fails if the lease stays taken for longer than that of a killed command.
    pub async fn begin(client: &Client) -> Result<Self, BulkChangeError> {
        let retry = Retry::start(TTL + ATTEMPT_TIMEOUT, POLL_INTERVAL);
        loop {
            // A holder writes the two keys in the opposite order, so one of them shows it.
            let last_change = last_change(client).await;
            if last_change.is_none() || !Lease::is_taken(client).await {
                return Ok(Self { last_change });
            }
            if !retry.wait().await {
                return Err(BulkChangeError);
            }
        }
    }

    /// Fails if an import or an undo has begun since.
    pub async fn check(&self, client: &Client) -> Result<(), BulkChangeError> {
        let has_changed = last_change(client).await > self.last_change;
        if has_changed { Err(BulkChangeError) } else { Ok(()) }
    }
}

/// Returns `None` if another command has the lease.
async fn acquire(client: Arc<Client>, key: Key) -> Result<Option<Lock>, LockError> {
    let options = LockOptions::default().with_ttl(TTL).with_timeout(ATTEMPT_TIMEOUT);
    match client.lock(key.as_bytes(), &options).await {
        Ok(lock) => Ok(Some(lock)),
        Err(LockError::TimedOut) => Ok(None),
        Err(error) => version_of(&client, &key).await.map(|_| None).ok_or(error),
    }
}

async fn last_change(client: &Client) -> Option<Version> {
    version_of(client, &Namespace::default().key(LAST_CHANGE_NAME)).await
}

async fn read_tasks(client: &Client, namespace: &Namespace) -> Result<Vec<String>, ClientError> {
    let key = namespace.key(LAST_CHANGE_NAME);
    let value =
        client.get(key.as_bytes(), &strict_get()).await?.map(|it| it.value).unwrap_or_default();
    Ok(String::from_utf8_lossy(&value).lines().map(str::to_owned).collect())
}

/// `None` also if the key cannot be read, because a backup needs neither a client token nor this key's majority.
async fn version_of(client: &Client, key: &Key) -> Option<Version> {
    Some(client.get(key.as_bytes(), &strict_get()).await.ok()??.version)
}
