//! Times as operators type and read them.

use jiff::{
    Span, Timestamp, ZonedDateTime,
    civil::{Date, DateTime, Time},
    tz::{AmbiguousOffset, TimeZone},
};

use crate::Usage;

const FORMS: &str = "use a form such as 2027-01-05T14:04:00Z, '2027-01-05 14:04', 14:04, 'yesterday 14:04', '10m ago', Unix \
                     seconds, or latest";

/// A time that an option names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum When {
    /// The last second that the archive can restore.
    Latest,
    /// A second of Unix time.
    At(u64),
}

impl When {
    pub(crate) const fn second(self) -> Option<u64> {
        match self {
            Self::Latest => None,
            Self::At(second) => Some(second),
        }
    }
}

/// The current time in the local zone. That is unknown if `TZ` names none, and UTC on a system without any.
pub(crate) fn now() -> ZonedDateTime {
    let now = ZonedDateTime::now();
    match now.time_zone().is_unknown() && std::env::var_os("TZ").is_none() {
        true => now.with_time_zone(TimeZone::UTC),
        false => now,
    }
}

/// Parses the value of `option`, and rounds it down to a second. A time without a zone is in that of `now`.
pub(crate) fn parse(option: &str, text: &str, now: &ZonedDateTime) -> Result<When, Usage> {
    if text.trim().eq_ignore_ascii_case("latest") {
        return Ok(When::Latest);
    }
    let seconds = timestamp(text.trim(), now)
        .and_then(|it| u64::try_from(it.as_second()).map_err(|_| "is before 1970".into()));
    seconds.map(When::At).map_err(|reason| Usage(format!("{option}: {text:?} {reason}")))
}

fn timestamp(text: &str, now: &ZonedDateTime) -> Result<Timestamp, String> {
    let lower = text.to_ascii_lowercase();
    if lower == "now" {
        return Ok(now.timestamp());
    }
    if let Some(seconds) = unix_seconds(text) {
        return seconds;
    }
    if let Some(past) = before_now(text, now) {
        return past;
    }
    if let Some((time, zone)) = text.strip_suffix(']').and_then(|it| it.split_once('[')) {
        let invalid = |error| format!("is not a time: {error}");
        return match time.parse::<Timestamp>() {
            Ok(_) => text.parse::<ZonedDateTime>().map(|it| it.timestamp()).map_err(invalid),
            Err(_) => local(
                &time.to_ascii_lowercase(),
                &now.with_time_zone(TimeZone::get(zone).map_err(invalid)?),
            ),
        };
    }
    // The journal of systemd prints the day of the week.
    let days = ["mon ", "tue ", "wed ", "thu ", "fri ", "sat ", "sun "];
    let dated =
        days.iter().find_map(|day| lower.strip_prefix(day)).filter(|rest| rest.contains('-'));
    let lower = dated.unwrap_or(&lower);
    // This is the form that `show` prints.
    let exact = lower.split_once(" (").map_or(lower, |(time, _)| time);
    let exact = exact.replacen(" +", "+", 1).replacen(" -", "-", 1);
    if let Ok(timestamp) = exact.parse::<Timestamp>() {
        return Ok(timestamp);
    }
    match ["utc", "gmt", "z"].iter().find_map(|zone| lower.strip_suffix(zone)) {
        Some(rest) => local(rest.trim_end(), &now.with_time_zone(TimeZone::UTC)),
        None => local(lower, now),
    }
}

/// Returns `None` unless the text is a duration. `14:04:00` would be one too, without a sign or `ago`.
fn before_now(text: &str, now: &ZonedDateTime) -> Option<Result<Timestamp, String>> {
    let lower = text.to_ascii_lowercase();
    let signed = lower.strip_prefix("now").filter(|it| it.starts_with('-')).unwrap_or(&lower);
    let span = signed.parse::<Span>().ok()?;
    Some(match signed.starts_with('-') || signed.ends_with("ago") {
        false if text.contains(':') => return None,
        false => Err(format!("is a duration; for a time in the past, write '{text} ago'")),
        true if text.split(|it: char| !it.is_ascii_alphabetic()).any(|unit| unit == "M") => {
            Err("is ambiguous; write 'minutes' or 'months'".into())
        }
        // The parser takes this for a decimal comma.
        true if text.split(',').skip(1).any(|it| it.starts_with(|c: char| c.is_ascii_digit())) => {
            Err("is ambiguous; write the number without a comma, such as 1000 or 1.5".into())
        }
        true => {
            now.checked_add(span).map(|it| it.timestamp()).map_err(|_| "is too long ago".into())
        }
    })
}

