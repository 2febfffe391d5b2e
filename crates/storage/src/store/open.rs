//! Opens a store: loads the newest valid snapshot, then replays the rest of the log.

use std::{
    hash::{BuildHasher, RandomState},
    io,
    path::Path,
    sync::{Arc, PoisonError},
};

use quorate_planted::planted;
use quorate_record::{Key, Stamp, Timestamp, Version, decode_record_view};

use super::{
    Core, KIND_CEILING, KIND_NOTES, KIND_PROMISE, KIND_RECORD, Recovered, Snapshots, StoreOptions,
    compaction::Compaction,
    names::Folder,
    shards::{Notes, Scratch, Shards, decode_promise},
    snapshot::{
        self, BadSnapshot, Block, Contents, snapshot_number, snapshot_path, unfinished_path,
    },
};
use crate::{
    fs::{Fs, create_dir_durably, durable_replace},
    log::{
        Log, LogOptions,
        queue::LogAddress,
        recovery::{BeforeLoss, Damage, Frame, OpenError, Recovery},
        segment::index,
        segments::SegmentInfo,
    },
    store::index::{
        Entry, SHARDS, Secret, Shard, TooManyWriters, Writers, indexed_expiry, shard_of,
    },
    sync::{
        IS_SHUTTLE, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

impl Core {
    pub(super) fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: &StoreOptions,
        on_progress: Box<dyn Fn() + Send + Sync>,
        before_loss: BeforeLoss<'_>,
    ) -> Result<Self, OpenError> {
        let snapshot_dir = dir.join("snapshot");
        create_dir_durably(&*fs, &snapshot_dir).map_err(OpenError::io("create", &snapshot_dir))?;
        let mut recovered = Recovered::default();
        let (loaded, next_number) = load_snapshot(&*fs, &snapshot_dir, options, &mut recovered)?;
        let shards = Arc::new(loaded.into_shards(options, on_progress));

        let snapshot_seq = recovered.snapshot.as_ref().map_or(0, |info| info.seq);
        let log_options = LogOptions {
            next_seq_at_least: snapshot_seq + 1,
            replay_after: snapshot_seq,
            ..options.log.clone()
        };
        let settler = shards.clone();
        let mut scratch = Scratch::default();
        let replayed = Replayed::new();
        let (log, report) = Log::open_guarded(
            fs.clone(),
            &dir.join("log"),
            &log_options,
            move |progress| settler.settle(&progress, &mut scratch),
            |frame| {
                planted!(TailNotReplayed, {
                    if recovered.snapshot.is_some() {
                        return;
                    }
                });
                if frame.seq > snapshot_seq {
                    replay(&frame, options.token_of, &shards, &replayed);
                }
            },
            before_loss,
        )?;
        let Replayed { records, others, unknown_frames, too_many } = replayed;
        records.end(&shards);
        shards.count_usage();
        recovered.unknown_frames += unknown_frames.into_inner();
        recovered.records += report.frames - others.into_inner() - recovered.unknown_frames;
        let too_many = too_many.into_inner().unwrap_or_else(PoisonError::into_inner);
        if let Some(error) = too_many {
            return Err(OpenError::io("index", dir)(io::Error::other(error)));
        }
        recovered.lost_records = mark_lost(&shards, &log.segments(), &report);
        recovered.truncated_bytes = report.truncated_bytes;
        recovered.damages = report.damages;
        shards.account().applied_seq = log.stats().last_seq;
        recovered.clock_ceiling = shards.durable_ceiling().map(|(ceiling, _)| ceiling);
        recovered.notes = shards.durable_notes().map(|(notes, _)| notes.text.to_vec());
        // Only the newest snapshot makes it safe that segments with purged tombstones were removed. With an older
        // snapshot, or none, deleted keys may reappear.
        let is_newest = recovered.snapshot.is_some() && recovered.bad_snapshots.is_empty();
        recovered.is_doubtful =
            !is_newest && shards.horizon() > Timestamp::ZERO && !is_whole(&log.segments());
        if recovered.is_doubtful || !recovered.damages.is_empty() {
            before_loss().map_err(OpenError::io("record the data loss in", dir))?;
        }
        for (path, _) in &recovered.bad_snapshots {
            // Also set aside a snapshot that is only temporarily unreadable. If the log has lost its tail, sequence
            // numbers that the snapshot covers may be reused, and a later recovery must not skip those frames.
            let aside = snapshot_dir.join("damaged-snapshot");
            durable_replace(&*fs, path, &aside).map_err(OpenError::io("set aside", path))?;
        }
        for number in 0..SHARDS {
            // Purge only tombstones: the horizon may be ahead of Unix time, so it does not show which values have
            // expired.
            shards.purge(number, usize::MAX, shards.horizon(), 0);
        }
        let snapshots = Snapshots { newest: recovered.snapshot.clone(), next_number, made: 0 };
        Ok(Self {
            names: Mutex::default(),
            names_folder: Folder::new(fs.clone(), snapshot_dir.clone()),
            fs,
            snapshot_dir,
            options: options.clone(),
            shards,
            log,
            snapshotting: Mutex::default(),
            snapshots: Mutex::new(snapshots),
            compaction: Mutex::new(Compaction::default()),
            compacted: AtomicU64::new(0),
            reclaim: Mutex::default(),
            has_forgotten: AtomicBool::new(false),
            recovered,
        })
    }
}

/// The state loaded from a snapshot, or the empty state if there is none.
struct Loaded {
    secret: Secret,
    writers: Writers,
    parts: Vec<Shard>,
    ceiling: Option<(Timestamp, LogAddress)>,
    notes: Option<(Notes, LogAddress)>,
    promises: Vec<(Key, Version, LogAddress)>,
}

impl Loaded {
    fn into_shards(
        self,
        options: &StoreOptions,
        on_progress: Box<dyn Fn() + Send + Sync>,
    ) -> Shards {
        let Self { secret, writers, parts, .. } = self;
        let shards = Shards::new(secret, writers, parts, options.cache_bytes, on_progress);
        for (key, version, place) in self.promises {
            let token = (options.token_of)(key.as_bytes());
            let stamp = Stamp { version, content: 0 };
            let entry = shards.entry(token, key.as_bytes(), &stamp, false);
            shards.recover_promise(entry.expect("the snapshot has few writers"), key, place);
        }

        if let Some((ceiling, place)) = self.ceiling {
            shards.recover_ceiling(ceiling, place);
        }
        if let Some((notes, place)) = self.notes {
            shards.recover_notes(notes, place);
        }
        shards
    }
}

/// Loads the newest valid snapshot. Also returns the number for the next snapshot.
fn load_snapshot(
    fs: &dyn Fs,
    dir: &Path,
    options: &StoreOptions,
    recovered: &mut Recovered,
) -> Result<(Loaded, u64), OpenError> {
    let names = fs.list(dir).map_err(OpenError::io("list", dir))?;
    let unfinished = unfinished_path(dir);
    if names.iter().any(|name| unfinished.ends_with(name)) {
        // Remove an interrupted snapshot now, because it may be filling the disk. The next snapshot would replace it,
        // but may not happen soon.
        let _ = fs.remove(&unfinished);
    }
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| snapshot_number(name)).collect();
    numbers.sort_unstable();
    let next_number = numbers.last().map_or(1, |last| last + 1);
    for number in numbers.into_iter().rev() {
        let path = snapshot_path(dir, number);
        match load(fs, &path, number, options) {
            Ok((contents, parts)) => {
                // An earlier process may have exited before it synced the name. Compaction relies on this snapshot.
                fs.sync_dir(dir).map_err(OpenError::io("sync", dir))?;
                recovered.records = contents.info.records;
                recovered.snapshot = Some(contents.info);
                let Contents { secret, writers, ceiling, notes, promises, .. } = contents;
                let loaded = Loaded { secret, writers, parts, ceiling, notes, promises };
                return Ok((loaded, next_number));
            }
            Err(bad) => {
                if let Some(refusal) = bad.refusal(&path) {
                    return Err(refusal);
                }
                recovered.bad_snapshots.push((path, bad.to_string()));
            }
        }
    }
    let secret = Secret(options.secret.unwrap_or_else(random));
    let parts = empty_parts(options);
    let ceiling = None;
    let notes = None;
    let writers = Writers::new();
    let promises = Vec::new();
    Ok((Loaded { secret, writers, parts, ceiling, notes, promises }, next_number))
}

