//! Query parameters.

use std::time::Duration;

use quorate_node::{BoundedAdd, Consistency, Expiry, Replicas, RequestOptions};

use super::{
    key_path,
    problem::{Problem, shortened},
    value::{self, Ttl},
    value_form::Encoding,
};

/// The query parameters of a `/kv/{key}` request. The node validates their ranges and checks for
/// conflicts between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyParams {
    pub(super) options: RequestOptions,
    pub(super) wait_for_owners: bool,
    pub(super) expiry: Option<Expiry>,
    /// How long a read waits for a change.
    pub(super) poll_wait: Option<Duration>,
    /// Whether a read returns all values and a context, and a write must have a context.
    pub(super) siblings: bool,
    /// Whether the request has `ttl_ms=none`, which removes an expiry.
    pub(super) removes_expiry: bool,
    /// The number to add to a counter, and the bounds of the sum.
    pub(super) add: Option<BoundedAdd>,
    /// The form of the values in the response to a batch or a transaction.
    pub(super) encoding: Encoding,
    /// Whether the reads of a batch return the root of a collection instead of its elements.
    pub(super) is_stored: bool,
}

impl KeyParams {
    pub(super) fn check_not_stored(&self) -> Result<(), Problem> {
        if self.is_stored {
            Err(Problem::bad("stored", "allowed only in POST /batch"))
        } else {
            Ok(())
        }
    }

    /// Rejects the parameters that only an update has.
    pub(super) fn check_no_update(&self) -> Result<(), Problem> {
        if self.add.is_some() {
            return Err(Problem::bad("add", "allowed only in POST /kv/{key}"));
        }
        if self.removes_expiry {
            return Err(Problem::bad(
                "ttl_ms",
                "must be a whole number of milliseconds; only a PATCH accepts `none`",
            ));
        }
        Ok(())
    }
}

/// Parses the query of a request for a key.
///
/// # Errors
/// `400` for an unknown, repeated or malformed parameter.
pub(super) fn of_key(query: &str) -> Result<KeyParams, Problem> {
    let params = of_items(query)?;
    if params.encoding == Encoding::Text {
        return Err(Problem::bad("text", "allowed only in POST /batch and POST /transaction"));
    }
    params.check_not_stored()?;
    Ok(params)
}

/// Parses the query of a batch or a transaction, like [`of_key`].
pub(super) fn of_items(query: &str) -> Result<KeyParams, Problem> {
    let names = [
        "r",
        "w",
        "sloppy",
        "timeout_ms",
        "consistency",
        "wait",
        "ttl_ms",
        "expires_ms",
        "copied_expires_ms",
        "wait_ms",
        "siblings",
        "add",
        "min",
        "max",
        "text",
        "stored",
    ];
    let [
        r,
        w,
        sloppy,
        timeout,
        consistency,
        wait,
        ttl_ms,
        expires_ms,
        copied_ms,
        poll_wait,
        siblings,
        add,
        min,
        max,
        text,
        stored,
    ] = named(query, names)?;
    let options = RequestOptions {
        r: r.map(|text| replicas("r", &text)).transpose()?,
        w: w.map(|text| replicas("w", &text)).transpose()?,
        sloppy: sloppy.map(|text| flag("sloppy", &text)).transpose()?,
        timeout: timeout.map(|text| duration("timeout_ms", &text)).transpose()?,
        consistency: consistency.map(|text| level(&text)).transpose()?,
        ..RequestOptions::default()
    };
    if wait.as_ref().is_some_and(|text| text != b"owners") {
        return Err(Problem::bad("wait", "must be `owners`"));
    }
    let ttl = ttl_ms.map(|text| ttl(&text)).transpose()?;
    let expires_ms = expires_ms.map(|text| millis("expires_ms", &text)).transpose()?;
    let copied_ms = copied_ms.map(|text| millis("copied_expires_ms", &text)).transpose()?;
    let (expiry, removes_expiry) = value::expiry(ttl, expires_ms, copied_ms)?;
    let number = |name, text: Option<Vec<u8>>| text.map(|text| integer(name, &text)).transpose();
    let add = number("add", add)?;
    let min = number("min", min)?;
    let max = number("max", max)?;
    if add.is_none() && min.or(max).is_some() {
        let name = if min.is_some() { "min" } else { "max" };
        return Err(Problem::bad(name, "allowed only together with add"));
    }
    let is_text = text.map_or(Ok(false), |text| flag("text", &text))?;
    Ok(KeyParams {
        options,
        wait_for_owners: wait.is_some(),
        expiry,
        removes_expiry,
        add: add.map(|by| BoundedAdd::new(by, min, max)),
        encoding: if is_text { Encoding::Text } else { Encoding::Base64 },
        is_stored: stored.map_or(Ok(false), |text| flag("stored", &text))?,
        poll_wait: poll_wait.map(|text| duration("wait_ms", &text)).transpose()?,
        siblings: siblings.map_or(Ok(false), |text| flag("siblings", &text))?,
    })
}

