//! Dates with a time of day, as other programs print them: `date`, journald, HTTP, web servers, browsers, Kibana, Go and Python.
//!
//! These forms differ mainly in the order of their words, so each word is recognized by itself.

use jiff::{
    Timestamp, ZonedDateTime,
    civil::{Date, DateTime},
    tz::{AmbiguousOffset, Offset},
};

use super::{in_local_zone, is_utc, time_of_day};

const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
/// No zone is further from UTC.
const MAX_OFFSET_HOURS: i32 = 14;

#[derive(Default)]
struct Fields<'a> {
    /// From 0 for Monday.
    weekday: Option<i8>,
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    clock: Option<&'a str>,
    /// `am` or `pm`.
    meridiem: Option<&'a str>,
    offset: Option<Offset>,
    /// The abbreviation of a zone.
    zone: Option<&'a str>,
}

/// Returns `None` unless the text, in lower case, consists of a date, a time of day and perhaps a zone.
pub(super) fn parse(text: &str, now: &ZonedDateTime) -> Option<Result<Timestamp, String>> {
    // Go appends its monotonic clock, JavaScript the name of the zone, and access logs have brackets.
    let text = text.split_once(" m=").map_or(text, |(time, _)| time);
    let (text, mut remark) = text.split_once(" (").unwrap_or((text, ""));
    let text = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
    let mut fields = Fields::default();
    text.split_whitespace().try_for_each(|word| fields.add(word.trim_end_matches(',')))?;
    if fields.offset.is_none() && fields.zone.is_none() && !remark.is_empty() {
        fields.add(std::mem::take(&mut remark).strip_suffix(')')?)?;
    }
    let time = time_of_day(&[fields.clock?, fields.meridiem.unwrap_or_default()].concat())?;
    let month = fields.month?;
    let day = fields.day?;
    // journald omits the year. Its clock or its zone may be ahead of this machine's.
    let tomorrow = now.date().tomorrow().ok()?;
    let is_last_year = (month, day) > (tomorrow.month(), tomorrow.day());
    let year = fields.year.unwrap_or(tomorrow.year() - i16::from(is_last_year));
    let date = Date::new(year, month, day).ok()?;
    if fields.weekday.is_some_and(|it| it != date.weekday().to_monday_zero_offset()) {
        return Some(Err(format!("is not a time, because {date} is a {}", date.strftime("%A"))));
    }
    let civil = date.to_datetime(time);
    Some(
        fields
            .resolve(civil, now)
            .and_then(|it| check_remark(remark, civil, it, fields.offset.is_some())),
    )
}

/// Rejects a time whose parenthesized suffix may contradict its offset, as in `14:04 UTC (+1)`.
/// The name of a zone is accepted only where programs print one: after a numeric offset, or before an age.
pub(super) fn check_remark(
    remark: &str,
    civil: DateTime,
    timestamp: Timestamp,
    has_numeric_offset: bool,
) -> Result<Timestamp, String> {
    let agrees = |remark: &str| {
        let with_age = remark
            .split_once(", ")
            .filter(|(_, age)| age.ends_with(" ago") || *age == "in the future");
        let zone = with_age.map_or(remark, |(zone, _)| zone);
        match named_offset(zone).or_else(|| offset(zone)).or(is_utc(zone).then_some(Offset::UTC)) {
            Some(offset) => offset.to_timestamp(civil).is_ok_and(|it| it == timestamp),
            None => (has_numeric_offset || with_age.is_some()) && !zone.contains(char::is_numeric),
        }
    };
    if remark.is_empty() || remark.strip_suffix(')').is_some_and(agrees) {
        Ok(timestamp)
    } else {
        Err("has a second offset or zone in parentheses; write only one, such as +0100".into())
    }
}

impl<'a> Fields<'a> {
    /// Returns `None` if the word is unknown, or repeats a field.
    fn add(&mut self, word: &'a str) -> Option<()> {
        if matches!(word, "@" | "at") {
            return Some(());
        }
        if let Some(offset) = named_offset(word).or_else(|| offset(word)) {
            // Go prints both the offset and the abbreviation, which can be a number too.
            return (*self.offset.get_or_insert(offset) == offset).then_some(());
        }
        if word.bytes().all(|it| it.is_ascii_alphabetic()) {
            return self.add_name(word);
        }
        if word.bytes().all(|it| it.is_ascii_digit()) {
            return match (word.len(), self.day) {
                (1 | 2, None) => set(&mut self.day, word.parse().ok()?),
                (2, Some(_)) => set(&mut self.year, 2000 + word.parse::<i16>().ok()?),
                (4, _) => set(&mut self.year, word.parse().ok()?),
                _ => None,
            };
        }
        match word.split_once(':') {
            None => self.add_date(word),
            Some((date, clock)) if date.contains('/') => {
                self.add_date(date).and_then(|()| self.add_clock(clock))
            }
            Some(_) => self.add_clock(word),
        }
    }

