//! The form in which the changes of an undo wait in a temporary file.

use std::io;

use quorate_history::KeyChange;
use quorate_record::{Key, Record, Sibling, Timestamp, Version, encode_record};

use crate::{
    archive::{
        ArchiveError,
        replay::{scratch, to_record, to_sibling},
        sorter::decode,
    },
    tape::{Items, Tape},
};

/// Appends the flags, and then the values of `before` and `after`, each list followed by a tombstone.
pub(super) fn write(change: KeyChange, tape: &mut Tape) -> io::Result<()> {
    let KeyChange { key, before, after, differs, was_rewritten, outlives_archive, lacks_page } =
        change;
    let mut encoded = Vec::new();
    tape.push(&[differs.into(), was_rewritten.into(), outlives_archive.into(), lacks_page.into()])?;
    for values in [before, after] {
        let end = Record::tombstone(Version::buried(Timestamp::ZERO));
        for record in values.into_iter().map(to_record).chain([end]) {
            encoded.clear();
            encode_record(&key, &record, &mut encoded);
            tape.push(&encoded)?;
        }
    }
    Ok(())
}

pub(super) fn read(items: &mut Items) -> Result<Option<KeyChange>, ArchiveError> {
    read_change(items).map_err(scratch(&std::env::temp_dir()))
}

fn read_change(items: &mut Items) -> io::Result<Option<KeyChange>> {
    let Some(flags) = items.next()? else { return Ok(None) };
    let (key, before) = read_values(items)?;
    let (_, after) = read_values(items)?;
    let [differs, was_rewritten, outlives_archive, lacks_page] =
        [0, 1, 2, 3].map(|index| flags[index] == 1);
    Ok(Some(KeyChange { key, before, after, differs, was_rewritten, outlives_archive, lacks_page }))
}

fn read_values(items: &mut Items) -> io::Result<(Key, Vec<Sibling>)> {
    let mut values = Vec::new();
    loop {
        let (key, record) = decode(&items.next()?.ok_or(io::ErrorKind::UnexpectedEof)?)?;
        let Some(value) = to_sibling(record) else { return Ok((key, values)) };
        values.push(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_read_as_they_were_written() {
        let mut value = Sibling::new("0000000000000001-n1.1".parse().unwrap(), "good".into());
        value.expires_ms = Some(9);
        let changes = [
            KeyChange::new(Key::new("a").unwrap(), [vec![value.clone()], vec![]], 5, false),
            KeyChange::new(Key::new("b").unwrap(), [vec![value.clone()], vec![value]], 5, true)
                .archived_until(7),
        ];
        let mut tape = Tape::new(&std::env::temp_dir());
        changes.iter().for_each(|it| write(it.clone(), &mut tape).unwrap());
        let mut items = tape.finish().unwrap().items();
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| read(&mut items).unwrap())), changes);
    }
}