/// Returns the percent-decoded values of the parameters in `names`, in the same order.
///
/// # Errors
/// `400` if a parameter is unknown, repeated or badly encoded.
pub(super) fn named<const COUNT: usize>(
    query: &str,
    names: [&'static str; COUNT],
) -> Result<[Option<Vec<u8>>; COUNT], Problem> {
    let mut values = [const { None }; COUNT];
    if query.is_empty() {
        return Ok(values);
    }
    for pair in query.split('&') {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let place = names.iter().position(|known| *known == name).ok_or_else(|| {
            Problem::bad(name, format!("unknown parameter {:?}", shortened(name)))
        })?;
        if value.contains('+') {
            // `+` is ambiguous: form encoders use it for a space, other clients for a literal plus.
            return Err(Problem::bad(
                name,
                "+ is ambiguous: encode a space as %20 and a plus as %2B",
            ));
        }
        let value = key_path::decoded(value)
            .ok_or_else(|| Problem::bad(name, "invalid percent-encoding"))?;
        if values[place].replace(value.into_owned()).is_some() {
            return Err(Problem::bad(name, "given more than once"));
        }
    }
    Ok(values)
}

fn replicas(name: &'static str, text: &[u8]) -> Result<Replicas, Problem> {
    match text {
        b"one" => Ok(Replicas::Count(1)),
        b"quorum" => Ok(Replicas::Majority),
        b"all" => Ok(Replicas::All),
        _ => number(text)
            .and_then(|number| usize::try_from(number).ok().map(Replicas::Count))
            .ok_or_else(|| Problem::bad(name, "must be a number, `one`, `quorum` or `all`")),
    }
}

/// Parses a boolean parameter.
pub(super) fn flag(name: &'static str, text: &[u8]) -> Result<bool, Problem> {
    // Accept the spellings that common languages produce.
    match text.to_ascii_lowercase().as_slice() {
        b"true" | b"1" | b"yes" | b"on" => Ok(true),
        b"false" | b"0" | b"no" | b"off" => Ok(false),
        _ => Err(Problem::bad(name, "must be `true` or `false`")),
    }
}

/// Parses a duration in milliseconds.
pub(super) fn duration(name: &'static str, text: &[u8]) -> Result<Duration, Problem> {
    millis(name, text).map(Duration::from_millis)
}

fn millis(name: &'static str, text: &[u8]) -> Result<u64, Problem> {
    number(text).ok_or_else(|| Problem::bad(name, "must be a whole number of milliseconds"))
}

fn ttl(text: &[u8]) -> Result<Ttl, Problem> {
    if text == b"none" { Ok(Ttl::None) } else { millis("ttl_ms", text).map(Ttl::Ms) }
}

fn integer(name: &'static str, text: &[u8]) -> Result<i64, Problem> {
    let text = std::str::from_utf8(text).ok().filter(|text| !text.starts_with('+'));
    let number = text.and_then(|text| text.parse().ok());
    number.ok_or_else(|| Problem::bad(name, "must be a signed 64-bit integer"))
}

fn level(text: &[u8]) -> Result<Consistency, Problem> {
    match text {
        b"eventual" => Ok(Consistency::Eventual),
        b"quorum" => Ok(Consistency::Quorum),
        b"atomic" => Ok(Consistency::Atomic),
        b"local" => Ok(Consistency::Local),
        b"plain" => Ok(Consistency::Plain),
        _ => Err(Problem::bad(
            "consistency",
            "must be `eventual`, `local`, `plain`, `quorum` or `atomic`",
        )),
    }
}

/// Parses a number that consists of digits only. `str::parse` would also accept a leading `+`.
pub(super) fn number(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?;
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_numbers_or_words() {
        for (query, r, w) in [
            ("", None, None),
            ("r=quorum&w=one", Some(Replicas::Majority), Some(Replicas::Count(1))),
            ("r=all&w=2", Some(Replicas::All), Some(Replicas::Count(2))),
            ("r=%32", Some(Replicas::Count(2)), None),
        ] {
            let options = of_key(query).unwrap().options;
            assert_eq!((options.r, options.w), (r, w), "{query}");
        }
    }

    #[test]
    fn booleans_are_accepted_as_common_languages_write_them() {
        let sloppy = |text| of_key(&format!("sloppy={text}")).unwrap().options.sloppy;
        assert_eq!(["true", "True", "TRUE", "1", "yes", "on"].map(sloppy), [Some(true); 6]);
        assert_eq!(["false", "False", "0", "no", "Off"].map(sloppy), [Some(false); 5]);
    }

    #[test]
    fn a_plus_may_mean_a_space_and_is_rejected_everywhere() {
        for query in ["key=two+words", "key=+", "key=a%20b+c"] {
            let problem = named(query, ["key"]).unwrap_err();
            assert_eq!(problem.status(), 400);
            assert!(problem.detail().contains("%20") && problem.detail().contains("%2B"));
        }
        assert_eq!(named("key=two%20%2Bwords", ["key"]).unwrap(), [Some(b"two +words".to_vec())]);
    }

    #[test]
    fn an_unknown_repeated_or_malformed_parameter_is_rejected_by_name() {
        for (query, parameter) in [
            ("q=1", "q"),
            ("R=1", "R"),
            ("r=1&r=1", "r"),
            ("w=+1", "w"),
            ("w=%2B1", "w"),
            ("w=-1", "w"),
            ("w=", "w"),
            ("w", "w"),
            ("w=99999999999999999999", "w"),
            ("sloppy=2", "sloppy"),
            ("sloppy=", "sloppy"),
            ("timeout_ms=1e3", "timeout_ms"),
            ("consistency=strong", "consistency"),
            ("r=%3", "r"),
            ("wait=all", "wait"),
            ("ttl_ms=60s", "ttl_ms"),
            ("expires_ms=5&ttl_ms=5", "expires_ms"),
            ("expires_ms=5&ttl_ms=none", "expires_ms"),
            ("add=", "add"),
            ("add=1.0", "add"),
            ("add=%2B1", "add"),
            ("add=9223372036854775808", "add"),
            ("wait", "wait"),
            ("siblings=all", "siblings"),
            ("&r=1", ""),
        ] {
            let problem = of_key(query).unwrap_err();
            assert_eq!(problem.status(), 400, "{query}");
            assert_eq!(problem.shown()["parameter"], parameter, "{query}");
        }
    }
}
