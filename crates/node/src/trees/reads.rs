//! Finishes the reads that have found a root.
//!
//! Pages never change, so the result is as consistent as the read of the root, however long it takes to fetch them.

use std::time::{Duration, Instant};

use quorate_planted::planted;
use quorate_quorum::GetError;
use quorate_redis::{Environment, Value, Workload};
use quorate_tree::PageAddress;

use super::io::{Io, read_request};
use crate::{
    LargeCollection, RedisReply, Refusal, Rejection, Reply,
    api::roots::RootRead,
    context::{
        Context,
        clock::UnixTime,
        ids::IdMap,
        memory::READ_COPIES,
        pages::{PageAccess, PageFault, PageUsage, PageUser, Validity},
        trees::{Job, Read, ReadResult},
    },
    jobs::EvaluationJob,
    request::{
        TimeoutScale,
        redis::{MAX_INLINE_BYTES, check_time, redis_environment},
        timeout::command_deadline,
    },
};

/// A read starts again at most this often because its pages were replaced while it fetched them.
const MAX_RESTARTS: usize = 4;

/// One evaluation of a read.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReadWork {
    id: u64,
    read: Read,
    pages: PageAccess,
    pub(crate) time: UnixTime,
    max_value_bytes: usize,
}

// No reply to a read has a float that differs from itself.
impl Eq for ReadWork {}

#[derive(Debug, Default)]
pub(super) struct Reads(IdMap<OpenRead>);

#[derive(Debug)]
struct OpenRead {
    read: Read,
    deadline: Instant,
    scale: TimeoutScale,
}

impl ReadWork {
    /// Evaluates the read. One that is not quick needs the interpreter and the clocks of a `worker`.
    pub(crate) fn run(&self, worker: Option<&Environment<'_>>) -> ReadResult {
        let id = self.id;
        let mut usage = PageUsage::default();
        let uses_time = matches!(&self.read.wanted, RootRead::Redis(call) if call.uses_time());
        if let Err(why) = check_time(uses_time, self.time.agreed_ms()) {
            return ReadResult { id, reply: why.into(), usage };
        }
        let environment = &mut redis_environment(worker, self.time, self.max_value_bytes);
        environment.seed = quorate_ring::token(&(self.time.earliest_ms() << 20 ^ id).to_le_bytes());
        let reply = match self.pages.run(environment, &mut usage, |it| self.read.evaluate(it)) {
            (reply, Ok(Validity::Valid | Validity::LacksPages)) => reply,
            (_, Err(fault)) => self.read.failure(fault),
        };
        ReadResult { id, reply, usage }
    }

    pub(crate) fn workload(&self) -> Workload {
        match &self.read.wanted {
            RootRead::Redis(call) => call.workload(),
            _ => Workload::of([]),
        }
    }
}

impl Reads {
    pub(super) fn start(&mut self, read: Read, io: &mut Io, cx: &mut Context<'_>) {
        if let Some(rejection) = read.too_large() {
            return cx.finish_root_read(read.request, rejection.into());
        }
        let allowance = match &read.wanted {
            RootRead::Redis(call) if call.has_script() => {
                command_deadline(cx.requests, cx.requests.timeout, true).script_time(call.age())
            }
            _ => Duration::ZERO,
        };
        let id = cx.fresh_id();
        let deadline = cx.now.instant + cx.requests.timeout + allowance;
        cx.set_timer(deadline, Job::Read(id).timer());
        self.0.insert(id, OpenRead { read, deadline, scale: TimeoutScale::DEFAULT });
        self.loaded(id, io, cx);
    }

    /// Evaluates a read with the pages that it has now.
    pub(super) fn loaded(&mut self, id: u64, io: &mut Io, cx: &mut Context<'_>) {
        let Some(OpenRead { read, deadline, .. }) = self.0.get(&id) else { return };
        let pages = cx.page_access(id).with_deleted(read.deleted.iter().flatten().copied());
        let time = cx.unix_time(read.reply.receipt.r);
        let max_value_bytes = cx.requests.max_value_bytes;
        let work = ReadWork { id, read: read.clone(), pages, time, max_value_bytes };
        if !read.is_quick() {
            return cx.evaluate(EvaluationJob::of_read(work, *deadline));
        }
        let result = work.run(None);
        drop(work); // otherwise the cache would be copied when it changes
        self.evaluated(result, io, cx);
    }

