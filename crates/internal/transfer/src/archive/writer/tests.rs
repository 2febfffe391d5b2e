use std::{
    assert_matches,
    collections::BTreeMap,
    fs,
    ops::Range,
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use quorate_history::{BaseBounds, put_history_record};
use quorate_record::{Key, Record, Timestamp, Version, encode_record};
use tempfile::{TempDir, tempdir};

use super::*;
use crate::{
    Exported,
    archive::{rehearse, rehearse_ends},
    store::{Draft, Object, Rejection, open_store},
};

#[cfg(feature = "encryption")]
mod encrypted;
mod following;
mod store_faults;

/// A directory with faults.
#[derive(Debug)]
struct Faulty {
    inner: Arc<dyn Store>,
    is_remote: AtomicBool,
    is_full: AtomicBool,
    /// These objects cannot be read.
    cold: Mutex<Vec<String>>,
    /// Reading these objects fails in this way.
    failing: Mutex<BTreeMap<String, ErrorKind>>,
    refuses_deletes: AtomicBool,
    refuses_listings: AtomicBool,
    /// Drafts cannot be renamed, like an upload in parts.
    fixes_names: AtomicBool,
    /// The next write takes effect, and then fails.
    loses_outcome: AtomicBool,
    /// Every listing lacks these names.
    unlisted: Mutex<Vec<String>>,
}

impl Store for Faulty {
    fn location(&self) -> &Path {
        self.inner.location()
    }

    fn is_remote(&self) -> bool {
        self.is_remote.load(Ordering::Relaxed)
    }

    fn prepare(&self, purpose: Purpose) -> io::Result<Vec<String>> {
        self.inner.prepare(purpose)
    }

    fn list(&self) -> io::Result<Vec<Object>> {
        if self.refuses_listings.load(Ordering::Relaxed) {
            return Err(ErrorKind::TimedOut.into());
        }
        let mut objects = self.inner.list()?;
        objects.retain(|it| !self.unlisted.lock().unwrap().contains(&it.name));
        Ok(objects)
    }

    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        self.inner.size(name)
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        if self.cold.lock().unwrap().iter().any(|it| it == name) {
            return Err(Rejection::Cold.error("cold".into()));
        }
        if let Some(&kind) = self.failing.lock().unwrap().get(name) {
            return Err(kind.into());
        }
        self.inner.read(name, range)
    }

    fn put(&self, name: &str, bytes: &Bytes) -> io::Result<()> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err(ErrorKind::StorageFull.into());
        }
        // Syncing hundreds of files would make these tests slow.
        match self.size(name)? {
            Some(_) => self.inner.put(name, bytes)?,
            None => fs::write(self.path(name), bytes)?,
        }
        if self.loses_outcome.swap(false, Ordering::Relaxed) {
            Err(ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn Draft>> {
        Ok(Box::new(FixedName(self.inner.create(name)?, self.fixes_names.load(Ordering::Relaxed))))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        if self.refuses_deletes.load(Ordering::Relaxed) {
            Err(ErrorKind::PermissionDenied.into())
        } else {
            self.inner.delete(name)
        }
    }

    fn discard_drafts(&self, is_own: &dyn Fn(&str) -> bool, min_age: Duration) -> io::Result<()> {
        self.inner.discard_drafts(is_own, min_age)
    }
}

/// A draft, and whether its name is fixed.
struct FixedName(Box<dyn Draft>, bool);

impl io::Write for FixedName {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Draft for FixedName {
    fn finish(&mut self) -> io::Result<()> {
        self.0.finish()
    }

    fn rename(&mut self, name: &str) -> bool {
        !self.1 && self.0.rename(name)
    }

    fn commit(&mut self) -> io::Result<()> {
        self.0.commit()
    }
}

struct Fixture {
    directory: TempDir,
    store: Arc<Faulty>,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempdir().unwrap();
        let inner = open_store(directory.path()).unwrap();
        let (refuses_deletes, fixes_names, loses_outcome, unlisted) = Default::default();
        Self {
            directory,
            store: Arc::new(Faulty {
                inner,
                is_remote: AtomicBool::new(false),
                is_full: AtomicBool::new(false),
                cold: Mutex::default(),
                failing: Mutex::default(),
                refuses_deletes,
                refuses_listings: AtomicBool::new(false),
                fixes_names,
                loses_outcome,
                unlisted,
            }),
        }
    }

    fn try_writer(&self, keep: usize, recipients: &Recipients) -> Result<Writer, ArchiveError> {
        Writer::open(&Destination {
            store: self.store.clone(),
            keep: NonZeroUsize::new(keep),
            recipients: recipients.clone(),
            is_recovering: Arc::new(|| false),
        })
    }

    /// A writer that keeps this many bases, or all for 0.
    fn writer(&self, keep: usize) -> Writer {
        self.try_writer(keep, &Recipients::default()).unwrap()
    }

    fn open_with(&self, identities: &Identities) -> Archive {
        Archive::open(&(self.store.clone() as Arc<dyn Store>), identities).unwrap()
    }

    fn open(&self) -> Archive {
        self.open_with(&Identities::default())
    }

    fn files(&self) -> BTreeMap<Name, PathBuf> {
        let names =
            self.store.inner.list().unwrap().into_iter().filter_map(|it| Name::parse(&it.name));
        names.map(|name| (name, self.store.path(&name.to_string()))).collect()
    }

    fn count(&self, prefix: &str) -> usize {
        self.files().keys().filter(|it| it.to_string().starts_with(prefix)).count()
    }

    fn copy_to(&self, other: &Self) {
        for (name, path) in self.files() {
            fs::copy(path, other.directory.path().join(name.to_string())).unwrap();
        }
    }
}

fn at(second: u64) -> Timestamp {
    Timestamp::from_wall_ms(1_000 * second)
}

/// A batch that adds one key just before `second`, and after which the archive is complete up to `second`.
fn batch(second: u64) -> Batch {
    let time = format!("{:016x}", at(second).bits());
    let chain = serde_json::json!({
        "cluster": "1", "epoch": 1, "since": time, "complete": time, "newest": time,
        "ahead_s": 0, "copies": 1, "earlier_copies": null, "logs": {}, "gaps": {}
    });
    let version = at(second - 1).next().next();
    let mut encoded = Vec::new();
    let mut records = Vec::new();
    let record = Record::live(Version::buried(version), "secret value");
    encode_record(&Key::new(format!("secret/{second}")).unwrap(), &record, &mut encoded);
    put_history_record(&encoded, &mut records);
    Batch {
        chain: serde_json::from_value(chain).unwrap(),
        is_first: false,
        records: records.into(),
        count: 1,
        lowest: Some(version),
        highest: version,
        base: None,
    }
}

fn save(writer: &mut Writer, seconds: Range<u64>) {
    seconds.for_each(|second| writer.save(&batch(second)).unwrap());
}

/// Saves an empty base with the batch of `second`, which is the first second that it restores.
fn save_base(writer: &mut Writer, second: u64) {
    writer.new_base = Some(writer.begin_base().unwrap().finish(Exported::default()).unwrap());
    let base = Some(BaseBounds { since: at(second - 1).next(), end: at(second - 1) });
    writer.save(&Batch { is_first: writer.archive.last.is_none(), base, ..batch(second) }).unwrap();
}

/// Runs the upkeep until it has nothing left to do.
fn settle(writer: &mut Writer) -> bool {
    let mut needs_base = writer.continue_upkeep();
    while writer.upkeep.is_running() {
        thread::yield_now();
        needs_base |= writer.continue_upkeep();
    }
    needs_base
}

fn spans(archive: &Archive) -> Vec<(u64, u64)> {
    archive.spans().iter().map(|it| (it.from_s, it.to_s)).collect()
}

fn damages(archive: &Archive) -> String {
    archive.damages().iter().map(|it| format!("{it}\n")).collect()
}

fn keys(archive: &mut Archive, at_s: u64) -> u64 {
    rehearse(archive, at_s, &mut drop).unwrap()
}

/// Begins an archive with the number 1, so that the next start has to jump.
fn start_long_ago(fixture: &Fixture) -> Writer {
    let mut writer = fixture.writer(0);
    let header = writer.archive.catalog.header_for(1, &Batch { is_first: true, ..batch(99) }, None);
    let header = FileHeader::new(writer.options.id, header, None, None, &Recipients::default());
    let bytes = header.encode(&batch(99).records, &Recipients::default()).unwrap();
    fixture.store.put(&Name::Changes(1).to_string(), &bytes).unwrap();
    drop(writer);
    writer = fixture.writer(0);
    writer.saved_ms = now_ms();
    save_base(&mut writer, 100);
    writer
}

#[test]
fn a_save_with_an_unknown_outcome_is_repeated_and_a_foreign_file_is_kept() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(0);
    save_base(&mut writer, 100);
    fixture.store.loses_outcome.store(true, Ordering::Relaxed);
    assert_matches!(writer.save(&batch(101)), Err(SaveError::Failed(_)));
    save(&mut writer, 101..102);
    assert_eq!((fixture.count("changes"), spans(&fixture.open())), (2, vec![(100, 101)]));

    let foreign = writer.archive.path(Name::Changes(writer.next_number(false)));
    fs::write(&foreign, "foreign").unwrap();
    assert_matches!(writer.save(&batch(102)), Err(SaveError::Changed(path)) if path == foreign);
    assert_eq!(fs::read(foreign).unwrap(), b"foreign");
}

