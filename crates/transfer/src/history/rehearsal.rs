//! Restores a second without a cluster, to prove that an archive can.

use super::{
    Archive, ArchiveError, ReadProgress, Selection,
    replay::{KeyValues, Replay, is_live},
};

/// Computes the state at a second, as an import does, and returns the number of keys that had a value then.
///
/// # Errors
/// [`ArchiveError`].
pub fn rehearse(
    archive: &mut Archive,
    at_s: u64,
    progress: &mut dyn FnMut(ReadProgress),
) -> Result<u64, ArchiveError> {
    let (replay, _) = Replay::load(archive, &[at_s * 1_000], &Selection::default(), progress)?;
    let (mut states, mut keys) = (replay.finish()?, 0);
    while let Some(KeyValues { at, .. }) = states.next()? {
        keys += u64::from(at[0].iter().any(|it| is_live(it, 1_000 * at_s)));
    }
    Ok(keys)
}
