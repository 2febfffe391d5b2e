use super::*;

/// 15:30 in Berlin, which is 14:30 UTC.
fn now() -> ZonedDateTime {
    let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
    "2027-01-05T14:30:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(zone)
}

const fn at(unix_s: u64) -> When {
    When::At(Moment::of_second(unix_s))
}

/// The milliseconds after 14:04 UTC.
fn offset_ms(text: &str, bound: Bound, now: &ZonedDateTime) -> i64 {
    let when = parse("--to", text, bound, now).unwrap_or_else(|error| panic!("{}", error.0));
    when.moment().unwrap().cut_ms().cast_signed() - 1_799_157_840_000
}

#[test]
fn times_are_accepted_as_programs_print_them() {
    for (text, expected_ms) in [
        // date
        ("Tue Jan  5 14:04:00 UTC 2027", 0),
        ("Tue Jan  5 15:04:00 CET 2027", 0),
        ("Tue Jan  5 17:04:00 +03 2027", 0),
        ("Tue Jan  5 03:04:00 PM CET 2027", 0),
        ("Tue 05 Jan 2027 02:04:00 PM UTC", 0),
        ("Tue, 05 Jan 2027 09:04:00 -0500", 0),
        ("2027-01-05T15:04:00,123456789+01:00", 123),
        ("2027-01-05 04:04:00.123456789-10:00", 123),
        ("2027-01-05T04:04-10:00", 0),
        ("1799157840.123456789", 123),
        // journald
        ("Jan 05 15:04:00", 0),
        ("Jan 05 15:04:00.123456", 123),
        ("Dec 31 15:04:00", -5 * 86_400_000),
        ("Tue 2027-01-05 15:04:00 CET", 0),
        ("2027-01-05T15:04:00+0100", 0),
        // HTTP
        ("Tue, 05 Jan 2027 14:04:00 GMT", 0),
        ("Tuesday, 05-Jan-27 14:04:00 GMT", 0),
        ("[05/Jan/2027:15:04:00 +0100]", 0),
        // Go
        ("2027-01-05 14:04:00.123456789 +0000 UTC m=+0.000012345", 123),
        ("2027-01-05 06:04:00.5 -0800 PST", 500),
        ("2027-01-05 11:04:00 -0300 -03", 0),
        ("2027/01/05 15:04:00.123456", 123),
        ("05 Jan 27 14:04 UTC", 0),
        // Python
        ("2027-01-05 15:04:00,123", 123),
        ("2027-01-05 14:04:00.123456+00:00", 123),
        ("2027-01-05T15:04:00.123456", 123),
        ("Tue Jan  5 15:04:00 2027", 0),
        // JavaScript
        ("Tue Jan 05 2027 15:04:00 GMT+0100 (Central European Standard Time)", 0),
        ("Tuesday, January 5, 2027 at 4:04:00\u{202f}PM GMT+2", 0),
        ("5 Jan 2027, 19:34:00 GMT+5:30", 0),
        // Kibana
        ("Jan 5, 2027 @ 15:04:00.123", 123),
        // Cloud consoles
        ("January 5, 2027, 09:04:00 (UTC-05:00)", 0),
        ("2027-01-05 14:04:00 (UTC)", 0),
    ] {
        assert_eq!(offset_ms(text, Bound::Start, &now()), expected_ms, "{text}");
    }
    let repeated =
        |zone| offset_ms(&format!("Sun Oct 25 02:30:00 {zone} 2026"), Bound::Start, &now());
    assert_eq!(repeated("CET") - repeated("CEST"), 3_600_000);
}