#[test]
fn an_export_whose_temporary_file_was_removed_is_lost() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(0);
    writer.new_base = Some(writer.begin_base().unwrap().finish(Exported::default()).unwrap());
    fixture.store.discard_drafts(&|_| true, Duration::ZERO).unwrap();
    let base = Some(BaseBounds { since: at(1), end: at(1) });
    assert_matches!(
        writer.save(&Batch { is_first: true, base, ..batch(9) }),
        Err(SaveError::BaseLost(_))
    );
}

#[test]
fn a_retired_base_is_deleted_only_by_the_follower_that_has_retired_it() {
    for is_reopened in [false, true] {
        let fixture = Fixture::new();
        let mut writer = fixture.writer(1);
        save_base(&mut writer, 100);
        save_base(&mut writer, 200);
        save(&mut writer, 300..301);
        if is_reopened {
            // Like a copy of the archive, the directory still has the retired base.
            drop(writer);
            writer = fixture.writer(0);
            save(&mut writer, 400..401);
        }
        settle(&mut writer);
        assert_eq!(
            (fixture.count("base"), damages(&fixture.open())),
            (1 + usize::from(is_reopened), String::new())
        );
    }
}

#[test]
fn a_base_that_lacks_pages_retires_no_other_even_after_a_restart() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(1);
    save_base(&mut writer, 100);
    let partial = Exported { is_partial: true, ..Exported::default() };
    writer.new_base = Some(writer.begin_base().unwrap().finish(partial).unwrap());
    let base = Some(BaseBounds { since: at(199).next(), end: at(199) });
    writer.save(&Batch { base, ..batch(200) }).unwrap();
    for second in [201, 202] {
        save(&mut writer, second..second + 1);
        settle(&mut writer);
        assert_eq!(fixture.count("base"), 2);
        drop(writer);
        writer = fixture.writer(1);
    }
    save_base(&mut writer, 300);
    save(&mut writer, 301..302);
    settle(&mut writer);
    assert_eq!(fixture.count("base"), 1);
}

