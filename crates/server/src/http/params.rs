use std::time::Duration;

use quorate_node::Resize;
use quorate_quorum::{Quorum, QuorumError};

use super::{
    HttpSettings, key_path,
    problem::{Problem, shortened},
    value::Expiry,
};

/// How a client's request is to be run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ask {
    pub(super) quorum: Quorum,
    /// The quorum of the layout when the head of the request came.
    default: Quorum,
    pub(super) atomic: bool,
    pub(super) timeout: Duration,
    /// Whether the answer waits until all owners hold the write.
    pub(super) wait: bool,
    pub(super) expiry: Option<Expiry>,
    /// For how long a read waits for a change.
    pub(super) for_change: Option<Duration>,
}

impl Ask {
    /// That of a request without a query.
    pub(super) fn usual(settings: &HttpSettings, quorum: Quorum) -> Self {
        let timeout = settings.timeout;
        Self {
            quorum,
            default: quorum,
            atomic: false,
            timeout,
            wait: false,
            expiry: None,
            for_change: None,
        }
    }

    /// The same in a layout with this quorum. N, R and W may change while a body arrives, or a read waits.
    pub(super) fn in_layout(self, default: Quorum) -> Self {
        if default == self.default {
            return self;
        }
        Self { quorum: Resize::between(self.default, default).quorum(self.quorum), default, ..self }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Consistency {
    Eventual,
    Quorum,
    Atomic,
}

const MAX_TIMEOUT_MS: u64 = 60_000;
/// What a request may take that reads much, unless it says otherwise.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads the query of a client's request; what it does not name is as `settings` and the `default` quorum say. A write with a condition is atomic.
///
/// # Errors
/// `400` on an unknown, repeated, malformed or contradictory parameter.
pub(super) fn ask(
    query: Option<&str>,
    settings: &HttpSettings,
    default: Quorum,
    has_condition: bool,
) -> Result<Ask, Problem> {
    let query = query.unwrap_or_default();
    if query.is_empty() && !has_condition {
        return Ok(Ask::usual(settings, default));
    }
    let names = [
        "r",
        "w",
        "sloppy",
        "timeout_ms",
        "consistency",
        "wait",
        "ttl_ms",
        "expires_ms",
        "wait_ms",
    ];
    let [r, w, sloppy, timeout, consistency, wait, ttl_ms, expires_ms, for_change] =
        named(query, names)?;
    let n = default.n();
    let r = r.map(|text| count("r", &text, n)).transpose()?;
    let w = w.map(|text| count("w", &text, n)).transpose()?;
    let sloppy = sloppy.map(|text| flag("sloppy", &text)).transpose()?;
    let timeout = timeout.map(|text| timeout_ms(&text)).transpose()?;
    let consistency = consistency.map(|text| level(&text)).transpose()?;
    let wait = wait.map(|text| awaited(&text)).transpose()?.is_some();
    let for_change = for_change.map(|text| span_ms("wait_ms", &text)).transpose()?;
    // What is no number is out of range.
    let ms = |text: Vec<u8>| number(&text).unwrap_or(0);
    let expiry = Expiry::read(ttl_ms.map(ms), expires_ms.map(ms))?;

    let majority = Quorum::majority(n);
    if has_condition {
        let refuse = |name, detail| Err(Problem::bad(name, detail));
        if consistency.is_some_and(|it| it != Consistency::Atomic) {
            return refuse("consistency", "a write with a condition is atomic");
        }
        if w.is_some_and(|w| w != majority) {
            return refuse("w", "a write with a condition waits for a majority");
        }
        if wait {
            return refuse("wait", "a write with a condition does not wait for all owners");
        }
    }
    let consistency = if has_condition { Some(Consistency::Atomic) } else { consistency };
    let (default_r, default_w, default_sloppy) = match consistency {
        None => (default.r(), default.w(), default.sloppy()),
        Some(Consistency::Eventual) => (1, 1, default.sloppy()),
        Some(Consistency::Quorum | Consistency::Atomic) => (majority, majority, false),
    };
    let quorum = Quorum::new(
        n,
        r.unwrap_or(default_r),
        w.unwrap_or(default_w),
        sloppy.unwrap_or(default_sloppy),
    )
    .map_err(|error| {
        let parameter =
            if matches!(error, QuorumError::WriteOutOfRange { .. }) { "w" } else { "r" };
        Problem::bad(parameter, error.to_string())
    })?;
    match consistency {
        Some(Consistency::Quorum) => {
            contradiction(quorum, quorum.is_strict(), "consistency=quorum", "r + w > n")?;
        }
        Some(Consistency::Atomic) => {
            let majorities = quorum.r() >= majority && quorum.w() >= majority;
            contradiction(quorum, majorities, "consistency=atomic", "majorities as r and w")?;
        }
        Some(Consistency::Eventual) | None => {}
    }
    let atomic = consistency == Some(Consistency::Atomic);
    let timeout = timeout.unwrap_or(settings.timeout);
    Ok(Ask { quorum, default, atomic, timeout, wait, expiry, for_change })
}

/// Refuses a quorum that is not what its consistency promises.
fn contradiction(quorum: Quorum, enough: bool, level: &str, needs: &str) -> Result<(), Problem> {
    if quorum.sloppy() {
        return Err(Problem::bad("sloppy", format!("{level} counts no fallback")));
    }
    if !enough {
        return Err(Problem::bad("consistency", format!("{level} needs {needs}")));
    }
    Ok(())
}

/// The values of the parameters of these `names`, percent-decoded.
///
/// # Errors
/// `400` on any other name, and on one that comes twice.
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
        let place = names
            .iter()
            .position(|known| *known == name)
            .ok_or_else(|| Problem::bad(name, format!("no parameter {:?}", shortened(name))))?;
        if value.contains('+') {
            // A space to programs that encode forms, a plus to others.
            return Err(Problem::bad(name, "a space is written as %20 and a plus as %2B"));
        }
        let value = key_path::decoded(value).ok_or_else(|| Problem::bad(name, "a bad % escape"))?;
        if values[place].replace(value.into_owned()).is_some() {
            return Err(Problem::bad(name, "given more than once"));
        }
    }
    Ok(values)
}

