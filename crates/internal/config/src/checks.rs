use std::{fmt::Display, str::FromStr, time::Duration};

use super::{MIN_SECRET_CHARS, Secret};

/// The upper bound for settings that count requests, connections or records.
pub(super) const MAX_LIMIT: u64 = 1_000_000;

/// The upper bound for durations: ten years.
pub(super) const MAX_SPAN: Duration = Duration::from_hours(10 * 366 * 24);

/// The maximum size of a token, in bytes.
const MAX_TOKEN_BYTES: usize = 4096;

/// The maximum length of a cluster secret, in characters.
const MAX_SECRET_CHARS: usize = 1024;

const MAX_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn check_host(host: String) -> Result<String, String> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    let fits = (1..=255).contains(&host.len()) && host.bytes().all(plain);
    if fits {
        Ok(host)
    } else {
        Err(format!("{host:?} is not a host name; use a name like \"db.example\""))
    }
}

/// Validates a list of one or two secrets.
pub(super) fn check_secrets(secrets: Vec<&str>) -> Result<Vec<Secret>, String> {
    match secrets.len() {
        1 | 2 => secrets.into_iter().map(check_secret).collect(),
        0 => Err("is empty".to_owned()),
        count => Err(format!(
            "has {count} secrets; at most two are allowed, which is enough for rotation"
        )),
    }
}

/// Validates a secret, which must be usable in an HTTP header. Error messages never include the secret.
pub(super) fn check_secret(text: &str) -> Result<Secret, String> {
    if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("a secret must consist of visible ASCII characters, without spaces".to_owned());
    }
    let chars = text.len();
    if chars < MIN_SECRET_CHARS {
        return Err(format!(
            "has {chars} characters, but a secret needs at least {MIN_SECRET_CHARS}"
        ));
    }
    if chars > MAX_SECRET_CHARS {
        return Err(format!(
            "has {chars} characters, but a secret may have at most {MAX_SECRET_CHARS}"
        ));
    }
    Ok(Secret::new(text))
}

pub(super) fn check_token(token: String) -> Result<String, String> {
    let fits = (1..=MAX_TOKEN_BYTES).contains(&token.len())
        && token.bytes().all(|byte| byte.is_ascii_graphic());
    if fits {
        Ok(token)
    } else {
        Err("a token must be 1 to 4096 visible ASCII characters, without spaces".to_owned())
    }
}

pub(super) fn check_timeout(timeout: Duration) -> Result<Duration, String> {
    if (Duration::from_millis(1)..=MAX_TIMEOUT).contains(&timeout) {
        return Ok(timeout);
    }
    Err(format!("must be 1 ms to {} s", MAX_TIMEOUT.as_secs()))
}

pub(super) fn check_script_time(limit: Duration) -> Result<Duration, String> {
    // Two runs must fit into the longest timeout.
    let max = MAX_TIMEOUT / 3;
    if (Duration::from_millis(1)..=max).contains(&limit) {
        return Ok(limit);
    }
    Err(format!("must be 1 ms to {} s", max.as_secs()))
}

pub(super) fn check_ae_interval(interval: Duration) -> Result<Duration, String> {
    if (Duration::from_millis(10)..=Duration::from_hours(24)).contains(&interval) {
        return Ok(interval);
    }
    Err("must be 10 ms to 24 h; to disable anti-entropy, set anti_entropy to false".to_owned())
}

pub(super) fn check_skew(skew: Duration) -> Result<u64, String> {
    if (Duration::from_millis(1)..=Duration::from_hours(1)).contains(&skew) {
        return Ok(u64::try_from(skew.as_millis()).expect("an hour in milliseconds fits in a u64"));
    }
    Err("must be 1 ms to 1 h".to_owned())
}

pub(super) fn check_ae_max(max: usize) -> Result<usize, String> {
    within(max, 1, to_usize(MAX_LIMIT), "to disable anti-entropy, set anti_entropy to false")
}

pub(super) fn within(count: usize, least: usize, most: usize, why: &str) -> Result<usize, String> {
    if (least..=most).contains(&count) {
        return Ok(count);
    }
    Err(format!("{count} is out of range: {least} to {most} ({why})"))
}

pub(super) fn to_usize(limit: u64) -> usize {
    usize::try_from(limit).expect("limits fit in 32 bits")
}

pub(super) fn parsed<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    // The message quotes the text, which may be a URL with a password.
    text.parse().map_err(|error: T::Err| match text.rsplit_once('@') {
        Some((login, _)) => error.to_string().replace(&format!("{login}@"), "***@"),
        None => error.to_string(),
    })
}
