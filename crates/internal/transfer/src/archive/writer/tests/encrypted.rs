use super::*;
use crate::{
    archive::files::{compressed, decompressed},
    store::generate,
};

fn encrypted(recipients: &Recipients, seconds: Range<u64>) -> Fixture {
    let fixture = Fixture::new();
    let mut writer = fixture.try_writer(0, recipients).unwrap();
    save_base(&mut writer, seconds.start);
    save(&mut writer, seconds.start + 1..seconds.end);
    fixture
}

fn error(archive: &mut Archive, at_s: u64) -> String {
    rehearse(archive, at_s, &mut drop).unwrap_err().with_cause()
}

#[test]
fn only_the_private_key_reads_the_contents_and_a_follower_needs_none() {
    let (recipients, identities) = generate();
    let (_, other) = generate();
    let fixture = encrypted(&recipients, 100..103);
    for path in fixture.files().values() {
        let bytes = fs::read(path).unwrap();
        let starts = (0..bytes.len()).filter_map(|start| decompressed(&bytes[start..]).ok());
        assert!(
            starts.chain([bytes.clone().into()]).all(|it| !it.windows(6).any(|it| it == b"secret"))
        );
    }
    assert_eq!(keys(&mut fixture.open_with(&identities), 102), 3);
    assert!(error(&mut fixture.open(), 102).contains("it is encrypted"));
    assert!(error(&mut fixture.open_with(&other), 102).contains(&recipients.hints()[0]));

    let unencrypted = fixture.try_writer(0, &Recipients::default());
    assert!(matches!(unencrypted, Err(ArchiveError::NeedsRecipients(_))));
    let writer = fixture.try_writer(0, &recipients).unwrap();
    assert!(writer.follower().chain().is_some() && !writer.has_earlier_keys());
}

#[test]
fn a_changed_byte_is_damage_with_and_without_the_key() {
    let (recipients, identities) = generate();
    let fixture = encrypted(&recipients, 100..101);
    for (name, path) in fixture.files() {
        let intact = fs::read(&path).unwrap();
        // The first ten bytes of a gzip member have a time and a system, which mean nothing.
        for (place, identities) in
            (10..intact.len()).step_by(37).zip([&identities, &Identities::default()].iter().cycle())
        {
            let mut bytes = intact.clone();
            bytes[place] ^= 1;
            fs::write(&path, bytes).unwrap();
            let mut scanned = Archive::open_or_empty(&fixture.store.inner, identities).unwrap();
            scanned.verify(&mut drop).unwrap();
            assert!(damages(&scanned).contains(&name.to_string()), "{name}, {place}");
            assert_eq!(spans(&scanned), []);
        }
        fs::write(&path, intact).unwrap();
    }
}

#[test]
fn a_header_that_was_rewritten_with_valid_checksums_is_rejected() {
    let (recipients, identities) = generate();
    let fixture = encrypted(&recipients, 100..102);
    let path = fixture.files().into_values().nth(1).unwrap();
    let bytes = fs::read(&path).unwrap();
    let line = String::from_utf8(decompressed(&bytes).unwrap().into()).unwrap();
    let rest = &bytes[compressed(line.as_bytes()).unwrap().len()..];
    let [real, forged] = [101, 200].map(|it| format!("\"complete\":\"{:016x}\"", at(it).bits()));
    fs::write(
        &path,
        [&compressed(line.replace(&real, &forged).as_bytes()).unwrap(), rest].concat(),
    )
    .unwrap();

    let mut archive = fixture.open_with(&identities);
    assert_eq!(spans(&archive), [(100, 200)]);
    assert!(error(&mut archive, 200).contains("cannot restore"));
    assert!(damages(&archive).contains("its header is not the one that was encrypted"));
}

#[test]
fn new_keys_call_for_a_base_until_the_latest_second_needs_no_old_one() {
    let (old, old_identity) = generate();
    let (new, new_identity) = generate();
    let fixture = encrypted(&old, 100..103);
    for (second, has_base) in [(103, false), (105, true)] {
        let mut writer = fixture.try_writer(0, &new).unwrap();
        assert!(writer.has_earlier_keys());
        save(&mut writer, second..second + 1);
        has_base.then(|| save_base(&mut writer, second + 1));
    }
    assert!(!fixture.try_writer(0, &new).unwrap().has_earlier_keys());
    assert_eq!(spans(&fixture.open()), [(100, 106)]);
    assert_eq!(keys(&mut fixture.open_with(&old_identity), 102), 3);
    assert_eq!(keys(&mut fixture.open_with(&new_identity), 106), 1);
}

#[test]
fn an_unencrypted_file_cannot_continue_an_encrypted_archive() {
    let (recipients, identities) = generate();
    let fixture = encrypted(&recipients, 100..102);
    let mut forger = fixture.try_writer(0, &recipients).unwrap();
    forger.recipients = Recipients::default();
    save(&mut forger, 102..105);
    let mut archive = fixture.open_with(&identities);
    assert!(damages(&archive).contains("it is not encrypted") && archive.is_cut_short());
    assert_eq!((spans(&archive), keys(&mut archive, 101)), (vec![(100, 101)], 2));
}