fn count(name: &'static str, text: &[u8], n: usize) -> Result<usize, Problem> {
    match text {
        b"one" => Ok(1),
        b"quorum" => Ok(Quorum::majority(n)),
        b"all" => Ok(n),
        _ => number(text)
            .and_then(|number| usize::try_from(number).ok())
            .ok_or_else(|| Problem::bad(name, format!("not 1 to {n}, one, quorum or all"))),
    }
}

/// A parameter that is true or false.
pub(super) fn flag(name: &'static str, text: &[u8]) -> Result<bool, Problem> {
    // As programs of several languages write them.
    match text.to_ascii_lowercase().as_slice() {
        b"true" | b"1" | b"yes" | b"on" => Ok(true),
        b"false" | b"0" | b"no" | b"off" => Ok(false),
        _ => Err(Problem::bad(name, "neither true nor false")),
    }
}

/// A deadline.
///
/// # Errors
/// `400` unless it is between a millisecond and a minute.
pub(super) fn timeout_ms(text: &[u8]) -> Result<Duration, Problem> {
    span_ms("timeout_ms", text)
}

fn span_ms(name: &'static str, text: &[u8]) -> Result<Duration, Problem> {
    number(text)
        .filter(|ms| (1..=MAX_TIMEOUT_MS).contains(ms))
        .map(Duration::from_millis)
        .ok_or_else(|| Problem::bad(name, format!("not 1 to {MAX_TIMEOUT_MS}")))
}

fn awaited(text: &[u8]) -> Result<(), Problem> {
    if text == b"owners" { Ok(()) } else { Err(Problem::bad("wait", "not owners")) }
}

fn level(text: &[u8]) -> Result<Consistency, Problem> {
    match text {
        b"eventual" => Ok(Consistency::Eventual),
        b"quorum" => Ok(Consistency::Quorum),
        b"atomic" => Ok(Consistency::Atomic),
        _ => Err(Problem::bad("consistency", "neither eventual, quorum nor atomic")),
    }
}