/// Returns `None` unless the text is a number.
fn unix_seconds(text: &str) -> Option<Result<Timestamp, String>> {
    let number = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty()
        || ![whole, fraction].iter().all(|it| it.bytes().all(|byte| byte.is_ascii_digit()))
    {
        return None;
    }
    Some(match whole.parse().ok().and_then(|it| Timestamp::from_second(it).ok()) {
        Some(timestamp) if (9..=10).contains(&whole.len()) || text.starts_with('@') => {
            Ok(timestamp)
        }
        _ if whole.len() == 13 => {
            Err(format!("looks like milliseconds; as Unix seconds, it is {}", &whole[..10]))
        }
        _ => Err(format!("is ambiguous; {FORMS}")),
    })
}

/// Parses a time without a zone.
fn local(text: &str, now: &ZonedDateTime) -> Result<Timestamp, String> {
    let invalid = || format!("is not a time; {FORMS}");
    let (day, clock) = text.split_once(' ').map_or((text, ""), |(day, clock)| (day, clock.trim()));
    let date = match day {
        "today" => Some(now.date()),
        "yesterday" => now.date().yesterday().ok(),
        _ => day.parse::<Date>().ok().filter(|_| day.len() == "2027-01-05".len()),
    };
    let civil = match (date, time_of_day(text)) {
        (Some(date), _) if clock.is_empty() => date.into(),
        (Some(date), _) => date.to_datetime(time_of_day(clock).ok_or_else(invalid)?),
        (None, Some(time)) if time > now.time() => {
            return Err(format!(
                "is ambiguous, because it is later than now; add the date, or write 'yesterday {text}'"
            ));
        }
        (None, Some(time)) => now.date().to_datetime(time),
        (None, None) if day.matches(['/', '.']).count() == 2 => {
            return Err(
                "is ambiguous; write the date as year, month and day, such as 2027-01-05".into()
            );
        }
        // Parsing a `DateTime` would drop an offset or a zone.
        (None, None) if text.parse::<Timestamp>().is_ok() => {
            return Err("has both an offset and a zone; remove one of them".into());
        }
        (None, None) => {
            text.parse::<DateTime>().ok().filter(|_| !text.contains('[')).ok_or_else(invalid)?
        }
    };
    if now.time_zone().is_unknown() {
        return Err(
            "has no zone, and TZ names none that this system knows; add Z or an offset".into()
        );
    }
    let ambiguous = now.time_zone().to_ambiguous_timestamp(civil);
    match ambiguous.offset() {
        AmbiguousOffset::Unambiguous { .. } => ambiguous.unambiguous().map_err(|_| invalid()),
        AmbiguousOffset::Fold { before, after } => Err(format!(
            "is ambiguous, because the clocks were set back then; write {} or {}",
            with_offset(civil, before),
            with_offset(civil, after)
        )),
        AmbiguousOffset::Gap { .. } => {
            Err("does not exist, because the clocks were set forward then".into())
        }
    }
}

fn with_offset(civil: DateTime, offset: jiff::tz::Offset) -> String {
    offset
        .to_timestamp(civil)
        .map(|it| it.display_with_offset(offset).to_string())
        .unwrap_or_default()
}

fn time_of_day(text: &str) -> Option<Time> {
    let (text, formats) =
        (text.replace(' ', ""), ["%H:%M", "%H:%M:%S%.f", "%I:%M%p", "%I:%M:%S%p", "%I%p"]);
    formats.iter().find_map(|format| Time::strptime(format, &text).ok())
}

/// Formats a second of Unix time in the local zone, in a form that [`parse`] accepts.
pub(crate) fn show(unix_s: u64) -> String {
    show_in(unix_s, &TimeZone::system())
}

fn show_in(unix_s: u64, zone: &TimeZone) -> String {
    let zoned = from_ms(unix_s.saturating_mul(1_000)).to_zoned_datetime(zone.clone());
    match zoned.offset().is_zero() {
        true => zoned.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        false => zoned.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string(),
    }
}