fn empty_parts(options: &StoreOptions) -> Vec<Shard> {
    (0..SHARDS).map(|number| Shard::new(number).keeping_sketches(options.sketch_cells)).collect()
}

fn load(
    fs: &dyn Fs,
    path: &Path,
    number: u64,
    options: &StoreOptions,
) -> Result<(Contents, Vec<Shard>), BadSnapshot> {
    let mut parts = empty_parts(options);
    let mut in_order = true;
    let contents = snapshot::read(fs, path, number, &mut |block| match block {
        Block::Entries(entries, writers) => {
            let Some(first) = entries.first() else { return };
            in_order &= parts[shard_of(first.token())].append(entries, writers).is_ok();
        }
        Block::Expiries(expiries) => {
            expiries.iter().for_each(|it| parts[shard_of(it.token)].restore_expiry(*it))
        }
    })?;
    if in_order { Ok((contents, parts)) } else { Err(BadSnapshot::Damaged { offset: 0 }) }
}

/// The results of replaying the log, shared by the recovery threads.
struct Replayed {
    records: Gathered,
    /// The number of valid frames that do not hold a record.
    others: AtomicU64,
    unknown_frames: AtomicU64,
    too_many: Mutex<Option<TooManyWriters>>,
}

impl Replayed {
    fn note(&self, error: TooManyWriters) {
        self.too_many.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
    }

