//! A running store, the operations of its threads, and the checks of their results.

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use quorate_record::{Record, Timestamp};

use crate::schedules::{
    completions::Completions,
    history::{Allowed, History, KEYS, key, node, version},
    random::{below, log_options, one_in, one_of, power_failure},
    runner::check,
};
use crate::{
    Applied, Meta, Step, Store, StoreOptions, SyncPolicy, fault::FaultFs, fs::Fs, sync::thread,
};

const DIR: &str = "/data";
const BACKUP_DIR: &str = "/backup";

/// The clients leave this key alone. It is overwritten to fill segments.
const FILLER_KEY: usize = KEYS - 1;

/// Recovery is the slowest part of a schedule, so it runs for only this many power failures.
const MAX_RECOVERIES: usize = 3;

pub(super) struct Scene {
    fs: FaultFs,
    options: StoreOptions,
    store: Store,
    completions: Arc<Completions<Applied>>,
    history: History,
    crashes: Mutex<Vec<Image>>,
}

impl Scene {
    pub(super) fn open() -> Self {
        let options = StoreOptions {
            log: log_options(one_of(&[1024, 1536])),
            compact_at_percent: 0,
            cache_bytes: one_of(&[0, 1 << 20]),
            // Up to four keys share a shard.
            ..StoreOptions::new(|key| u64::from(key[0]) << 54)
        };
        let fs = FaultFs::new();
        let completions = Completions::new();
        let (store, _) =
            Store::open(Arc::new(fs.clone()), DIR.as_ref(), &options, completions.on_progress())
                .unwrap();
        Self {
            fs,
            options,
            store,
            completions,
            history: History::default(),
            crashes: Mutex::default(),
        }
    }

    /// Gives the first `keys` keys a value, and compaction some work. Every tombstone may be purged at once.
    pub(super) fn populate(&self, keys: usize) {
        let id = self.history.next_id();
        self.store.keep_notes(id, Timestamp::from_bits(1 << 40), b"").unwrap();
        let mut writes = Vec::new();
        for number in (0..keys).flat_map(|number| [number, FILLER_KEY]) {
            let (id, record) = self.history.begin_put(number);
            self.store.apply(id, key(number), record).unwrap();
            writes.push((number, id));
        }
        writes.into_iter().for_each(|(number, id)| self.wait(number, id));
        if one_in(2) {
            self.snapshot();
        }
    }

    pub(super) fn put(&self, number: usize) {
        let (id, record) = self.history.begin_put(number);
        self.write(number, id, record);
    }

    pub(super) fn delete(&self, number: usize) {
        let id = self.history.begin_removal(number);
        self.write(number, id, Record::tombstone(version(id)));
    }

    pub(super) fn forget(&self, number: usize) {
        let id = self.history.begin_removal(number);
        let token = self.store.token(&key(number));
        // If the key is already absent, `forget` does not sync the delete that removed it.
        let has_value =
            self.store.get(&key(number)).is_ok_and(|it| it.is_some_and(|it| !it.is_tombstone()));
        assert!(self.store.forget(&[token..=token], usize::MAX).unwrap());
        self.history.acknowledge(number, id, has_value);
        self.fail_power();
    }

    fn write(&self, number: usize, id: u64, record: Record) {
        let turn = one_in(4).then(|| self.store.own_turn()).flatten();
        self.store.apply(id, key(number), record).unwrap();
        if let Some(turn) = turn {
            turn.write();
        }
        self.wait(number, id);
    }

    fn wait(&self, number: usize, id: u64) {
        let applied = self.completions.wait(id, |out| self.store.take_completions(out));
        assert_eq!(applied, Applied::Stored);
        self.history.acknowledge(number, id, self.options.log.sync == SyncPolicy::Always);
    }

    pub(super) fn fill_segment(&self) {
        let segments = || self.store.stats().segments;
        let before = segments();
        while segments() == before {
            self.put(FILLER_KEY);
        }
    }

    pub(super) fn read(&self) {
        let since = self.history.acknowledged();
        if one_in(4) {
            let records = self.store.scan(None, usize::MAX).unwrap().records;
            let allowed = self.history.allowed(since);
            for number in 0..KEYS {
                let found = records.iter().find(|(name, _)| *name == key(number));
                allowed.check("a scan", number, Ok(found.map(|(_, record)| record.clone())));
            }
        } else {
            let number = below(KEYS);
            let found = self.store.get(&key(number));
            self.history.allowed(since).check("a read", number, found);
        }
    }

    pub(super) fn purge(&self) {
        let _ = self.store.drop_tombstones(None, usize::MAX);
    }

    pub(super) fn snapshot(&self) {
        self.history.sync_with(|| drop(self.store.snapshot().unwrap()));
    }

    pub(super) fn compact(&self, max_steps: usize) {
        for _ in 0..max_steps {
            match self.store.compact(one_of(&[256, 2048, 2048])).unwrap() {
                Step::Idle => return,
                Step::Waiting if one_in(2) => thread::yield_now(),
                Step::Waiting => self.history.sync_with(|| self.store.sync().unwrap()),
                Step::Moved { .. } => {}
                Step::Kept { segment } => check(false, || format!("segment {segment} is damaged")),
                Step::Released { .. } => self.fail_power(),
            }
        }
    }

    pub(super) fn backup(&self) {
        let since = self.history.acknowledged();
        self.store
            .backup(BACKUP_DIR.as_ref(), Meta { node: node(), cluster: 1, incarnation: 1 }, 0)
            .unwrap();
        let allowed = self.history.allowed(since);
        let image = Image { fs: power_failure(&self.fs), dir: BACKUP_DIR, allowed };
        self.crashes.lock().unwrap().push(image);
    }

    /// Waits until a backup has chosen its snapshot. The store must have one.
    pub(super) fn wait_for_backup_to_begin(&self) {
        while self.fs.list(&Path::new(BACKUP_DIR).join("snapshot")).unwrap_or_default().is_empty() {
            thread::yield_now();
        }
    }

    /// Saves the result of a power failure for later recovery. The store keeps running.
    pub(super) fn fail_power(&self) {
        let since = self.history.durable();
        let fs = power_failure(&self.fs);
        let image = Image { fs, dir: DIR, allowed: self.history.allowed(since) };
        self.crashes.lock().unwrap().push(image);
    }

    /// Closes the store, and recovers from a sample of the power failures and backups.
    pub(super) fn finish(self) {
        drop(self.store);
        let mut crashes = self.crashes.into_inner().unwrap();
        for _ in 0..crashes.len().min(MAX_RECOVERIES) {
            crashes.swap_remove(below(crashes.len())).check(&self.options);
        }
    }
}

/// A store on a disk that lost power, and the records that it may have.
struct Image {
    fs: FaultFs,
    dir: &'static str,
    allowed: Allowed,
}

impl Image {
    fn check(self, options: &StoreOptions) {
        let Self { fs, dir, allowed } = self;
        let (store, found) =
            Store::open(Arc::new(fs), dir.as_ref(), options, Box::new(|| {})).unwrap();
        let observer = format!("recovery of {dir}");
        (0..KEYS).for_each(|number| allowed.check(&observer, number, store.get(&key(number))));
        let is_intact =
            found.damages.is_empty() && found.bad_snapshots.is_empty() && found.lost_records == 0;
        check(is_intact && !found.is_doubtful, || format!("{observer} reports {found:?}"));
    }
}
