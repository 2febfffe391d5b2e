//! Transactions as functions. Reads are remembered and writes are buffered, and one transaction then checks the former and applies
//! the latter.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use quorate_record::Version;
use tokio::time::{Instant, sleep};

use super::{TransactionError, TransactionItem};
use crate::{
    Client, Content,
    client::{BACKOFF, instant_after},
};

/// Where a [`Transaction`] sends its requests.
#[doc(hidden)]
pub trait TransactionSource {
    type Error;

    /// Reads a key atomically.
    fn read(
        &self,
        key: &[u8],
    ) -> impl Future<Output = Result<Option<(Bytes, Version)>, Self::Error>> + Send;

    fn commit(
        &self,
        items: Vec<TransactionItem>,
    ) -> impl Future<Output = Result<(), TransactionError<Self::Error>>> + Send;
}

/// The keys as one run of a function sees them. See [`Client::transact`].
///
/// Reads may run concurrently. A run can use up to 10,240 keys.
///
/// # Panics
/// Every method panics after the function has returned, because its read or write could no longer be part of the transaction.
pub struct Transaction<'a, S = Client> {
    source: &'a S,
    run: Arc<Mutex<Run>>,
}

#[derive(Default)]
struct Run {
    reads: BTreeMap<Vec<u8>, Option<(Bytes, Version)>>,
    /// `None` deletes the key.
    writes: BTreeMap<Vec<u8>, Option<Content>>,
    has_ended: bool,
}

impl<S: TransactionSource> Transaction<'_, S> {
    /// Returns the value that this run has written to a key, or else the one that it first read. `None` means that the key is absent.
    ///
    /// # Errors
    /// [`TransactionError::Failed`] if the read fails.
    pub async fn get(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<Bytes>, TransactionError<S::Error>> {
        let key = key.as_ref();
        if !lock(&self.run).knows(key) {
            let found = self.source.read(key).await?;
            lock(&self.run).reads.entry(key.to_vec()).or_insert(found);
        }
        Ok(lock(&self.run).value(key))
    }

    /// Writes a value when the transaction commits.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Content>) {
        lock(&self.run).writes.insert(key.as_ref().to_vec(), Some(value.into()));
    }

    /// Deletes a key when the transaction commits.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        lock(&self.run).writes.insert(key.as_ref().to_vec(), None);
    }
}

/// Runs `function` until its reads are confirmed. See [`Client::transact`].
#[doc(hidden)]
pub async fn transact<'a, S, T, E, F>(
    source: &'a S,
    timeout: Duration,
    mut function: impl FnMut(Transaction<'a, S>) -> F,
) -> Result<T, E>
where
    S: TransactionSource,
    F: Future<Output = Result<T, E>>,
    E: From<TransactionError<S::Error>>,
{
    let deadline = instant_after(timeout);
    let mut backoff = BACKOFF;
    loop {
        let shared = Arc::<Mutex<Run>>::default();
        let result = function(Transaction { source, run: Arc::clone(&shared) }).await;
        let mut run = mem::replace(&mut *lock(&shared), Run { has_ended: true, ..Run::default() });
        if result.is_err() {
            run.writes.clear();
        }
        // One atomic read is consistent by itself.
        if run.writes.is_empty() && run.reads.len() <= 1 {
            return result;
        }
        match source.commit(run.into_items()).await {
            Ok(()) => return result,
            Err(TransactionError::ConditionFailed { .. }) => drop(result),
            Err(error) => return Err(error.into()),
        }
        let pause = backoff.next_jittered();
        if Instant::now() + pause >= deadline {
            return Err(TransactionError::Contended.into());
        }
        sleep(pause).await;
    }
}

impl Run {
    fn knows(&self, key: &[u8]) -> bool {
        self.writes.contains_key(key) || self.reads.contains_key(key)
    }

    fn value(&self, key: &[u8]) -> Option<Bytes> {
        match self.writes.get(key) {
            Some(written) => written.as_ref().map(|content| content.value.clone()),
            None => self.reads.get(key)?.as_ref().map(|(value, _)| value.clone()),
        }
    }