    fn add_name(&mut self, word: &'a str) -> Option<()> {
        if let Some(weekday) = position(&WEEKDAYS, word) {
            set(&mut self.weekday, weekday)
        } else if let Some(month) = position(&MONTHS, word) {
            set(&mut self.month, month + 1)
        } else if matches!(word, "am" | "pm") {
            set(&mut self.meridiem, word)
        } else {
            self.clock.and_then(|_| set(&mut self.zone, word))
        }
    }

    /// Adds `2027-01-05`, `2027/01/05`, `05-jan-27` or `05/jan/2027`. The order of other numeric dates is ambiguous.
    fn add_date(&mut self, word: &'a str) -> Option<()> {
        let [first, month, last] = word.split(['-', '/']).collect::<Vec<_>>()[..] else {
            return None;
        };
        if position(&MONTHS, month).is_some() {
            return [first, month, last].into_iter().try_for_each(|it| self.add(it));
        }
        set(&mut self.year, first.parse().ok().filter(|_| first.len() == 4)?)?;
        set(&mut self.month, month.parse().ok()?)?;
        set(&mut self.day, last.parse().ok()?)
    }

    /// Adds a time of day, and any offset or name that is attached to it.
    fn add_clock(&mut self, word: &'a str) -> Option<()> {
        let end = word.find(|it: char| !it.is_ascii_digit() && !":.,".contains(it));
        let (clock, rest) = word.split_at(end.unwrap_or(word.len()));
        set(&mut self.clock, clock)?;
        if rest.is_empty() { Some(()) } else { self.add(rest) }
    }

    fn resolve(&self, civil: DateTime, now: &ZonedDateTime) -> Result<Timestamp, String> {
        let is_utc = matches!(self.zone, Some("utc" | "gmt" | "ut" | "z"));
        let offset = match (self.offset, self.zone) {
            (Some(offset), _) if is_utc && !offset.is_zero() => {
                return Err("has both an offset and a zone; remove one of them".into());
            }
            (Some(offset), _) => offset,
            (None, _) if is_utc => Offset::UTC,
            (None, Some(zone)) => local_offset(zone, civil, now).ok_or_else(|| {
                format!(
                    "is ambiguous, because {} is not the local zone at that time; write an offset such as +0100, or set TZ",
                    zone.to_ascii_uppercase()
                )
            })?,
            (None, None) => return in_local_zone(civil, now),
        };
        offset.to_timestamp(civil).map_err(|error| format!("is not a time: {error}"))
    }
}

/// The offset of the local zone, if that has this abbreviation at `civil`. Other zones share abbreviations such as CST and IST.
fn local_offset(abbreviation: &str, civil: DateTime, now: &ZonedDateTime) -> Option<Offset> {
    let zone = now.time_zone();
    let offsets = match zone.to_ambiguous_timestamp(civil).offset() {
        AmbiguousOffset::Unambiguous { offset } => [offset; 2],
        AmbiguousOffset::Fold { before, after } => [before, after],
        AmbiguousOffset::Gap { .. } => return None,
    };
    let has_abbreviation = |offset: &Offset| {
        offset.to_timestamp(civil).is_ok_and(|it| {
            zone.to_offset_info(it).abbreviation().eq_ignore_ascii_case(abbreviation)
        })
    };
    let mut matching = offsets.into_iter().filter(has_abbreviation);
    matching.next().filter(|first| matching.all(|it| it == *first))
}

/// Parses `utc+01:00` or `gmt+1`. Both are east of UTC, unlike in `TZ`.
pub(super) fn named_offset(word: &str) -> Option<Offset> {
    let signed = ["gmt", "utc"].iter().find_map(|it| word.strip_prefix(it))?;
    let (sign, digits) = signed.split_at_checked(1)?;
    let padding = if digits.split(':').next()?.len() == 1 { "0" } else { "" };
    offset(&[sign, padding, digits].concat())
}

/// Parses `+01`, `+0100` or `+01:00`.
fn offset(word: &str) -> Option<Offset> {
    let sign = if word.starts_with('-') { -1 } else { 1 };
    let digits = word.strip_prefix(['+', '-'])?.replacen(':', "", 1);
    if !matches!(digits.len(), 2 | 4) || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }
    let number: i32 = format!("{digits:0<4}").parse().ok()?;
    let hours = number / 100;
    let minutes = number % 100;
    let offset = Offset::from_seconds(sign * (hours * 3_600 + minutes * 60)).ok();
    offset.filter(|_| hours <= MAX_OFFSET_HOURS && minutes < 60)
}

/// The position of the name that begins with `word`, which must have at least three letters.
fn position(names: &[&str], word: &str) -> Option<i8> {
    (0..).zip(names).find(|(_, name)| word.len() >= 3 && name.starts_with(word)).map(|(it, _)| it)
}

fn set<T>(field: &mut Option<T>, value: T) -> Option<()> {
    field.replace(value).is_none().then_some(())
}
