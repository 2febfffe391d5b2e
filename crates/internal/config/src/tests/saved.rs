//! Checks `nodes.json` as editors and shells save it: each variant is either read as intended or rejected with the
//! cause.

use std::fs;

use super::*;

const PLAIN: &str = r#"{
  "nodes": [
    {"id": "n1", "addr": "127.0.0.1:9001", "zone": "Zürich 東", "weight": 1.5},
    {"id": "n2", "addr": "127.0.0.1:9002", "zone": "Genève"}
  ],
  "n": 2, "timeout_ms": 1000, "hint_ttl_s": 10800,
  "max_value_bytes": 8388608, "sync": "50ms", "sloppy": false
}
"#;

fn saved(bytes: &[u8]) -> Result<ClusterConfig, ConfigErrors> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("nodes.json");
    fs::write(&path, bytes).unwrap();
    ClusterConfig::load(&path)
}

#[track_caller]
fn refused(bytes: &[u8], says: &[&str]) {
    let error = saved(bytes).unwrap_err().to_string();
    for words in says {
        assert!(error.contains(words), "{words:?} is missing in {error}");
    }
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

#[test]
fn each_way_to_save_the_same_text_gives_the_same_configuration() {
    let expected = ClusterConfig::parse(PLAIN).unwrap();
    assert_eq!(expected.nodes[0].zone.as_deref(), Some("Zürich 東"));
    let marked = format!("\u{feff}{PLAIN}");
    assert_eq!(ClusterConfig::parse(&marked).as_ref(), Ok(&expected), "as text");
    let crlf = PLAIN.replace('\n', "\r\n");
    let commented = PLAIN
        .replace("  \"n\": 2,", "  // one in each city\n  \"n\": 2, /* for now */")
        .replace("\"sloppy\": false\n", "\"sloppy\": false,\n")
        .replace("\"Genève\"}\n", "\"Genève\",},\n");
    for (form, bytes) in [
        ("UTF-8 with a byte order mark", marked.clone().into_bytes()),
        ("UTF-16, as PowerShell writes it", utf16(&marked, u16::to_le_bytes)),
        ("UTF-16, big endian", utf16(&marked, u16::to_be_bytes)),
        ("UTF-16 without a mark", utf16(PLAIN, u16::to_le_bytes)),
        ("CRLF", crlf.clone().into_bytes()),
        ("CR", PLAIN.replace('\n', "\r").into_bytes()),
        ("UTF-16 and CRLF", utf16(&format!("\u{feff}{crlf}"), u16::to_le_bytes)),
        ("no line break at the end", PLAIN.trim_end().into()),
        ("escapes", PLAIN.replace('ü', "\\u00fc").replace('東', "\\u6771").into_bytes()),
        ("comments and last commas", commented.into_bytes()),
    ] {
        assert_eq!(
            saved(&bytes).map_err(|error| error.to_string()),
            Ok(expected.clone()),
            "{form}"
        );
    }
}

#[test]
fn sizes_and_times_are_written_as_in_options() {
    let units = PLAIN
        .replace("1000", "\"1s\"")
        .replace("10800", "\"3h\"")
        .replace("8388608", "\"8MiB\"")
        .replace("\"50ms\"", "\"50 ms\"");
    assert_eq!(ClusterConfig::parse(&units), ClusterConfig::parse(PLAIN));
}

#[test]
fn what_cannot_be_read_is_refused_with_its_cause() {
    let latin1: Vec<u8> = PLAIN.replace('東', "").chars().map(|c| c as u8).collect();
    refused(&latin1, &["line 3, column 54", "Windows-1252", "save the file as UTF-8"]);
    refused(&PLAIN.replace('"', "“").into_bytes(), &["line 2, column 3", "“ (U+201C)"]);
    refused(&PLAIN.replacen(':', "：", 1).into_bytes(), &["line 2", "： (U+FF1A)", "character :"]);
    refused(&PLAIN.replace("  ", "\u{200b} ").into_bytes(), &["line 2, column 1", "U+200B"]);
    refused(
        &PLAIN.replace("\"n\": 2,", "\"n\": 2").into_bytes(),
        &["line 6", "a comma is missing"],
    );
    refused(&PLAIN.replace("9001\"", "9001").into_bytes(), &["line 3"]);
    refused(&PLAIN.as_bytes()[..200], &["missing"]);
    refused(&[PLAIN.as_bytes(), &[0; 100]].concat(), &["line 9, column 1", "NUL byte", "damaged"]);
    refused(&[0; 300], &["NUL byte"]);
    refused(b"", &["is empty"]);
    refused(b"\xef\xbb\xbf\r\n", &["is empty"]);
    refused(b"nodes:\n  - id: n1\n", &["line 1", "has no quotes"]);
}

#[test]
fn values_that_mean_something_else_than_they_say_are_refused() {
    for (from, to, says) in [
        ("\"n\": 2", "\"n\": \"2\"", "must be a whole number, 0 or greater, not a quoted string"),
        ("\"n\": 2", "\"n\": 2, \"n\": 1", "appears more than once"),
        ("\"n\": 2", "\"N\": 2", "did you mean n?"),
        ("1000", "\"1000\"", "has no unit"),
        ("8388608", "\"8MB\"", "are ambiguous"),
        ("false", "\"false\"", "must be true or false, not a quoted string"),
        ("false", "null", "omit the field to use its default"),
        ("\"n1\"", "\"ｎ1\"", "is not a valid node id"),
        ("127.0.0.1:9001", "１27.0.0.1:9001", "host names may contain only"),
        ("1.5", "NaN", "has no quotes"),
        ("\"50ms\"", "50", "must be a string, not a number"),
        ("1.5", "\"1,5\"", "must be a number, not a quoted string"),
        ("Genève", "Genève\n", "its closing \" is missing"),
    ] {
        let text = PLAIN.replacen(from, to, 1);
        assert_ne!(text, PLAIN);
        let error = ClusterConfig::parse(&text).unwrap_err().to_string();
        assert!(error.contains(says), "{to}: {error}");
        assert!(error.contains("line "), "{to}: {error}");
    }
}

#[test]
fn a_folder_and_a_missing_file_are_named() {
    let folder = tempfile::tempdir().unwrap();
    let error = ClusterConfig::load(folder.path()).unwrap_err().to_string();
    assert!(error.contains("is a directory, not a file"), "{error}");
    let error = ClusterConfig::load(folder.path().join("none.json")).unwrap_err().to_string();
    assert!(error.contains("none.json") && error.contains("No such file"), "{error}");
}
