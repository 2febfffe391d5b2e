use std::{
    fmt::{Display, Write},
    time::Duration,
};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use crate::{GetOptions, PutOptions, Quorums, content::Expiry};

pub(crate) const TRANSACTION_PATH: &str = "/transaction";

const PLAIN: &str = "consistency=plain";

/// The maximum timeout that a node accepts.
const MAX_TIMEOUT_MS: u128 = 60_000;

/// The characters of a key that are percent-encoded in a path.
const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

/// The characters to encode in a key that contains a `.` or `..` segment. Slashes are encoded too,
/// because proxies would otherwise resolve those segments and change the key.
const ENCODED_WITH_SLASHES: &AsciiSet = &ENCODED.add(b'/');

/// The path and query of a write. `options` override the client's `defaults`.
pub(crate) fn of_write(
    key: &[u8],
    options: &PutOptions,
    defaults: Quorums,
    expiry: Option<Expiry>,
) -> String {
    // The node reports the owners that lack the write when its own deadline expires, so that
    // deadline must come before the client's.
    let reserve =
        |after: Duration| if options.wait_for_owners { after / 10 } else { Duration::ZERO };
    let timeout = options.timeout.map(|after| after - reserve(after));
    let PutOptions { w, sloppy, consistency, wait_for_owners, .. } = *options;
    let consistency = consistency.or(defaults.consistency);
    let quorums = Quorums { consistency, w: w.or(defaults.w), ..defaults };
    let target = of_key(key, quorums, sloppy, timeout, wait_for_owners);
    let expiry = expiry.map(Expiry::parameter);
    expiry.into_iter().fold(target, |target, (name, ms)| with_parameter(target, name, ms))
}

/// The path and query of a read. `options` override the client's `defaults`.
pub(crate) fn of_read(key: &[u8], options: &GetOptions, defaults: Quorums) -> String {
    let GetOptions { r, sloppy, consistency, timeout } = *options;
    let consistency = consistency.or(defaults.consistency);
    let quorums = Quorums { consistency, r: r.or(defaults.r), ..defaults };
    of_key(key, quorums, sloppy, timeout, false)
}

/// The path and query of a batch. `options` override the client's `defaults`.
pub(crate) fn of_batch(options: &PutOptions, defaults: Quorums) -> String {
    let options = PutOptions { wait_for_owners: false, ..*options };
    of_write(b"x", &options, defaults, None).replacen("/kv/x", "/batch", 1)
}

/// The path and query of a transaction. It is always atomic, so the client's default quorums do not apply.
pub(crate) fn of_transaction(options: &PutOptions) -> String {
    // The node knows whether a transaction that has timed out can still commit, so its deadline comes first.
    let options = PutOptions { timeout: options.timeout.map(|it| it - it / 10), ..*options };
    of_write(b"x", &options, Quorums::default(), None).replacen("/kv/x", TRANSACTION_PATH, 1)
}

/// Appends a query parameter to `target`.
pub(crate) fn with_parameter(mut target: String, name: &str, value: impl Display) -> String {
    let mark = if target.contains('?') { '&' } else { '?' };
    write!(target, "{mark}{name}={value}").expect("writing into memory cannot fail");
    target
}

