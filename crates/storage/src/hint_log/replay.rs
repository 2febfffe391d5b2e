//! Replays the frames of a hint log when it is opened.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use quorate_record::{Hint, Key, NodeId, decode_hint};

use super::{
    KIND_ADD, KIND_REMOVE,
    held::Spot,
    hint_in,
    state::{Removal, State, supersedes},
};
use crate::{
    fs::{File, Fs},
    log::{
        read::{ReadError, read_frame},
        recovery::Frame,
        segment::segment_path,
    },
};

/// Applies frames to the index in order. When a frame affects an existing hint, the earlier frame is read again from
/// disk, because keeping all hints in memory could use too much of it.
pub(crate) struct Replayed {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    /// The most recently read segment's number and file.
    file: Option<(u64, Arc<dyn File>)>,
    error: Option<io::Error>,
}

impl Replayed {
    pub(crate) fn new(fs: Arc<dyn Fs>, dir: &Path) -> Self {
        Self { fs, dir: dir.to_path_buf(), file: None, error: None }
    }

    /// Applies one frame. Returns `false` if its content is not recognized.
    pub(crate) fn take_in(&mut self, frame: Frame<'_>, state: &mut State) -> bool {
        let Ok(hint) = decode_hint(&Bytes::copy_from_slice(frame.payload)) else { return false };
        match frame.kind {
            KIND_ADD => {
                let spot = Spot { place: frame.place, bytes: frame.bytes };
                if let Some((held, at)) = self.held(hint.target, &hint.key, state) {
                    if supersedes(&held, &hint) {
                        return true;
                    }
                    state.held.remove(&held.key, at.place);
                }
                state.held.insert(&hint, frame.seq, spot)
            }
            KIND_REMOVE => {
                let held = self.held(hint.target, &hint.key, state);
                let removal =
                    Removal { slot: (hint.target, hint.key), version: hint.record.version };
                for (held, at) in held.iter().filter(|(held, _)| removal.removes(held)) {
                    state.held.remove(&held.key, at.place);
                }
                true
            }
            _ => false,
        }
    }

    /// Reads the current hint for this target and key.
    fn held(&mut self, target: NodeId, key: &Key, state: &State) -> Option<(Hint, Spot)> {
        for spot in state.held.candidates(Some(target), key) {
            match self.read(spot) {
                Ok(hint) if hint.key == *key => return Some((hint, spot)),
                Err(ReadError::Io(error)) => self.error = Some(error),
                _ => {}
            }
        }
        None
    }

    /// Fails if an earlier frame could not be reread, because its slot may now have two hints.
    pub(crate) fn finish(self) -> io::Result<()> {
        self.error.map_or(Ok(()), Err)
    }

    fn read(&mut self, Spot { place, bytes }: Spot) -> Result<Hint, ReadError> {
        let file = match &self.file {
            Some((segment, file)) if *segment == place.segment => file.clone(),
            _ => {
                let file = self.fs.open(&segment_path(&self.dir, place.segment))?;
                self.file.insert((place.segment, file)).1.clone()
            }
        };
        let mut buf = Vec::new();
        let (kind, payload) =
            read_frame(|buf, offset| file.read_at(buf, offset), place, bytes, &mut buf)?;
        hint_in(kind, buf, payload)
    }
}
