//! The hint log: two clients add and remove hints during reads and compaction.

use std::sync::Arc;

use quorate_record::{Hint, HintKind};

use super::{
    completions::Completions,
    history::{Allowed, History, KEYS, key, node, version},
    random::{at_random_times, below, log_options, one_in, one_of, power_failure},
    runner::check,
};
use crate::{HintLog, HintLogOptions, SyncPolicy, fault::FaultFs, sync::thread};

const DIR: &str = "/hints";

pub(super) fn scenario() {
    let options = HintLogOptions { log: log_options(1024), dead_bytes_at_least: 0 };
    let fs = FaultFs::new();
    let completions = Completions::new();
    let (hints, _) =
        HintLog::open(Arc::new(fs.clone()), DIR.as_ref(), &options, completions.on_progress())
            .unwrap();
    let scene = Scene { fs, options, hints, completions, history: History::default() };
    // Old hints followed by dead ones, so that compaction has to rewrite them.
    [0, 1, 2, 2, 2, 2].into_iter().for_each(|number| scene.add(number));

    let mut crashes = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| scene.client(&[0, 2]));
        scope.spawn(|| scene.client(&[1, 3]));
        scope.spawn(|| at_random_times(8, || scene.read(below(4))));
        scope.spawn(|| at_random_times(8, || _ = scene.hints.maintain().unwrap()));
        scope.spawn(|| at_random_times(2, || scene.sync()));
        scope.spawn(|| at_random_times(2, || crashes.push(scene.fail_power())));
    });
    crashes.push(scene.fail_power());
    (0..KEYS).for_each(|number| scene.read(number));
    crashes.into_iter().for_each(|(fs, allowed)| scene.recover(fs, &allowed));
}

struct Scene {
    fs: FaultFs,
    options: HintLogOptions,
    hints: HintLog,
    completions: Arc<Completions<()>>,
    history: History,
}

impl Scene {
    fn client(&self, keys: &[usize]) {
        at_random_times(6, || {
            let number = one_of(keys);
            if one_in(3) { self.remove(number) } else { self.add(number) }
        });
    }

    fn add(&self, number: usize) {
        let (id, record) = self.history.begin_put(number);
        let hint = Hint {
            target: node(),
            key: key(number),
            record,
            kind: HintKind::REQUIRED,
            added_ms: 0,
        };
        self.hints.add(id, &hint).unwrap();
        self.completions.wait(id, |out| self.hints.take_completions(out));
        self.history.acknowledge(number, id, self.options.log.sync == SyncPolicy::Always);
    }

    fn remove(&self, number: usize) {
        let id = self.history.begin_removal(number);
        self.hints.remove(node(), &key(number), version(id));
        self.history.acknowledge(number, id, false);
    }

    fn read(&self, number: usize) {
        let since = self.history.acknowledged();
        let found = self.hints.find(&key(number));
        self.history.allowed(since).check("a read", number, found);
        // A batch may skip a hint that is being moved, but must not have an outdated one.
        let batch = self.hints.next(node(), None, KEYS, u64::MAX).unwrap();
        check(batch.lost.is_empty(), || format!("a batch reports losses: {:?}", batch.lost));
        for hint in batch.hints.into_iter().filter(|hint| hint.key == key(number)) {
            self.history.allowed(since).check("a batch", number, Ok(Some(hint.record)));
        }
    }

    fn sync(&self) {
        self.history.sync_with(|| self.hints.sync().unwrap());
    }

    fn fail_power(&self) -> (FaultFs, Allowed) {
        let since = self.history.durable();
        (power_failure(&self.fs), self.history.allowed(since))
    }

    fn recover(&self, fs: FaultFs, allowed: &Allowed) {
        let (hints, found) =
            HintLog::open(Arc::new(fs), DIR.as_ref(), &self.options, Box::new(|| {})).unwrap();
        (0..KEYS).for_each(|number| allowed.check("recovery", number, hints.find(&key(number))));
        check(found.damages.is_empty(), || format!("recovery reports {found:?}"));
    }
}