#[test]
fn a_base_that_was_named_before_its_number_was_known_is_read_and_kept() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(1);
    save_base(&mut writer, 100);
    fixture.store.fixes_names.store(true, Ordering::Relaxed);
    let name = Name::Base(writer.next_number(false));
    let export = writer.begin_base().unwrap();
    save(&mut writer, 101..104);
    writer.new_base = Some(export.finish(Exported::default()).unwrap());
    let base = Some(BaseBounds { since: at(103).next(), end: at(103) });
    writer.save(&Batch { base, ..batch(105) }).unwrap();
    save(&mut writer, 106..107);
    settle(&mut writer);
    drop(writer);

    let mut writer = fixture.writer(1);
    save(&mut writer, 107..108);
    settle(&mut writer);
    let mut archive = fixture.open();
    assert!(fixture.count("base") == 1 && fixture.files().contains_key(&name));
    assert_eq!((damages(&archive), keys(&mut archive, 107)), (String::new(), 3));
}

#[test]
fn a_rolled_back_follower_reuses_no_name_and_its_copy_keeps_every_second() {
    let fixture = Fixture::new();
    let snapshot = Fixture::new();
    let copy = Fixture::new();
    let mut writer = start_long_ago(&fixture);
    save(&mut writer, 101..103);
    fixture.copy_to(&snapshot);
    save(&mut writer, 103..110);
    fixture.copy_to(&copy);

    let mut writer = snapshot.writer(0);
    save(&mut writer, 104..106);
    snapshot.copy_to(&copy);
    let mut archive = copy.open();
    archive.verify(&mut drop).unwrap();
    assert_eq!(
        (spans(&archive), damages(&archive), keys(&mut archive, 109)),
        (vec![(100, 109)], String::new(), 10)
    );

    let jumped = Name::Changes(writer.archive.last_number().unwrap() - 1);
    fs::remove_file(&snapshot.files()[&jumped]).unwrap();
    assert!(damages(&snapshot.open()).ends_with(&format!("{jumped} is missing\n")));
    assert_eq!(snapshot.open().damages().len(), 1);
}

