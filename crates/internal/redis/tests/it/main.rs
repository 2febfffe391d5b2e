//! Tests that use only the public API.

#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

mod codec;
mod collections;
#[cfg(unix)]
mod differential;
mod frame;
mod operations;
mod pages;
mod pipelines;
mod plain_reads;
mod plans;
mod scripts;
mod sessions;
mod shared_work;
mod store;
mod transactions;
mod waiting;

use quorate_redis::{Batch, Cause, Completion, Pipeline};

/// The cause that a node would report with this completion.
fn cause_of(completion: &Completion) -> Cause {
    match completion {
        Completion::Aborted(_) => Cause::NoTransaction,
        Completion::Rejected(error) if error.has_code("OOM") => Cause::NoSpace,
        Completion::Rejected(error) if error.has_code("CLUSTERDOWN") => Cause::NoMajority,
        _ => Cause::Other,
    }
}

fn complete<T>(pipeline: &mut Pipeline<T>, batch: Batch, completion: Completion) {
    let cause = cause_of(&completion);
    pipeline.complete(batch, completion, cause);
}
