//! Counters are there at any time, whatever the disk is doing.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, Weak, mpsc};
use std::time::Duration;

use quorate_record::{Key, Record, Timestamp, Version};
use quorate_storage::fault::FaultFs;
use quorate_storage::fs::{File, Fs};
use quorate_storage::{Log, Step, Store};

use crate::scene::{DIR, append, small};
use crate::session::options;

/// A file system that has the log's counters read, by another thread, during each change of a name.
#[derive(Default)]
struct Watched {
    files: FaultFs,
    log: OnceLock<Weak<Log>>,
    store: OnceLock<Weak<Store>>,
    /// The size of the store's log at the last such change.
    log_bytes: Mutex<u64>,
}

impl Watched {
    fn read_counters(&self) {
        if let Some(store) = self.store.get().and_then(Weak::upgrade) {
            *self.log_bytes.lock().unwrap() = store.footprint().log_bytes;
        }
        let Some(log) = self.log.get().and_then(Weak::upgrade) else { return };
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || sender.send(log.stats().segments));
        let segments = receiver.recv_timeout(Duration::from_secs(20));
        assert!(segments.expect("the counters wait for the disk") > 0);
    }
}

impl Fs for Watched {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.files.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.files.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.read_counters();
        self.files.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.read_counters();
        self.files.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.files.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.read_counters();
        self.files.sync_dir(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.files.create_dir_all(dir)
    }
}

#[test]
fn counters_can_be_read_while_files_are_given_up() {
    let fs = Arc::new(Watched::default());
    let (log, _) = Log::open(fs.clone(), DIR.as_ref(), &small(), |_| {}, |_| {}).unwrap();
    let log = Arc::new(log);
    append(&log, 1..=105);
    assert_eq!(log.stats().segments, 3);
    fs.log.set(Arc::downgrade(&log)).unwrap();
    log.recycle_below(105).unwrap();
    assert_eq!(log.stats().segments, 1);
}

#[test]
fn a_released_segment_is_in_the_footprint_until_its_file_is_gone() {
    let fs = Arc::new(Watched::default());
    let (store, _) = Store::open(fs.clone(), DIR.as_ref(), &options(), Box::new(|| {})).unwrap();
    let store = Arc::new(store);
    for id in 1..=100 {
        let record = Record::live(Version::buried(Timestamp::from_wall_ms(id)), vec![7; 100]);
        store.apply(id, Key::new("cat").unwrap(), record).unwrap();
        store.sync().unwrap();
    }
    store.snapshot().unwrap();
    fs.store.set(Arc::downgrade(&store)).unwrap();
    let before = store.footprint().log_bytes;
    assert!((0..10).any(|_| matches!(store.compact(1 << 20).unwrap(), Step::Released { .. })));
    assert_eq!(*fs.log_bytes.lock().unwrap(), before);
    assert!(store.footprint().log_bytes < before);
}
