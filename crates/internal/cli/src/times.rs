//! Times as operators type and read them.

mod printed;

use jiff::{
    Span, Timestamp, ZonedDateTime,
    civil::{Date, DateTime, Time},
    tz::{AmbiguousOffset, TimeZone},
};

use crate::Usage;

const FORMS: &str = "use a form such as 2027-01-05T14:04:00Z, '2027-01-05 14:04', 14:04, 'yesterday 14:04', '10m ago', Unix \
                     seconds, or latest";

/// The names of UTC, which must work on a system without time zone data.
const UTC_NAMES: [&str; 7] = ["UTC", "UCT", "GMT", "GMT0", "Universal", "Zulu", "Greenwich"];

/// What an option uses its time for, which decides about fractions of a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bound {
    /// A whole second. The time is rounded down.
    Second,
    /// The start of a window. A fraction counts if it was typed.
    Start,
    /// The end of a window. A time with a fraction includes its millisecond, so that it can be the time of the last write.
    End,
}

/// A time that an option names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum When {
    /// The last second that the archive can restore.
    Latest,
    At(Moment),
}

/// The start or the end of a millisecond of Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    unix_ms: u64,
    is_end: bool,
}

impl When {
    pub(crate) const fn moment(self) -> Option<Moment> {
        match self {
            Self::Latest => None,
            Self::At(moment) => Some(moment),
        }
    }

    /// The second that an archive must have reached.
    pub(crate) fn needed_s(self) -> Option<u64> {
        self.moment().map(|it| it.cut_ms().div_ceil(1_000))
    }
}

impl Moment {
    pub(crate) const fn of_second(unix_s: u64) -> Self {
        Self { unix_ms: unix_s.saturating_mul(1_000), is_end: false }
    }

    /// The writes below this Unix time precede the moment.
    pub(crate) fn cut_ms(self) -> u64 {
        self.unix_ms + u64::from(self.is_end)
    }

    /// Like [`describe`], with any milliseconds.
    pub(crate) fn describe(self, now: &ZonedDateTime) -> String {
        let text = describe(self.unix_ms / 1_000, now);
        if self.is_end || !self.unix_ms.is_multiple_of(1_000) {
            with_ms(text, self.unix_ms)
        } else {
            text
        }
    }
}

/// The current time in the local zone. That is unknown if `TZ` names none, and UTC on a system without any.
pub(crate) fn now() -> ZonedDateTime {
    let now = ZonedDateTime::now();
    let name = std::env::var_os("TZ");
    if now.time_zone().is_unknown() && name.is_none_or(|it| it.to_str().is_some_and(is_utc)) {
        now.with_time_zone(TimeZone::UTC)
    } else {
        now
    }
}

fn is_utc(zone: &str) -> bool {
    let zone = zone.trim_start_matches(':');
    let zone = zone.strip_prefix("Etc/").unwrap_or(zone);
    UTC_NAMES.iter().any(|it| it.eq_ignore_ascii_case(zone))
}

/// Parses the value of `option`. A time without a zone is in that of `now`.
pub(crate) fn parse(
    option: &str,
    text: &str,
    bound: Bound,
    now: &ZonedDateTime,
) -> Result<When, Usage> {
    if text.trim().eq_ignore_ascii_case("latest") {
        return Ok(When::Latest);
    }
    let unix_ms = timestamp(text.trim(), now)
        .and_then(|it| u64::try_from(it.as_millisecond()).map_err(|_| "is before 1970".into()))
        .map_err(|reason| Usage(format!("{option}: {text:?} {reason}")))?;
    let has_typed_fraction = text
        .as_bytes()
        .windows(3)
        .any(|it| it[0].is_ascii_digit() && matches!(it[1], b'.' | b',') && it[2].is_ascii_digit());
    Ok(When::At(match bound {
        Bound::Start if has_typed_fraction => Moment { unix_ms, is_end: false },
        Bound::End if has_typed_fraction || !unix_ms.is_multiple_of(1_000) => {
            Moment { unix_ms, is_end: true }
        }
        _ => Moment::of_second(unix_ms / 1_000),
    }))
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
    if is_range(&lower) {
        return Err("looks like a range; give one time, and write any offset like -0500".into());
    }
    if let Some(printed) = printed::parse(&lower, now) {
        return printed;
    }
    if let Some((time, zone)) = text.strip_suffix(']').and_then(|it| it.split_once('[')) {
        let invalid = |error| format!("is not a time: {error}");
        return match time.parse::<Timestamp>() {
            Ok(_) => text.parse::<ZonedDateTime>().map(|it| it.timestamp()).map_err(invalid),
            Err(_) => {
                let zone = if is_utc(zone) { Ok(TimeZone::UTC) } else { TimeZone::get(zone) };
                local(&time.to_ascii_lowercase(), &now.with_time_zone(zone.map_err(invalid)?))
            }
        };
    }
    // This is the form that `describe` prints.
    let (exact, remark) = lower.split_once(" (").unwrap_or((&lower, ""));
    let exact = exact.replacen(" +", "+", 1).replacen(" -", "-", 1);
    if let Ok(timestamp) = exact.parse::<Timestamp>() {
        // A time that ends with `Z` does not parse as a civil one.
        let civil = exact.parse().unwrap_or_else(|_| TimeZone::UTC.to_datetime(timestamp));
        return printed::check_remark(remark, civil, timestamp, !exact.ends_with('z'));
    }
    if let Some((time, zone)) = lower.rsplit_once(' ')
        && let Some(offset) = printed::named_offset(zone)
    {
        return local(time.trim_end(), &now.with_time_zone(TimeZone::fixed(offset)));
    }
    match ["utc", "gmt", "z"].iter().find_map(|zone| lower.strip_suffix(zone)) {
        Some(rest) => local(rest.trim_end(), &now.with_time_zone(TimeZone::UTC)),
        None => local(&lower, now),
    }
}