    pub(super) fn evaluated(&mut self, result: ReadResult, io: &mut Io, cx: &mut Context<'_>) {
        let ReadResult { id, reply, usage } = result;
        let Some(open) = self.0.get_mut(&id) else { return };
        if usage.has_missed {
            cx.clear_timer(open.deadline, Job::Read(id).timer());
            open.deadline +=
                open.scale.raise(TimeoutScale::for_bytes(usage.bytes), cx.requests.timeout);
            cx.set_timer(open.deadline, Job::Read(id).timer());
            return cx.load_pages(id, PageUser::Read, usage.needed, None);
        }
        let mut deleted = cx.unconfirmed_losses(id, &usage, open.read.deleted.iter().flatten());
        planted!(ReadTrustsMissingPage, deleted.clear());
        if !deleted.is_empty() {
            return self.restart(id, deleted, 0, io, cx);
        }
        cx.end_page_usage(id, &usage);
        cx.note_lost_page(&usage);
        let request = open.read.request;
        let bytes = reply.value_bytes();
        if cx.memory.sizes.is_large(bytes) && !cx.hold_values(request, READ_COPIES * bytes) {
            return self.restart(id, Vec::new(), READ_COPIES * bytes, io, cx);
        }
        self.end(id, cx);
        cx.finish_root_read(request, reply);
    }

    pub(super) fn timed_out(&mut self, id: u64, cx: &mut Context<'_>) {
        let read = self.end(id, cx);
        cx.finish_root_read(read.request, read.timeout());
    }

    /// Reads the root again, because pages are gone or the reply needs memory.
    fn restart(
        &mut self,
        id: u64,
        deleted: Vec<PageAddress>,
        reply_bytes: usize,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) {
        let mut read = self.end(id, cx);
        read.deleted.push(deleted);
        if read.deleted.len() > MAX_RESTARTS {
            return cx.finish_root_read(read.request, read.timeout());
        }
        cx.note_deleted_pages(read.request, read.deleted);
        io.read_again(read.request, read_request(read.key, cx), reply_bytes);
    }

    fn end(&mut self, id: u64, cx: &mut Context<'_>) -> Read {
        let OpenRead { read, deadline, .. } = self.0.remove(&id).expect("it is open");
        cx.clear_timer(deadline, Job::Read(id).timer());
        cx.release_pages(id);
        read
    }
}

impl Read {
    fn root(&self) -> Value {
        let record = self.reply.receipt.found.as_ref().expect("it has found a root");
        let bytes = record.value.clone().expect("a root is a value");
        Value::new(bytes, self.reply.media_type.clone(), record.expires_ms)
    }

    /// The rejection if its client wants one value, and the collection does not fit in one.
    fn too_large(&self) -> Option<Rejection> {
        let root = self.root();
        let version = self.reply.receipt.found.as_ref()?.version;
        let size = (self.wanted == RootRead::Elements).then(|| root.collection_size())??;
        let collection = LargeCollection::of(root, version)?;
        (!size.has_flat_form()).then(|| Rejection::LargeCollection(Box::new(collection)))
    }

    fn is_quick(&self) -> bool {
        match &self.wanted {
            RootRead::Redis(call) => call.is_quick_on_root(&self.root()),
            _ => self.root().collection_size().is_none_or(|it| it.bytes <= MAX_INLINE_BYTES),
        }
    }

    fn failure(&self, fault: PageFault) -> Reply {
        match &self.wanted {
            RootRead::Redis(call) => RedisReply::unwritten(fault.completion(Some(call.name()))),
            _ if matches!(fault, PageFault::Lost) => Rejection::LostPage(self.key.clone()).into(),
            _ => fault.read_failure(),
        }
    }

    fn timeout(&self) -> Reply {
        let error = GetError::TimedOut { needed: self.reply.receipt.r, answered: 0 };
        self.failure(PageFault::Unavailable(error))
    }

    fn evaluate(&self, environment: &Environment<'_>) -> Reply {
        let mut reply = self.reply.clone();
        if let RootRead::Redis(call) = &self.wanted {
            return RedisReply::unwritten(
                call.completion(Box::new(Reply::Read(reply)), environment),
            );
        }
        let flat = environment.paging.and_then(|it| self.root().flattened(&it.reader));
        let Some((flat, record)) = flat.zip(reply.receipt.found.as_mut()) else {
            return Refusal::Damaged.into();
        };
        let siblings = reply.siblings.iter_mut().flat_map(|it| &mut it.values);
        siblings.filter(|it| it.version == record.version).for_each(|it| it.value = flat.clone());
        record.value = Some(flat);
        Reply::Read(reply)
    }
}