/// Like [`show`], with the name of the zone and the age.
pub(crate) fn describe(unix_s: u64, now: &ZonedDateTime) -> String {
    let then = from_ms(unix_s.saturating_mul(1_000)).to_zoned_datetime(now.time_zone().clone());
    let age = match now.timestamp().as_second() - then.timestamp().as_second() {
        ..0 => "in the future".to_owned(),
        seconds @ 0..120 => format!("{seconds} s ago"),
        seconds @ 120..7_200 => format!("{} min ago", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h ago", seconds / 3_600),
        seconds => format!("{} days ago", seconds / 86_400),
    };
    format!("{} ({}, {age})", show_in(unix_s, now.time_zone()), then.strftime("%Z"))
}

/// Like [`show`], with milliseconds.
pub(crate) fn show_ms(unix_ms: u64) -> String {
    let mut text = show(unix_ms / 1_000);
    text.insert_str("2027-01-05T14:04:00".len(), &format!(".{:03}", unix_ms % 1_000));
    text
}

fn from_ms(unix_ms: u64) -> Timestamp {
    i64::try_from(unix_ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok())
        .unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 15:30 in Berlin, which is 14:30 UTC.
    fn now() -> ZonedDateTime {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        "2027-01-05T14:30:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(zone)
    }

    #[test]
    fn times_are_accepted_as_people_type_them() {
        let expected =
            "2027-01-05T14:04:00Z".parse::<Timestamp>().unwrap().as_second().cast_unsigned();
        for text in [
            "2027-01-05T14:04:00Z",
            "2027-01-05t14:04:00.999z",
            "2027-01-05 15:04:00+01:00",
            "2027-01-05 09:04:00 -0500",
            "2027-01-05 14:04 UTC",
            "2027-01-05T15:04",
            " 2027-01-05 15:04:00 ",
            "2027-01-05 3:04pm",
            "15:04",
            "15:04:00",
            "Tue 2027-01-05 14:04:00 UTC",
            "2027-01-05T14:04[UTC]",
            "14:04Z",
            "3:04 PM",
            "today 15:04:00",
            "26m ago",
            "26 minutes ago",
            "25 minutes, 60 seconds ago",
            "now-26m",
            "1799157840",
            "@1799157840.5",
            &describe(expected, &now()),
        ] {
            assert_eq!(
                parse("--to", text, &now()).map_err(|it| it.0),
                Ok(When::At(expected)),
                "{text}"
            );
        }
        assert_eq!(parse("--to", "yesterday 15:04", &now()).unwrap(), When::At(expected - 86_400));
        assert_eq!(
            parse("--to", "1 day ago", &now()).unwrap(),
            When::At(expected + 26 * 60 - 86_400)
        );
        assert_eq!(
            parse("--to", "00:00:00", &now()).unwrap(),
            When::At(expected - 15 * 3_600 - 240)
        );
        let unknown = now().with_time_zone(TimeZone::unknown());
        assert!(parse("--to", "14:04", &unknown).unwrap_err().0.contains("TZ names none"));
        assert_eq!(parse("--to", "Latest", &now()).unwrap(), When::Latest);
        assert_eq!(describe(expected, &now()), "2027-01-05T15:04:00+01:00 (CET, 26 min ago)");
    }

    #[test]
    fn a_time_that_could_mean_several_things_is_rejected_with_the_reason() {
        for (text, reason) in [
            ("2026-10-25 02:30", "write 2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00"),
            ("2026-03-29 02:30", "does not exist"),
            ("23:55", "write 'yesterday 23:55'"),
            ("01/05/2027 14:04", "ambiguous"),
            ("now-1M", "ambiguous"),
            ("2027-01-05T14:04+01:00[UTC]", "is not a time"),
            ("2027-01-05T14:04:00+01:00 UTC", "both an offset and a zone"),
            ("2027-01-05T14:04-0500Z", "both an offset and a zone"),
            ("2027-01-05 14:04:00+01:00 GMT", "is not a time"),
            ("1,000s ago", "without a comma"),
            ("now-1,500h", "without a comma"),
            ("1404", "ambiguous"),
            ("20270105", "ambiguous"),
            ("1799157840000", "it is 1799157840"),
            ("10m", "write '10m ago'"),
            ("2027-01-05 14:04 PST", "is not a time"),
            ("2027-01-05T14:04[No/Where]", "is not a time"),
            ("1969-12-31T00:00:00Z", "before 1970"),
            ("", "is not a time"),
        ] {
            let error = parse("--to", text, &now()).unwrap_err().0;
            assert!(error.contains(reason), "{error}");
        }
    }
}
