//! Runs the laws on the committed corpus.

use std::{
    collections::BTreeSet,
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use quorate_laws::{LAWS, generate_message, read_corpus, variant_name};
use quorate_transport::decode_peer_message;

fn fuzz() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz")
}

/// The sorted file names in a directory.
fn names(directory: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).unwrap_or_else(|error| panic!("{directory:?}: {error}"));
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn no_input_of_the_corpus_violates_its_law() {
    for (name, law) in LAWS {
        for (input_name, input) in read_corpus(name) {
            let result = catch_unwind(AssertUnwindSafe(|| law(&input)));
            assert!(
                result.is_ok(),
                "{input_name} in tests/fuzz/corpus/{name}.txt violates its law"
            );
        }
    }
}

#[test]
fn each_law_has_a_fuzz_target_and_a_corpus() {
    let laws: BTreeSet<_> = LAWS.iter().map(|(name, _)| (*name).to_owned()).collect();
    let files: BTreeSet<_> = laws.iter().map(|law| format!("{law}.txt")).collect();
    assert_eq!(names(&fuzz().join("corpus")), files);
    let targets = names(&fuzz().join("fuzz_targets"));
    let targets: BTreeSet<_> =
        targets.iter().map(|file| file.strip_suffix(".rs").unwrap().to_owned()).collect();
    assert_eq!(targets, laws);
    for (name, _) in LAWS {
        assert!(!read_corpus(name).is_empty(), "{name} has no corpus");
    }
}

fn corpus(law: &str) -> impl Iterator<Item = Bytes> {
    read_corpus(law).into_values().map(Bytes::from)
}

/// The names of all messages that can be encoded, in each format in which they exist.
fn encodable_variants() -> BTreeSet<String> {
    let groups = [
        ("base_request_", "Ping Status RaiseFloor Put Get Version Merge Digests Overview Sketches"),
        ("base_request_", "ListStamps Fetch"),
        ("base_response_", "Pong Status Floor Uncounted Put Found Version Merged Digests Overview"),
        ("base_response_", "Sketches Stamps Fetched Refused"),
        ("tagged_request_", "RaiseLevel PromiseToSettle WriteBack ListPromises ListKeys"),
        ("tagged_request_", "Watch Usage Relay"),
        ("tagged_request_Layout", "Latest Learn Prepare Accept Votes Progress Join"),
        ("tagged_response_", "Uncounted Put Level Promised ConditionFailed Below Promises Keys"),
        ("tagged_response_", "Changed Usage Relayed Refused Unsupported"),
        ("tagged_response_Layout", "Epoch Noted Promised Accepted Outvoted Votes Progress"),
    ];
    groups
        .into_iter()
        .flat_map(|(prefix, names)| names.split(' ').map(move |name| format!("{prefix}{name}")))
        .collect()
}

#[test]
fn the_message_corpus_covers_every_variant() {
    let messages = corpus("message").filter_map(|bytes| decode_peer_message(&bytes).ok());
    let covered: BTreeSet<_> = messages.map(|message| variant_name(&message)).collect();
    let mut expected = encodable_variants();
    expected.extend(["tagged_request_Unknown", "tagged_response_Unknown"].map(String::from));
    assert_eq!(covered, expected);
}

#[test]
fn the_any_message_corpus_generates_every_encodable_variant() {
    let messages = corpus("any_message").filter_map(|input| generate_message(&input));
    let covered: BTreeSet<_> = messages.map(|message| variant_name(&message)).collect();
    assert_eq!(covered, encodable_variants());
}
