//! Selects the files of an archive that nothing needs any more.

use quorate_history::{Batch, Header, Retention};

use crate::archive::{Archive, files::Name};

/// Forgets the retired bases, and the change files that only they need. Returns the files that have nothing else.
pub(super) fn take_retired(archive: &mut Archive) -> Vec<Name> {
    let Some((bases, files)) = archive.catalog.take_retired() else { return Vec::new() };
    archive.places.retain(|number, _| !files.contains(number));
    // The name of a base can have a lower number than the base.
    let kept = archive.base_files.range(bases.end..).next();
    let first_kept = kept.and_then(|(number, (file, _))| file.name(*number).base_number());
    let bases = bases.start..first_kept.unwrap_or(bases.start);
    let is_retired = |name: &Name| match *name {
        Name::Changes(number) => files.contains(&number),
        Name::Pack(first, last) => files.contains(&first) && files.contains(&last),
        Name::Base(number) | Name::EncryptedBase(number) => bases.contains(&number),
    };
    let is_own = |name: &Name| name.last_file().or(name.base_number()) > archive.last_unidentified;
    archive.sizes.keys().copied().filter(is_retired).filter(is_own).collect()
}

/// Like [`take_retired`], as if `batch` had been saved. Only bases that stored files can restore count toward `keep`.
pub(super) fn retire_early(archive: &mut Archive, batch: &Batch, keep: Retention) -> Vec<Name> {
    let catalog = &mut archive.catalog;
    let is_usable = |it: &&Header| {
        it.chain.cluster == batch.chain.cluster && catalog.files().last() == Some(it.number)
    };
    let Some(mut last) = catalog.last().filter(is_usable).cloned() else { return Vec::new() };
    last.first_base = catalog.header_for(last.number + 1, batch, Some(keep)).first_base;
    catalog.add(last);
    take_retired(archive)
}

/// The bases whose follower was killed before it had saved the change file that names them.
pub(super) fn leftover_bases(archive: &Archive) -> Vec<Name> {
    // With any other damage, that file may only be lost, and the base still be of use.
    let Some(last) = archive.last_number() else { return Vec::new() };
    if archive.damages().len() > usize::from(archive.lacks_end) {
        return Vec::new();
    }
    let last_named = archive.base_files.last_key_value().map_or(0, |(number, _)| *number);
    let is_leftover =
        |name: &Name| name.base_number().is_some_and(|it| last_named < it && it <= last + 1);
    archive.sizes.keys().copied().filter(is_leftover).collect()
}