#[test]
fn a_base_that_is_newer_than_all_changes_shows_an_incomplete_copy() {
    for kept in [0, 2, 3] {
        let fixture = Fixture::new();
        let mut writer = fixture.writer(0);
        save_base(&mut writer, 100);
        save(&mut writer, 101..103);
        save_base(&mut writer, 103);
        let files = fixture.files();
        files.values().take(4).skip(kept).for_each(|path| fs::remove_file(path).unwrap());
        let archive = fixture.open();
        assert!(archive.is_cut_short() && damages(&archive).contains("incomplete copy"), "{kept}");

        // In a bucket, a killed follower can leave a base that directly follows the last file, however long ago.
        let base = fs::File::open(files.values().next_back().unwrap()).unwrap();
        base.set_modified(std::time::UNIX_EPOCH).unwrap();
        fixture.store.is_remote.store(true, Ordering::Relaxed);
        assert_eq!(fixture.open().is_cut_short(), kept < 3);
    }
}

#[test]
fn files_that_a_listing_has_missed_are_not_missing() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(0);
    save_base(&mut writer, 100);
    save(&mut writer, 101..105);
    save_base(&mut writer, 105);
    let names: Vec<_> = fixture.files().keys().map(Name::to_string).collect();
    *fixture.store.unlisted.lock().unwrap() = [2, 3, 5, 7].map(|it| names[it].clone()).to_vec();
    let archive = fixture.open();
    assert_eq!((spans(&archive), damages(&archive)), (vec![(100, 105)], String::new()));
}

#[test]
#[ignore = "slow"]
fn packing_keeps_every_second_for_a_reader_that_has_opened_the_archive_before() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(0);
    save_base(&mut writer, 100);
    save(&mut writer, 101..700);
    let mut early = fixture.open();
    settle(&mut writer);
    // The second pack is recent, so its originals remain.
    assert_eq!((fixture.count("pack"), fixture.count("changes")), (2, 600 - 256));
    for archive in [&mut early, &mut fixture.open()] {
        archive.verify(&mut drop).unwrap();
        assert_eq!(
            (spans(archive), damages(archive), keys(archive, 400)),
            (vec![(100, 699)], String::new(), 301)
        );
    }

    drop(writer);
    let mut writer = fixture.writer(0);
    assert!(writer.follower().chain().is_some());
    save(&mut writer, 700..780);
    settle(&mut writer);
    assert_eq!((fixture.count("changes"), &writer.warnings), (680 - 512, &Vec::new()));

    let (name, path) =
        fixture.files().into_iter().find(|it| matches!(it.0, Name::Pack(..))).unwrap();
    let intact = fs::read(&path).unwrap();
    for place in [intact.len() / 2, intact.len() - 30, intact.len() - 3] {
        let mut bytes = intact.clone();
        // More than a gzip header, of which some fields mean nothing.
        bytes[place..].iter_mut().take(12).for_each(|it| *it ^= 0x10);
        fs::write(&path, bytes).unwrap();
        let mut archive = fixture.open();
        archive.verify(&mut drop).unwrap();
        assert!(damages(&archive).contains(&name.to_string()) && archive.is_cut_short(), "{place}");
    }
}

#[test]
#[ignore = "slow"]
fn refused_deletes_cause_one_warning_and_are_made_up_for() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(0);
    fixture.store.refuses_deletes.store(true, Ordering::Relaxed);
    save_base(&mut writer, 100);
    save(&mut writer, 101..520);
    settle(&mut writer);
    assert_eq!(
        (fixture.count("pack"), fixture.count("changes"), writer.warnings.len()),
        (1, 420, 1)
    );
    assert_eq!(keys(&mut fixture.open(), 519), 420);

    drop(writer);
    fixture.store.refuses_deletes.store(false, Ordering::Relaxed);
    let mut writer = fixture.writer(1);
    let mut early = fixture.open();
    settle(&mut writer);
    assert_eq!(fixture.count("changes"), 420 - 256);

    // Retention deletes the pack too, and a verification that has begun before finds no damage.
    save(&mut writer, 520..521);
    save_base(&mut writer, 521);
    save(&mut writer, 522..523);
    settle(&mut writer);
    early.verify(&mut drop).unwrap();
    assert_eq!(
        (fixture.files().len(), spans(&early), damages(&early)),
        (3, vec![(521, 522)], String::new())
    );
}

#[test]
fn a_damaged_file_is_not_packed_and_causes_a_new_base() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(0);
    save_base(&mut writer, 100);
    save(&mut writer, 101..400);
    let (name, path) = fixture.files().into_iter().nth(9).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, bytes).unwrap();
    assert!(settle(&mut writer));
    assert!(
        writer.warnings.concat().contains(&format!("{name} is damaged")),
        "{:?}",
        writer.warnings
    );
    assert_eq!((fixture.count("pack"), path.exists(), writer.restorable_s()), (1, true, None));
}