    /// One item for each key, with a condition if the key was read.
    fn into_items(self) -> Vec<TransactionItem> {
        let Self { reads, mut writes, .. } = self;
        let write = |key: &[u8], content: Option<Content>| match content {
            Some(content) => TransactionItem::put(key, content),
            None => TransactionItem::delete(key),
        };
        let mut items = Vec::new();
        for (key, found) in reads {
            let item = match writes.remove(&key) {
                Some(content) => write(&key, content),
                None => TransactionItem::check(&key),
            };
            items.push(match found {
                Some((_, version)) => item.if_match(&version),
                None => item.if_absent(),
            });
        }
        items.extend(writes.into_iter().map(|(key, content)| write(&key, content)));
        items
    }
}

fn lock(run: &Mutex<Run>) -> MutexGuard<'_, Run> {
    let run = run.lock().unwrap_or_else(PoisonError::into_inner);
    assert!(!run.has_ended, "a `Transaction` was used after its function had returned");
    run
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    type Error = TransactionError<&'static str>;

    const TIMEOUT: Duration = Duration::from_secs(10);
    const CHANGED: Error = Error::ConditionFailed { index: 0, current: None };

    /// Has a value in every key but `absent`. Commits fail with the prepared errors, and then succeed.
    #[derive(Default)]
    struct Source {
        errors: Mutex<VecDeque<Error>>,
        commits: Mutex<Vec<Vec<TransactionItem>>>,
    }

    fn version() -> Version {
        "0000000000000001-n1.1".parse().unwrap()
    }

    fn failing(errors: impl IntoIterator<Item = Error>) -> Source {
        Source { errors: Mutex::new(errors.into_iter().collect()), ..Source::default() }
    }

    impl TransactionSource for Source {
        type Error = &'static str;

        async fn read(&self, key: &[u8]) -> Result<Option<(Bytes, Version)>, Self::Error> {
            Ok((key != b"absent").then(|| ("stored".into(), version())))
        }

        async fn commit(&self, items: Vec<TransactionItem>) -> Result<(), Error> {
            self.commits.lock().unwrap().push(items);
            self.errors.lock().unwrap().pop_front().map_or(Ok(()), Err)
        }
    }

    /// Reads two keys, writes one, and returns `result`.
    async fn run(source: &Source, result: Result<(), Error>) -> Result<(), Error> {
        let result = &result;
        transact(source, TIMEOUT, |keys| async move {
            keys.get("absent").await?;
            keys.get("b").await?;
            keys.put("b", "new");
            result.clone()
        })
        .await
    }

    #[tokio::test(start_paused = true)]
    async fn a_run_sees_its_own_writes_and_commits_one_item_for_each_key() {
        let source = Source::default();
        let result = transact(&source, TIMEOUT, |keys| async move {
            keys.put("blind", "own");
            let before = [keys.get("absent").await?, keys.get("b").await?];
            keys.delete("b");
            Ok::<_, Error>((before, [keys.get("b").await?, keys.get("blind").await?]))
        });
        assert_eq!(result.await, Ok(([None, Some("stored".into())], [None, Some("own".into())])));
        let items = [
            TransactionItem::check(b"absent").if_absent(),
            TransactionItem::delete(b"b").if_match(&version()),
            TransactionItem::put(b"blind", "own"),
        ];
        assert_eq!(*source.commits.lock().unwrap(), [items]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_is_returned_only_after_its_reads_are_confirmed_and_writes_nothing() {
        let source = failing([CHANGED]);
        assert_eq!(run(&source, Err("own".into())).await, Err("own".into()));
        let checks = [
            TransactionItem::check(b"absent").if_absent(),
            TransactionItem::check(b"b").if_match(&version()),
        ];
        assert_eq!(*source.commits.lock().unwrap(), [checks.clone(), checks]);
    }

    #[tokio::test]
    #[should_panic(expected = "after its function had returned")]
    async fn a_write_after_the_function_has_returned_panics() {
        let source = Source::default();
        let keys = transact(&source, TIMEOUT, |keys| async move { Ok::<_, Error>(keys) });
        keys.await.unwrap().put("late", "lost");
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_failed_condition_is_retried_and_only_until_the_timeout() {
        let source = failing([CHANGED, "indeterminate".into()]);
        assert_eq!(run(&source, Ok(())).await, Err("indeterminate".into()));
        assert_eq!(source.commits.lock().unwrap().len(), 2);
        assert_eq!(run(&failing([CHANGED; 100]), Ok(())).await, Err(Error::Contended));
    }
}
