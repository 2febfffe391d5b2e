use std::{fmt::Write, time::Duration};

use quorate_quorum::Quorum;
use quorate_record::{MAX_KEY_BYTES, NodeId};
use quorate_server::http::{
    Answer, HttpSettings,
    fuzzing::{Asked, asked, key, record, scan, shown_record},
};
use serde_json::Value;

use crate::{pieces::Pieces, within};

/// A query is refused, or gives parameters in range. The same query with all parameters written out gives the
/// same result. The first three bytes of the input are the quorums in the node's configuration.
pub fn http_params(input: &[u8]) {
    let Some((&[n, r, w], query)) = input.split_first_chunk() else { return };
    let Ok(query) = std::str::from_utf8(query) else { return };
    let n = usize::from(n % 5) + 1;
    let r_configured = usize::from(r) % n + 1;
    let w_configured = usize::from(w) % n + 1;
    let quorum =
        Quorum::new(n, r_configured, w_configured, r & 0x80 != 0).expect("the quorum is in range");
    let settings = HttpSettings::new(NodeId::new("n1").expect("a valid id"), quorum);

    let Asked { quorum, atomic, timeout, wait } = match asked(query, &settings) {
        Ok(asked) => asked,
        Err(answer) => return assert_refused(&answer, &[400]),
    };
    assert_eq!(quorum.n(), n);
    assert!((1..=n).contains(&quorum.r()) && (1..=n).contains(&quorum.w()), "{quorum:?}");
    assert!((Duration::from_millis(1)..=Duration::from_secs(60)).contains(&timeout), "{timeout:?}");
    if atomic {
        let majority = Quorum::majority(n);
        assert!(quorum.r() >= majority && quorum.w() >= majority && !quorum.sloppy(), "{quorum:?}");
    }
    let r = quorum.r();
    let w = quorum.w();
    let sloppy = quorum.sloppy();
    let timeout_ms = timeout.as_millis();
    let level = if atomic { "&consistency=atomic" } else { "" };
    let waiting = if wait { "&wait=owners" } else { "" };
    let explicit = format!("r={r}&w={w}&sloppy={sloppy}&timeout_ms={timeout_ms}{level}{waiting}");
    let again = asked(&explicit, &settings).ok();
    assert_eq!(again, Some(Asked { quorum, atomic, timeout, wait }), "{explicit}");
}

/// A path after `/kv/` is refused, or gives a key. The path with all bytes of that key encoded gives the same key.
pub fn http_key(input: &[u8]) {
    let Ok(raw) = std::str::from_utf8(input) else { return };
    let parsed = match within(2 * input.len() + 4096, || key(raw)) {
        Ok(parsed) => parsed,
        Err(answer) => return assert_refused(&answer, &[400]),
    };
    let len = parsed.as_bytes().len();
    assert!((1..=MAX_KEY_BYTES).contains(&len) && len <= raw.len(), "{len} bytes");
    let mut escaped = String::with_capacity(3 * len);
    for byte in parsed.as_bytes() {
        write!(escaped, "%{byte:02x}").expect("writing into memory cannot fail");
    }
    assert_eq!(key(&escaped).ok(), Some(parsed.clone()), "{escaped}");
    assert_eq!(key(&escaped.to_uppercase()).ok(), Some(parsed));
}

/// The same request of a stream is found to have two lengths, whatever the sizes of the chunks are.
pub fn http_head(input: &[u8]) {
    let Some(pieces) = Pieces::of(input) else { return };
    let bytes = pieces.whole;
    let whole = scan([bytes]);
    assert_eq!(scan(pieces.cut(bytes)), whole, "in chunks and whole");
    assert_eq!(scan(bytes.chunks(1)), whole, "byte by byte and whole");
    let (ambiguous, heads) = whole;
    assert!(ambiguous.is_none_or(|number| number == heads), "{ambiguous:?} of {heads}");
}

/// A record in JSON is refused, or is decoded. Encoding it again and decoding the result gives the same record.
pub fn http_json(input: &[u8]) {
    const MAX_BYTES: usize = 64;
    let (key, decoded) = match record(input, MAX_BYTES) {
        Ok(parsed) => parsed,
        Err(answer) => return assert_refused(&answer, &[400, 413]),
    };
    assert!(decoded.value.as_ref().is_none_or(|value| value.len() <= MAX_BYTES));
    let json = Value::Object(shown_record(&key, &decoded)).to_string();
    assert_eq!(record(json.as_bytes(), MAX_BYTES).ok(), Some((key, decoded)), "{json}");
}

#[track_caller]
fn assert_refused(answer: &Answer, statuses: &[u16]) {
    let status = answer.status().as_u16();
    assert!(statuses.contains(&status), "answered with {status}");
    let kind = answer.headers().get("content-type").map(|kind| kind.as_bytes());
    assert_eq!(kind, Some(&b"application/problem+json"[..]));
}
