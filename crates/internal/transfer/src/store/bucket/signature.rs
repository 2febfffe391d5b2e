//! Signs a request with AWS Signature Version 4. Everything is in headers, because proxies log URLs.

use std::{collections::BTreeMap, time::SystemTime};

use aws_lc_rs::{digest, hmac};
use hyper::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::{call::Call, credentials::Credentials};

const ESCAPED_IN_QUERY: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED_IN_QUERY.remove(b'/');

/// The URL of a call, in the canonical form that is signed.
pub(super) fn url(bucket_url: &str, call: &Call) -> String {
    let mut url = format!("{bucket_url}/{}", utf8_percent_encode(&call.key, ESCAPED_IN_PATH));
    for (index, (name, value)) in call.query.iter().enumerate() {
        let separator = if index == 0 { '?' } else { '&' };
        url += &format!("{separator}{name}={}", utf8_percent_encode(value, ESCAPED_IN_QUERY));
    }
    url
}

/// All headers of a call except `host`. Returns `None` if the URL or the time is invalid.
pub(super) fn signed_headers(
    call: &Call,
    url: &str,
    credentials: &Credentials,
    region: &str,
    time: SystemTime,
) -> Option<BTreeMap<&'static str, String>> {
    let second = time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs().try_into().ok()?;
    let time = jiff::Timestamp::from_second(second).ok()?.to_string().replace(['-', ':'], "");
    let uri = url.parse::<Uri>().ok()?;
    let payload = sha256(&call.body);
    let mut headers = call.headers.clone();
    headers.insert("host", uri.authority()?.to_string());
    headers.insert("x-amz-content-sha256", payload.clone());
    headers.insert("x-amz-date", time.clone());
    headers.extend(credentials.token.clone().map(|it| ("x-amz-security-token", it)));

    // A caching proxy drops or changes the range.
    let signed = || headers.iter().filter(|(name, _)| **name != "range");
    let lines: String = signed().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let names = signed().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let path = uri.path();
    let query = uri.query().unwrap_or_default();
    let request = format!("{}\n{path}\n{query}\n{lines}\n{names}\n{payload}", call.method);
    let scope = format!("{}/{region}/s3/aws4_request", &time[..8]);
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(request.as_bytes()));
    let secret = format!("AWS4{}", credentials.secret).into_bytes();
    let signature = hex(&scope.split('/').chain([&*text]).fold(secret, |key, part| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
    }));

    let key = &credentials.key;
    headers.remove("host");
    headers.insert(
        "authorization",
        format!("AWS4-HMAC-SHA256 Credential={key}/{scope}, SignedHeaders={names}, Signature={signature}"),
    );
    Some(headers)
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|it| format!("{it:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hyper::Method;

    use super::*;

    #[test]
    fn the_signature_is_that_of_the_example_in_the_s3_reference() {
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        let credentials = Credentials::new("id".into(), secret.into(), None);
        let call =
            Call::new(Method::GET, String::new()).query("prefix", "J").query("max-keys", "2");
        let url = url("https://examplebucket.s3.amazonaws.com", &call);
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(1_369_353_600);
        let headers = signed_headers(&call, &url, &credentials, "us-east-1", time).unwrap();
        let expected = "=34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7";
        assert!(headers["authorization"].ends_with(expected));
    }
}
