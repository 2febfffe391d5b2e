//! Reads the keys of a batch as one snapshot, with a read-only transaction.
//!
//! A transaction fails in cases in which separate reads succeed: siblings, large values, a stuck lock, a missing majority, or one
//! forbidden key. The batch then consists of separate reads.

use std::{pin::pin, time::Duration};

use hyper::{Method, StatusCode};
use quorate_node::{
    Command, Consistency, ItemAction, Node, Rejection, Replicas, Reply, RequestOptions,
    RequestRules, TransactionCommand, TransactionItem,
};
use quorate_quorum::Quorum;
use quorate_record::Key;
use tokio::time::timeout_at;

use super::{Batch, Finished, ItemResult, RecordForm};
use crate::{failure, params::KeyParams, problem::Problem, sender::Observed};

/// The separate reads start after this fraction of the timeout at the latest, because they may need most of it.
const HEDGE_DIVISOR: u32 = 8;
/// The transaction gets this fraction of the timeout.
const TIMEOUT_DIVISOR: u32 = 2;

/// Why a batch has no snapshot.
enum NoSnapshot {
    /// Separate reads would wait for the same memory, and most would be wasted because others fail.
    NoMemory,
    Failed,
}

/// Whether a batch should be a snapshot.
pub(super) fn applies(items: &[Command], params: &KeyParams, rules: &RequestRules) -> bool {
    // A transaction reads majorities, which is not enough for a client that has asked for more replicas.
    let is_majority = |quorum: Quorum| quorum.r() == Quorum::majority(quorum.n());
    !params.siblings
        && !params.is_stored
        && items.iter().all(|item| matches!(item, Command::Read(_)))
        && rules.is_read_atomic(&params.options)
        && rules.quorum(&params.options, false).is_ok_and(is_majority)
}

const fn key_of(command: &Command) -> Option<&Key> {
    if let Command::Read(read) = command { Some(&read.key) } else { None }
}