/// Digits only: `parse` alone would let a sign through.
pub(super) fn number(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?;
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use quorate_record::NodeId;

    use super::*;

    fn settings() -> HttpSettings {
        let quorum = Quorum::new(3, 1, 3, true).unwrap();
        HttpSettings::new(NodeId::new("n1").unwrap(), quorum)
    }

    #[track_caller]
    fn assert_quorum(query: &str, r: usize, w: usize, sloppy: bool) {
        let ask = ask(Some(query), &settings(), settings().quorum, false).unwrap();
        assert_eq!(ask.quorum, Quorum::new(3, r, w, sloppy).unwrap(), "{query}");
    }

    #[test]
    fn a_request_that_outlasts_a_layout_needs_the_quorum_of_the_next() {
        let [earlier, later] = [(2, 2), (1, 3)].map(|(r, w)| Quorum::new(3, r, w, true).unwrap());
        assert_eq!(Ask::usual(&settings(), earlier).in_layout(later).quorum.w(), 3);
    }

    #[track_caller]
    fn assert_refused(query: &str, status: u16, parameter: &str) {
        let problem = ask(Some(query), &settings(), settings().quorum, false).unwrap_err();
        assert_eq!(problem.status(), status, "{query}");
        let text = format!("{problem:?}");
        assert!(text.contains(&format!("(\"parameter\", String({parameter:?}))")), "{text}");
    }

    #[test]
    fn what_is_not_named_is_as_configured() {
        let ask = ask(None, &settings(), settings().quorum, false).unwrap();
        assert_eq!(ask, Ask::usual(&settings(), settings().quorum));
        assert_quorum("", 1, 3, true);
        assert_quorum("r=2", 2, 3, true);
        assert_quorum("sloppy=false", 1, 3, false);
    }

    #[test]
    fn counts_are_numbers_or_words() {
        assert_quorum("r=quorum&w=one", 2, 1, true);
        assert_quorum("r=all&w=2", 3, 2, true);
        assert_quorum("r=%32", 2, 3, true);
    }

    #[test]
    fn a_consistency_sets_what_is_not_given() {
        assert_quorum("consistency=eventual", 1, 1, true);
        assert_quorum("consistency=quorum", 2, 2, false);
        assert_quorum("r=all&consistency=quorum&w=one", 3, 1, false);
        assert_quorum("consistency=atomic", 2, 2, false);
        assert_quorum("consistency=eventual&w=2&sloppy=false", 1, 2, false);
    }

    #[test]
    fn booleans_are_read_as_programs_write_them() {
        for text in ["true", "True", "TRUE", "1", "yes", "on"] {
            assert_quorum(&format!("sloppy={text}"), 1, 3, true);
        }
        for text in ["false", "False", "0", "no", "Off"] {
            assert_quorum(&format!("sloppy={text}"), 1, 3, false);
        }
    }

    #[test]
    fn a_plus_may_mean_a_space_and_is_refused_everywhere() {
        for query in ["key=two+words", "key=+", "key=a%20b+c"] {
            let problem = named(query, ["key"]).unwrap_err();
            assert_eq!(problem.status(), 400);
            assert!(problem.detail().contains("%20") && problem.detail().contains("%2B"));
        }
        assert_eq!(named("key=two%20%2Bwords", ["key"]).unwrap(), [Some(b"two +words".to_vec())]);
    }

    #[test]
    fn contradictions_are_refused() {
        assert_refused("consistency=quorum&r=1", 400, "consistency");
        assert_refused("consistency=quorum&sloppy=true", 400, "sloppy");
        assert_refused("consistency=atomic&sloppy=true", 400, "sloppy");
        assert_refused("consistency=atomic&r=1&w=all", 400, "consistency");
    }

    #[test]
    fn a_condition_makes_a_write_atomic() {
        let asked = |query| ask(Some(query), &settings(), settings().quorum, true);
        for query in ["", "consistency=atomic", "w=quorum&r=all", "sloppy=false"] {
            let ask = asked(query).unwrap();
            assert!(ask.atomic && ask.quorum.w() == 2 && !ask.quorum.sloppy(), "{query}");
        }
        for (query, parameter) in [
            ("consistency=quorum", "consistency"),
            ("consistency=eventual", "consistency"),
            ("r=1", "consistency"),
            ("w=1", "w"),
            ("w=all", "w"),
            ("sloppy=true", "sloppy"),
            ("wait=owners", "wait"),
        ] {
            let text = format!("{:?}", asked(query).unwrap_err());
            assert!(text.contains(&format!("(\"parameter\", String({parameter:?}))")), "{text}");
        }
    }

    #[test]
    fn what_is_unknown_repeated_or_malformed_is_refused_by_name() {
        for (query, parameter) in [
            ("q=1", "q"),
            ("R=1", "R"),
            ("r=1&r=1", "r"),
            ("r=0", "r"),
            ("r=4", "r"),
            ("w=4", "w"),
            ("w=+1", "w"),
            ("w=%2B1", "w"),
            ("w=-1", "w"),
            ("w=", "w"),
            ("w", "w"),
            ("w=99999999999999999999", "w"),
            ("sloppy=2", "sloppy"),
            ("sloppy=", "sloppy"),
            ("timeout_ms=0", "timeout_ms"),
            ("timeout_ms=60001", "timeout_ms"),
            ("timeout_ms=1e3", "timeout_ms"),
            ("consistency=strong", "consistency"),
            ("r=%3", "r"),
            ("wait=all", "wait"),
            ("ttl_ms=0", "ttl_ms"),
            ("ttl_ms=315360000001", "ttl_ms"),
            ("ttl_ms=60s", "ttl_ms"),
            ("expires_ms=0", "expires_ms"),
            ("expires_ms=1800000000", "expires_ms"),
            ("expires_ms=99999999999999", "expires_ms"),
            ("expires_ms=5&ttl_ms=5", "expires_ms"),
            ("wait", "wait"),
            ("&r=1", ""),
        ] {
            assert_refused(query, 400, parameter);
        }
    }

    #[test]
    fn timeouts_are_milliseconds() {
        let ask = ask(Some("timeout_ms=60000"), &settings(), settings().quorum, false).unwrap();
        assert_eq!(ask.timeout, Duration::from_secs(60));
    }
}