fn of_key(
    key: &[u8],
    Quorums { consistency, r, w, local, plain }: Quorums,
    sloppy: Option<bool>,
    timeout: Option<Duration>,
    wait: bool,
) -> String {
    let mut target = String::with_capacity("/kv/".len() + key.len());
    target.push_str("/kv/");
    let has_dot_segment = key.split(|&byte| byte == b'/').any(|part| matches!(part, b"." | b".."));
    let encoded = if has_dot_segment { ENCODED_WITH_SLASHES } else { ENCODED };
    target.extend(percent_encode(key, encoded));
    let is_local =
        local && consistency.is_none() && r.is_none() && w.is_none() && sloppy != Some(true);
    let parameters = [
        r.map(|r| format!("r={r}")),
        w.map(|w| format!("w={w}")),
        sloppy.map(|sloppy| format!("sloppy={sloppy}")),
        consistency.map(|level| format!("consistency={level}")),
        is_local.then(|| "consistency=local".to_owned()),
        (plain && consistency.is_none() && !is_local).then(|| PLAIN.to_owned()),
        timeout
            .map(|timeout| format!("timeout_ms={}", timeout.as_millis().clamp(1, MAX_TIMEOUT_MS))),
        wait.then(|| "wait=owners".to_owned()),
    ];
    for (parameter, mark) in parameters.into_iter().flatten().zip("?&&&&&".chars()) {
        write!(target, "{mark}{parameter}").expect("writing into memory cannot fail");
    }
    target
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Consistency, Replicas};

    fn of_read(key: &[u8], options: &GetOptions) -> String {
        super::of_read(key, options, Quorums::default())
    }

    fn of_write(key: &[u8], options: &PutOptions, expiry: Option<Expiry>) -> String {
        super::of_write(key, options, Quorums::default(), expiry)
    }

    #[test]
    fn the_options_of_a_call_override_the_defaults_of_the_client() {
        let r = Some(Replicas::All);
        let w = Some(Replicas::One);
        let defaults =
            Quorums { consistency: Some(Consistency::Quorum), r, w, ..Quorums::default() };
        let get = GetOptions { consistency: Some(Consistency::Eventual), ..GetOptions::default() };
        assert_eq!(super::of_read(b"k", &get, defaults), "/kv/k?r=all&w=one&consistency=eventual");
        let put = PutOptions { w: Some(Replicas::Count(2)), ..PutOptions::default() };
        assert_eq!(of_batch(&put, defaults), "/batch?r=all&w=2&consistency=quorum");
    }

    #[test]
    fn bytes_of_keys_are_encoded_except_for_slashes() {
        for (key, path) in [
            (&b"cat"[..], "/kv/cat"),
            (b"a//b/...", "/kv/a//b/..."),
            (b"AZaz09-._~", "/kv/AZaz09-._~"),
            (b"a b?c#d%e+f", "/kv/a%20b%3Fc%23d%25e%2Bf"),
            (b"\0\xff\xc3\xa9", "/kv/%00%FF%C3%A9"),
        ] {
            assert_eq!(of_write(key, &PutOptions::default(), None), path);
        }
    }

    #[test]
    fn the_slashes_of_a_key_with_dot_segments_are_encoded() {
        for (key, path) in [
            (&b"dir/../other"[..], "/kv/dir%2F..%2Fother"),
            (b"../other", "/kv/..%2Fother"),
            (b"a/b/.", "/kv/a%2Fb%2F."),
            (b"a/.b/c..", "/kv/a/.b/c.."),
            (b"..", "/kv/.."),
        ] {
            assert_eq!(of_read(key, &GetOptions::default()), path);
        }
    }

    #[test]
    fn the_query_has_only_the_options_that_are_set() {
        let timeout = Some(Duration::from_millis(800));
        let consistency = Some(Consistency::Atomic);
        let w = Some(Replicas::All);
        let sloppy = Some(false);
        let put = PutOptions { w, sloppy, consistency, timeout, wait_for_owners: false };
        assert_eq!(
            of_write(b"k", &put, None),
            "/kv/k?w=all&sloppy=false&consistency=atomic&timeout_ms=800"
        );
        let put = PutOptions { wait_for_owners: true, ..PutOptions::default() };
        assert_eq!(of_write(b"k", &put, None), "/kv/k?wait=owners");
        let ttl = Some(Expiry::AfterMs(9_000));
        assert_eq!(of_write(b"k", &put, ttl), "/kv/k?wait=owners&ttl_ms=9000");
        let time = Some(Expiry::AtMs(7));
        assert_eq!(of_write(b"k", &PutOptions::default(), time), "/kv/k?expires_ms=7");
        let put = PutOptions { timeout, ..put };
        assert_eq!(of_write(b"k", &put, None), "/kv/k?timeout_ms=720&wait=owners");
        let get = GetOptions { r: Some(Replicas::Count(2)), ..GetOptions::default() };
        assert_eq!(of_read(b"k", &get), "/kv/k?r=2");
        let get = GetOptions { timeout: Some(Duration::ZERO), ..GetOptions::default() };
        assert_eq!(of_read(b"k", &get), "/kv/k?timeout_ms=1");
        let get = GetOptions { timeout: Some(Duration::MAX), ..GetOptions::default() };
        assert_eq!(of_read(b"k", &get), "/kv/k?timeout_ms=60000");
    }
}