impl Batch<'_> {
    /// Executes `reads`, as a snapshot if possible.
    pub(super) async fn read_snapshot(&self, reads: Vec<Command>) -> Finished<'_> {
        if reads.len() < 2 {
            // One atomic read is a snapshot by itself.
            let finished = self.run(reads).await;
            let is_atomic =
                |it: &_| matches!(it, ItemResult::Done { record, .. } if !record.sloppy);
            return Finished { is_snapshot: finished.results.iter().all(is_atomic), ..finished };
        }
        let observed: Vec<_> = reads.iter().map(|it| Observed::start(it, self.principal)).collect();
        let values = match self.transaction_or_reads(&reads).await {
            Ok(values) => values,
            Err(separate) => return separate,
        };
        let mut memory = self.value_memory();
        let mut results = Vec::with_capacity(reads.len());
        let mut absent = Vec::new();
        for ((value, read), observed) in values.into_iter().zip(reads).zip(observed) {
            let quorate_node::ItemResult::Found { version, value, expires_ms, media_type } = value
            else {
                absent.push((results.len(), read));
                results.push(ItemResult::new(
                    Ok((StatusCode::NOT_FOUND, RecordForm::absent())),
                    self.service,
                ));
                continue;
            };
            observed.inspect(|it| it.end_with_bytes(value.len(), self.service));
            let record = memory.reserve(&[&value]).map(|()| RecordForm {
                value: Some(self.encoding.encode(&value)),
                expires_ms,
                content_type: media_type.map(|it| it.as_str().to_owned()),
                ..RecordForm::found(version)
            });
            let status = record.as_ref().map_or_else(Problem::status, |_| StatusCode::OK);
            self.service.node().answered(&Method::GET, status, self.came.elapsed());
            results.push(ItemResult::new(record.map(|it| (status, it)), self.service));
        }
        self.add_tombstone_versions(&mut results, absent).await;
        Finished { results, memory, is_snapshot: true }
    }

    /// Returns the results of the transaction, or else those of separate reads.
    #[expect(
        clippy::result_large_err,
        reason = "both variants are results, which the only caller unpacks"
    )]
    async fn transaction_or_reads(
        &self,
        reads: &[Command],
    ) -> Result<Vec<quorate_node::ItemResult>, Finished<'_>> {
        // Large values may take the whole timeout, and separate reads would not be faster.
        let is_large =
            self.node_has(|node| reads.iter().filter_map(key_of).any(|key| node.is_large(key)));
        let short_timeout = self.timeout / TIMEOUT_DIVISOR;
        let timeout = if is_large {
            reads[0].options().and_then(|it| it.timeout)
        } else {
            Some(short_timeout)
        };
        let mut transaction = pin!(self.transaction(reads, timeout));
        let mut separate = pin!(async { self.run(reads.to_vec()).await });
        let hedge_at = self.came + self.timeout / HEDGE_DIVISOR;
        let result = match timeout_at(hedge_at, &mut transaction).await {
            Ok(result) => result,
            Err(_) if is_large && !self.node_has(Node::has_room_for_replies) => transaction.await,
            Err(_) => tokio::select! {
                result = &mut transaction => result,
                finished = &mut separate => {
                    // The separate reads may have failed because the transaction holds the memory.
                    if finished.results.iter().any(|it| matches!(it, ItemResult::Failed(_))) {
                        return transaction.await.map_err(|_| finished);
                    }
                    let result = timeout_at(self.came + short_timeout, transaction).await;
                    return result.ok().and_then(Result::ok).ok_or(finished);
                }
            },
        };
        match result {
            Ok(values) => Ok(values),
            Err(NoSnapshot::NoMemory) if is_large => Err(self.rejected_for_memory(reads.len())),
            Err(_) => Err(separate.await),
        }
    }

    /// Checks a property of the node. It is `false` for the fake node of the tests.
    fn node_has(&self, property: impl FnOnce(&Node) -> bool) -> bool {
        self.service.node().handle().is_some_and(|it| it.inspect(property))
    }

    fn rejected_for_memory(&self, count: usize) -> Finished<'_> {
        let rejected =
            |_| ItemResult::new(Err(failure::rejection(&Rejection::NoMemory)), self.service);
        let memory = self.value_memory();
        Finished { results: (0..count).map(rejected).collect(), memory, is_snapshot: false }
    }

    async fn transaction(
        &self,
        reads: &[Command],
        timeout: Option<Duration>,
    ) -> Result<Vec<quorate_node::ItemResult>, NoSnapshot> {
        let item = |key: &Key| TransactionItem::new(key.clone(), ItemAction::Get);
        let mut command =
            TransactionCommand::new(reads.iter().filter_map(key_of).map(item).collect());
        command.options.trace = reads[0].options().and_then(|it| it.trace);
        command.options.timeout = timeout;
        command.options.elapsed = self.came.elapsed();
        let command = Command::Transaction(command).into();
        match self.service.node().execute(self.principal, command).await {
            Ok(Reply::Committed(values)) => Ok(values),
            Ok(Reply::Rejected(Rejection::NoMemory)) => Err(NoSnapshot::NoMemory),
            _ => Err(NoSnapshot::Failed),
        }
    }

    /// Reads the `absent` keys again, because a transaction does not return the versions of tombstones, and imports need them. A key
    /// that has been written since the snapshot gets no version.
    async fn add_tombstone_versions(
        &self,
        results: &mut [ItemResult],
        absent: Vec<(usize, Command)>,
    ) {
        let (positions, mut reads): (Vec<_>, Vec<_>) = absent.into_iter().unzip();
        reads.iter_mut().filter_map(Command::options_mut).for_each(make_plain);
        for (position, read) in positions.into_iter().zip(self.run(reads).await.results) {
            if let ItemResult::Done { status: 404, record: tombstone } = read
                && let ItemResult::Done { record, .. } = &mut results[position]
            {
                record.version = tombstone.version;
            }
        }
    }
}

/// Changes the `options` of an atomic read to those of a plain read of a majority.
fn make_plain(options: &mut RequestOptions) {
    options.consistency = Some(Consistency::Plain);
    options.r = Some(Replicas::Majority);
    options.sloppy = Some(false);
}