    fn new() -> Self {
        Self {
            records: Gathered::new(),
            others: AtomicU64::new(0),
            unknown_frames: AtomicU64::new(0),
            too_many: Mutex::default(),
        }
    }
}

/// Buffers replayed records by shard, so that each shard is locked once per batch instead of once per record.
struct Gathered(Vec<Mutex<Batch>>);

/// Records with their expiry times.
type Batch = Vec<(Entry, Option<u64>)>;

impl Gathered {
    /// The number of buffers per shard. Consecutive segments use different ones, which reduces lock contention.
    const LANES: usize = 2;
    const AT_ONCE: usize = 256;

    fn new() -> Self {
        Self((0..Self::LANES * SHARDS).map(|_| Mutex::default()).collect())
    }

    fn add(&self, entry: Entry, expiry_ms: Option<u64>, shards: &Shards) {
        let number = shard_of(entry.token());
        let lane = index(entry.place().segment % Self::LANES as u64);
        let gathered = &self.0[lane * SHARDS + number];
        let mut gathered = gathered.lock().unwrap_or_else(PoisonError::into_inner);
        gathered.push((entry, expiry_ms));
        if gathered.len() == Self::AT_ONCE {
            shards.recover(number, &mut gathered);
        }
    }

    fn end(self, shards: &Shards) {
        for (at, gathered) in self.0.into_iter().enumerate() {
            let mut gathered = gathered.into_inner().unwrap_or_else(PoisonError::into_inner);
            if !gathered.is_empty() {
                shards.recover(at % SHARDS, &mut gathered);
            }
        }
    }
}