/// Whether the text ends with two times of day, such as `14:04-15:04`. A parser would take the second one for an offset.
fn is_range(text: &str) -> bool {
    let Some((start, end)) = text.rsplit_once('-') else { return false };
    let start = start.trim_end();
    let end = end.split_whitespace().next().unwrap_or_default();
    let clock = start.rsplit([' ', 't']).next().unwrap_or(start);
    let end = end.trim_end_matches('z');
    let (Some(from), Some(to)) = (time_of_day(clock), time_of_day(end)) else { return false };
    let is_offset = end.len() == "05:00".len() && to.hour() <= 12 && to.minute() % 15 == 0;
    // Programs print an offset after seconds, or in a time that has a `T`.
    let is_printed =
        clock.len() > "14:04".len() || start[..start.len() - clock.len()].ends_with('t');
    !is_offset || (!is_printed && from < to)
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
    let nanoseconds = format!("{fraction:0<9}")[..9].parse().ok()?;
    Some(match whole.parse().ok().and_then(|it| Timestamp::new(it, nanoseconds).ok()) {
        Some(timestamp) if (9..=10).contains(&whole.len()) || text.starts_with('@') => {
            Ok(timestamp)
        }
        _ if [13, 16, 19].contains(&whole.len()) => Err(format!(
            "looks like milliseconds or a smaller unit; as Unix seconds, it is {}.{}",
            &whole[..10],
            &whole[10..]
        )),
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
    in_local_zone(civil, now)
}

fn in_local_zone(civil: DateTime, now: &ZonedDateTime) -> Result<Timestamp, String> {
    if now.time_zone().is_unknown() {
        return Err(
            "has no zone, and TZ names none that this system knows; add Z or an offset".into()
        );
    }
    let ambiguous = now.time_zone().to_ambiguous_timestamp(civil);
    match ambiguous.offset() {
        AmbiguousOffset::Unambiguous { .. } => {
            ambiguous.unambiguous().map_err(|error| format!("is not a time: {error}"))
        }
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
    // Python's logging puts a comma before the milliseconds.
    let text = text.replace(' ', "").replace(',', ".");
    let formats = ["%H:%M", "%H:%M:%S%.f", "%I:%M%p", "%I:%M:%S%.f%p", "%I%p"];
    formats.iter().find_map(|format| Time::strptime(format, &text).ok())
}

/// Formats a second of Unix time in the local zone, in a form that [`parse`] accepts.
pub(crate) fn show(unix_s: u64) -> String {
    show_in(unix_s, &TimeZone::system())
}

fn show_in(unix_s: u64, zone: &TimeZone) -> String {
    let zoned = from_ms(unix_s.saturating_mul(1_000)).to_zoned_datetime(zone.clone());
    if zoned.offset().is_zero() {
        zoned.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
    } else {
        zoned.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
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
    with_ms(show(unix_ms / 1_000), unix_ms)
}

fn with_ms(mut text: String, unix_ms: u64) -> String {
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
mod tests;
