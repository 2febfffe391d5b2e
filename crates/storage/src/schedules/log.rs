//! The log alone: two clients write small and bulk frames during reads, syncs, releases and at most one disk error.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

use super::{
    random::{at_random_times, below, log_options, one_in, one_of, power_failure},
    runner::check,
};
use crate::{
    Frame, Log, LogError, LogOptions, Progress, ReadError, SyncPolicy, WrittenFrame,
    fault::{Fault, FaultFs, FaultKind},
    sync::thread,
};

const DIR: &str = "/log";

pub(super) fn scenario() {
    let scene = Scene::open();
    let mut crashes = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| at_random_times(10, || scene.write()));
        scope.spawn(|| (0..16).for_each(|_| scene.write()));
        scope.spawn(|| at_random_times(6, || scene.read()));
        scope.spawn(|| at_random_times(3, || scene.release()));
        scope.spawn(|| at_random_times(2, || scene.sync()));
        scope.spawn(|| at_random_times(2, || crashes.push(Image::take(&scene.fs, &scene.model))));
    });
    let Scene { fs, options, log, model, has_fault } = scene;
    drop(log);
    if !has_fault {
        model.lock().unwrap().durable_seq = u64::MAX; // closing syncs the log
    }
    crashes.push(Image::take(&fs, &model));
    crashes.into_iter().for_each(|image| image.check(&options, &model));
}

struct Scene {
    fs: FaultFs,
    options: LogOptions,
    log: Log,
    model: Arc<Mutex<Model>>,
    has_fault: bool,
}

/// The log as its callers know it. Frames are listed by sequence number.
#[derive(Default)]
struct Model {
    acknowledged: BTreeMap<u64, Vec<u8>>,
    frames: BTreeMap<u64, WrittenFrame>,
    durable_seq: u64,
    /// The segments whose release has begun.
    released: BTreeSet<u64>,
}

impl Scene {
    fn open() -> Self {
        let fs = FaultFs::new();
        let options = log_options(3072);
        let model = Arc::<Mutex<Model>>::default();
        let shared = model.clone();
        let on_progress = move |progress: Progress<'_>| {
            if let Ok(last_seq) = progress.outcome {
                let frames = progress.frames.iter().copied().rev();
                shared.lock().unwrap().frames.extend((1..=last_seq).rev().zip(frames));
            }
        };
        let (log, _) =
            Log::open(Arc::new(fs.clone()), DIR.as_ref(), &options, on_progress, |_| {}).unwrap();
        let has_fault = one_in(3);
        fs.set_fault(has_fault.then(|| Fault {
            at: fs.operations() + below(160) as u64,
            kind: one_of(&[
                FaultKind::Io,
                FaultKind::NoSpace,
                FaultKind::NoDescriptor,
                FaultKind::ShortWrite,
            ]),
            sticky: false,
            seed: below(1 << 16) as u64,
        }));
        Self { fs, options, log, model, has_fault }
    }

    fn write(&self) {
        let payload = below(usize::MAX).to_le_bytes().repeat(one_of(&[1, 20, 50, 80, 120]));
        let Some(seq) = self.succeeded(self.append(&payload)) else { return };
        let mut model = self.model();
        let is_new = model.acknowledged.insert(seq, payload).is_none();
        check(is_new, || format!("two frames have sequence number {seq}"));
        if self.options.sync == SyncPolicy::Always {
            model.durable_seq = model.durable_seq.max(seq);
        }
    }

    /// Appends a frame in one of the ways that the log offers.
    fn append(&self, payload: &[u8]) -> Result<u64, LogError> {
        match below(4) {
            0 => {
                self.log.cork();
                let ticket = self.log.submit(1, payload);
                self.log.uncork();
                self.log.wait(ticket?)
            }
            1 => {
                let turn = self.log.own_turn();
                let ticket = self.log.submit(1, payload)?;
                if let Some(turn) = turn.filter(|_| one_in(2)) {
                    turn.write();
                }
                self.log.wait(ticket)
            }
            _ => self.log.append(1, payload),
        }
    }

    fn read(&self) {
        let count = self.model().frames.len();
        let seq = below(count + 1) as u64;
        let Some(frame) = self.model().frames.get(&seq).copied() else { return };
        let Some(payload) = self.model().acknowledged.get(&seq).cloned() else { return };
        let mut buf = Vec::new();
        let read = self.log.read(frame.place, frame.bytes, &mut buf);
        let is_right = match &read {
            Ok((_, range)) => buf[range.clone()] == payload,
            Err(ReadError::Gone) => self.model().released.contains(&frame.place.segment),
            Err(ReadError::Io(_)) => self.has_fault,
            Err(ReadError::Damaged) => false,
        };
        check(is_right, || format!("a read of frame {seq} returns {read:?}"));
    }

    fn release(&self) {
        let segments = self.log.segments();
        if segments.len() > 1 {
            let segment = one_of(&segments[..segments.len() - 1]).number;
            self.model().released.insert(segment);
            self.succeeded(self.log.release(segment));
        }
    }

    fn sync(&self) {
        let seq = self.model().acknowledged.last_key_value().map_or(0, |(seq, _)| *seq);
        if self.succeeded(self.log.sync()).is_some() {
            let mut model = self.model();
            model.durable_seq = model.durable_seq.max(seq);
        }
    }

    /// Allows an error only in a schedule with a disk error.
    fn succeeded<T>(&self, outcome: Result<T, impl std::error::Error>) -> Option<T> {
        outcome
            .map_err(|error| check(self.has_fault, || format!("a healthy log fails: {error}")))
            .ok()
    }

    fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock().unwrap()
    }
}

/// A disk that lost power. It must have the frames up to `durable_seq`, except those in `released` segments.
struct Image {
    fs: FaultFs,
    durable_seq: u64,
    released: BTreeSet<u64>,
}

impl Image {
    fn take(fs: &FaultFs, model: &Mutex<Model>) -> Self {
        let durable_seq = model.lock().unwrap().durable_seq;
        let fs = power_failure(fs);
        Self { fs, durable_seq, released: model.lock().unwrap().released.clone() }
    }

    fn check(self, options: &LogOptions, model: &Mutex<Model>) {
        let mut replayed = BTreeMap::new();
        let replay = |frame: Frame<'_>| drop(replayed.insert(frame.seq, frame.payload.to_vec()));
        let (_, found) =
            Log::open(Arc::new(self.fs), DIR.as_ref(), options, |_| {}, replay).unwrap();
        let model = model.lock().unwrap();
        for (seq, payload) in model.acknowledged.range(..=self.durable_seq) {
            let is_released = self.released.contains(&model.frames[seq].place.segment);
            let is_right = replayed.get(seq).map_or(is_released, |found| found == payload);
            check(is_right, || format!("recovery loses frame {seq}"));
        }
        check(found.damages.is_empty(), || format!("recovery reports {found:?}"));
    }
}