#[test]
fn the_end_of_a_window_includes_the_millisecond_that_it_names() {
    let now =
        "2027-01-05T14:04:00.250Z".parse::<Timestamp>().unwrap().to_zoned_datetime(TimeZone::UTC);
    for (text, expected_ms) in [
        ("2027-01-05T14:04:00.503Z", [0, 503, 504]),
        ("2027-01-05T14:04:00.000Z", [0, 0, 1]),
        ("2027-01-05T14:04:00Z", [0, 0, 0]),
        ("now", [0, 0, 251]),
    ] {
        let bounds = [Bound::Second, Bound::Start, Bound::End];
        assert_eq!(bounds.map(|it| offset_ms(text, it, &now)), expected_ms, "{text}");
    }
    let end = parse("--to", "now", Bound::End, &now).unwrap().moment().unwrap();
    assert_eq!(end.describe(&now), "2027-01-05T14:04:00.250Z (UTC, 0 s ago)");
}

#[test]
fn times_are_accepted_as_people_type_them() {
    let expected = "2027-01-05T14:04:00Z".parse::<Timestamp>().unwrap().as_second().cast_unsigned();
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
        "2027-01-05 16:04 UTC+02:00",
        "2027-01-05T16:04:00 UTC+02",
        "09:04 UTC-5",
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
            parse("--to", text, Bound::Second, &now()).map_err(|it| it.0),
            Ok(at(expected)),
            "{text}"
        );
    }
    assert_eq!(
        parse("--to", "yesterday 15:04", Bound::Second, &now()).unwrap(),
        at(expected - 86_400)
    );
    assert_eq!(
        parse("--to", "1 day ago", Bound::Second, &now()).unwrap(),
        at(expected + 26 * 60 - 86_400)
    );
    assert_eq!(
        parse("--to", "00:00:00", Bound::Second, &now()).unwrap(),
        at(expected - 15 * 3_600 - 240)
    );
    let unknown = now().with_time_zone(TimeZone::unknown());
    assert!(
        parse("--to", "14:04", Bound::Second, &unknown).unwrap_err().0.contains("TZ names none")
    );
    assert_eq!(parse("--to", "Latest", Bound::Second, &now()).unwrap(), When::Latest);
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
        ("2027-01-05 14:04:00+01:00 GMT", "both an offset and a zone"),
        ("1,000s ago", "without a comma"),
        ("now-1,500h", "without a comma"),
        ("1404", "ambiguous"),
        ("20270105", "ambiguous"),
        ("1799157840000", "it is 1799157840"),
        ("10m", "write '10m ago'"),
        ("2027-01-05 14:04 PST", "PST is not the local zone"),
        ("2027-01-05 14:04 CEST", "CEST is not the local zone"),
        ("Mon Jan  5 14:04:00 UTC 2027", "is a Tuesday"),
        ("2027-01-05 14:04 UTC+15", "is not a time"),
        ("2027-01-05 14:04 (PST)", "PST is not the local zone"),
        ("2027-01-05 14:04 (Pacific Time)", "is not a time"),
        ("14:04-15:04", "range"),
        ("2027-01-05 14:04-15:04", "range"),
        ("2027-01-05T14:04:00-15:04", "range"),
        ("2027-01-05 09:00-10:00", "range"),
        ("2027-01-05 09:00:00 - 10:00:00 UTC", "range"),
        ("2027-01-05T14:04[No/Where]", "is not a time"),
        ("1969-12-31T00:00:00Z", "before 1970"),
        ("", "is not a time"),
    ] {
        let error = parse("--to", text, Bound::Second, &now()).unwrap_err().0;
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_remark_must_agree_with_the_offset() {
    for time in ["2027-01-05 14:04 UTC", "2027-01-05T14:04:00Z", "14:04 UTC"] {
        for remark in ["(+1)", "(+01:00)", "(UTC+1)", "(CET)", "(UTC) +1", "(+1", "(UTC, +1)"] {
            let text = format!("{time} {remark}");
            assert!(parse("--to", &text, Bound::Second, &now()).is_err(), "{text}");
        }
    }
    for text in ["2027-01-05 15:04 CET (UTC+1)", "2027-01-05T17:04:00+03:00 (+03, 26 min ago)"] {
        assert_eq!(offset_ms(text, Bound::Second, &now()), 0);
    }
}