/// Applies one frame to the index. Frames can be applied in any order.
fn replay(frame: &Frame<'_>, token_of: fn(&[u8]) -> u64, shards: &Shards, replayed: &Replayed) {
    match frame.kind {
        KIND_RECORD => {
            if let Ok(record) = decode_record_view(frame.payload) {
                let token = token_of(record.key);
                let stamp = record.stamp();
                match shards.entry(token, record.key, &stamp, record.is_tombstone()) {
                    Ok(entry) => {
                        let entry = entry.at(frame.place, frame.bytes.into());
                        let expiry_ms = indexed_expiry(record.expiry_ms(), record.is_unfinished());
                        replayed.records.add(entry, expiry_ms, shards);
                    }
                    Err(error) => replayed.note(error),
                }
                return;
            }
        }
        KIND_CEILING => {
            if let Ok(bits) = frame.payload.try_into() {
                replayed.others.fetch_add(1, Ordering::Relaxed);
                let ceiling = Timestamp::from_bits(u64::from_le_bytes(bits));
                return shards.recover_ceiling(ceiling, frame.place);
            }
        }
        KIND_NOTES => {
            if let Some(notes) = Notes::decode(frame.payload) {
                replayed.others.fetch_add(1, Ordering::Relaxed);
                return shards.recover_notes(notes, frame.place);
            }
        }
        KIND_PROMISE => {
            if let Some((key, version)) = decode_promise(frame.payload) {
                let stamp = Stamp { version, content: 0 };
                let token = token_of(key.as_bytes());
                match shards.entry(token, key.as_bytes(), &stamp, false) {
                    Ok(entry) => shards.recover_promise(entry, key, frame.place),
                    Err(error) => replayed.note(error),
                }
                replayed.others.fetch_add(1, Ordering::Relaxed);
                return;
            }
        }
        _ => {}
    }
    replayed.unknown_frames.fetch_add(1, Ordering::Relaxed);
}

/// Marks as damaged the records that the snapshot refers to but the log no longer has, and returns their number.
fn mark_lost(shards: &Shards, segments: &[SegmentInfo], report: &Recovery) -> u64 {
    let has = |number| segments.binary_search_by_key(&number, |segment| segment.number).is_ok();
    let all_there = shards.account().usage.live_segments().all(has);
    if all_there && report.damages.is_empty() && report.truncated_bytes == 0 {
        return 0;
    }
    let mut lost = Vec::new();
    for number in 0..SHARDS {
        let part = shards.part(number);
        let is_lost =
            |entry: &&Entry| !entry.is_damaged() && !is_there(entry, segments, &report.damages);
        lost.extend(part.index.range(..).filter(is_lost).map(|it| (it.position(), it.place())));
    }
    lost.iter().for_each(|&(position, place)| shards.mark_damaged(position, place));
    lost.len() as u64
}

/// Whether the log still has every segment from number 1 on.
fn is_whole(segments: &[SegmentInfo]) -> bool {
    (1..).zip(segments).all(|(number, segment)| number == segment.number)
}

fn is_there(entry: &Entry, segments: &[SegmentInfo], damages: &[Damage]) -> bool {
    let place = entry.place();
    let end = place.offset + entry.bytes();
    let Ok(at) = segments.binary_search_by_key(&place.segment, |segment| segment.number) else {
        return false;
    };
    let overlaps = |damage: &Damage| {
        damage.segment == place.segment
            && damage.offset < end
            && place.offset < damage.offset + damage.len
    };
    end <= segments[at].used_bytes && !damages.iter().any(overlaps)
}

/// Returns 128 random bits that clients cannot guess.
pub(crate) fn random() -> [u8; 16] {
    if IS_SHUTTLE {
        return [7; 16]; // a schedule must depend only on its seed
    }
    let halves = [(); 2].map(|()| RandomState::new().hash_one(()));
    let mut bits = [0; 16];
    bits[..8].copy_from_slice(&halves[0].to_le_bytes());
    bits[8..].copy_from_slice(&halves[1].to_le_bytes());
    bits
}
