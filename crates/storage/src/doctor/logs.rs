//! Checks the files of the record log and the hint log.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use quorate_record::{decode_hint, decode_record_view};

use super::{Diagnosis, FORGETS, FileProblem, REPLICAS, overlay::Overlay};
use crate::{
    fs::Fs,
    hint_log::{KIND_ADD, KIND_REMOVE},
    log::{
        Log, LogOptions,
        newest::NewestFile,
        recovery::{Damage, Frame},
        released::ReleasedFile,
        segment::{DATA_OFFSET, segment_number, segment_path},
    },
    store::{KIND_CEILING, KIND_NOTES, KIND_PROMISE, KIND_RECORD, Notes, decode_promise},
};

/// A kind of log, defined by how its frames are validated.
pub(super) struct Logs {
    /// Returns whether a frame holds a record or hint, or `None` if its content is not recognized.
    holds: fn(&Frame<'_>) -> Option<bool>,
}

impl Logs {
    pub(super) const STORE: Self = Self {
        holds: |frame| match frame.kind {
            KIND_RECORD => decode_record_view(frame.payload).ok().map(|_| true),
            KIND_CEILING => (frame.payload.len() == 8).then_some(false),
            KIND_NOTES => Notes::decode(frame.payload).map(|_| false),
            KIND_PROMISE => decode_promise(frame.payload).map(|_| false),
            _ => None,
        },
    };

    pub(super) const HINTS: Self = Self {
        holds: |frame| match frame.kind {
            KIND_ADD | KIND_REMOVE => {
                decode_hint(&Bytes::copy_from_slice(frame.payload)).ok().map(|_| true)
            }
            _ => None,
        },
    };

    /// Checks all frames of the log in `dir`, and returns how many hold records or hints. Returns `None` if the log
    /// cannot be opened.
    pub(super) fn read(
        &self,
        fs: &Arc<dyn Fs>,
        dir: &Path,
        options: &LogOptions,
        found: &mut Diagnosis,
    ) -> Option<u64> {
        let names = fs.list(dir).unwrap_or_default();
        let segments = names.iter().filter(|name| segment_number(name).is_some()).count() as u64;
        found.files += segments;
        let mut records = 0;
        let overlay = Arc::new(Overlay::new(fs.clone()));
        let opened = Log::open(
            overlay,
            dir,
            options,
            |_| {},
            |frame| match (self.holds)(&frame) {
                Some(is_record) => records += u64::from(is_record),
                None => found.problem(FileProblem {
                    file: segment_path(dir, frame.place.segment),
                    offset: Some(frame.place.offset),
                    bytes: Some(frame.bytes.into()),
                    what: format!(
                        "frame {} is intact, but its content is not recognized",
                        frame.seq
                    ),
                    meaning: "the frame is skipped",
                    advice: "check which version of Quorate wrote it",
                }),
            },
        );
        let (log, report) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                found.cannot_open(dir, &error);
                return None;
            }
        };
        for damage in &report.damages {
            found.problem(explain(&**fs, dir, damage));
        }
        let infos = log.segments();
        if report.truncated_bytes > 0 {
            let last = infos.last();
            found.problem(FileProblem {
                file: last.map_or(dir.to_path_buf(), |last| segment_path(dir, last.number)),
                offset: last.map(|last| last.used_bytes),
                bytes: Some(report.truncated_bytes),
                what: "the log ends with an incomplete or invalid frame".to_owned(),
                meaning: "after a crash, this is an interrupted write that was never acknowledged; after a clean \
                     shutdown, the last write is damaged",
                advice: "start the node: it truncates the log. If the shutdown was clean, check the disk",
            });
        }
        let has_frames = infos.iter().rev().find(|info| info.used_bytes > DATA_OFFSET);
        let last = has_frames.map_or(0, |info| info.number);
        self.small_files(&**fs, dir, last, segments > 0, found);
        Some(records)
    }

    fn small_files(
        &self,
        fs: &dyn Fs,
        dir: &Path,
        last: u64,
        has_segments: bool,
        found: &mut Diagnosis,
    ) {
        let newest = NewestFile::bad_records(fs, dir, last);
        let released = ReleasedFile::bad_records(fs, dir);
        for (name, bad) in [("newest", newest), ("released", released)] {
            let file = dir.join(name);
            if fs.open(&file).is_err() {
                // A log that was never written to may lack both files.
                if last > 0 || (has_segments && name == "released") {
                    found.problem(FileProblem {
                        file,
                        offset: None,
                        bytes: None,
                        what: "it is missing".to_owned(),
                        meaning: "the loss of segments at either end of the log would go undetected",
                        advice: "start the node: it rewrites the file",
                    });
                }
                continue;
            }
            found.files += 1;
            match bad {
                Ok(offsets) => offsets.into_iter().for_each(|offset| {
                    found.problem(FileProblem {
                        file: file.clone(),
                        offset: Some(offset),
                        bytes: None,
                        what: "one of its two records is damaged".to_owned(),
                        meaning: "the other record is used; if it is the older one, missing segments may be reported wrongly or go undetected",
                        advice: "start the node: it rewrites the file",
                    });
                }),
                Err(error) => found.cannot_open(dir, &error),
            }
        }
    }
}

fn explain(fs: &dyn Fs, dir: &Path, damage: &Damage) -> FileProblem {
    let file = segment_path(dir, damage.segment);
    let is_there = fs.open(&file).is_ok();
    let lost = match (damage.last_seq + 1).saturating_sub(damage.first_seq) {
        0 => String::new(),
        1 => format!("; frame {} is lost", damage.first_seq),
        _ => format!("; frames {} to {} are lost", damage.first_seq, damage.last_seq),
    };
    let what = if !is_there {
        "the file is missing, and there is no record that it was released"
    } else if damage.len == 0 {
        "frames are missing from this point on"
    } else if damage.offset == 0 && damage.len <= DATA_OFFSET {
        "the header is damaged"
    } else {
        "data that was written and synced here cannot be read"
    };
    FileProblem {
        file,
        offset: is_there.then_some(damage.offset),
        bytes: (damage.len > 0).then_some(damage.len),
        what: format!("{what}{lost}"),
        meaning: FORGETS,
        advice: REPLICAS,
    }
}
