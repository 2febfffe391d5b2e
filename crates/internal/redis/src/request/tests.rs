use super::*;

const AUTHENTICATED: RequestLimits = RequestLimits::AUTHENTICATED;

/// Parses `input` in one piece and byte by byte, and returns the common result.
fn parse(limits: RequestLimits, input: &[u8]) -> Result<Vec<Vec<Bytes>>, ProtocolError> {
    let [whole, bytewise] = [input.len(), 1].map(|piece_bytes| {
        let mut parser = RequestParser::new(limits);
        let mut requests = Vec::new();
        for mut piece in input.chunks(piece_bytes) {
            while let Some(request) = parser.parse(&mut piece)? {
                requests.push(request);
            }
        }
        Ok(requests)
    });
    assert_eq!(whole, bytewise);
    whole
}

#[test]
fn both_forms_can_be_pipelined_and_empty_requests_are_skipped() {
    let input = b"*0\r\n*-1\r\n\r\n*2\r\n$3\r\nGET\r\n$0\r\n\r\n  PING \n*1\r\n$2\r\n\r\n\r\n*1";
    assert_eq!(parse(AUTHENTICATED, input).unwrap(), [&["GET", ""][..], &["PING"], &["\r\n"]]);
}

#[test]
fn inline_words_can_be_quoted() {
    let input = [br#"a"b c" "\x41\xZ\n\"" 'd\'\n' """#, &b"\r\n"[..]].concat();
    assert_eq!(parse(AUTHENTICATED, &input).unwrap(), [["ab c", "AxZ\n\"", "d'\\n", ""]]);
}

#[test]
fn malformed_input_gets_a_protocol_error() {
    let cases = [
        ("*x\r\n", "invalid multibulk length"),
        ("*1\n", "invalid multibulk length"),
        ("*1048577\r\n", "invalid multibulk length"),
        ("*1111111111111111111111", "invalid multibulk length"),
        ("*1\r\nfoo", "expected '$', got 'f'"),
        ("*1\r\n$-1\r\n", "invalid bulk length"),
        ("*1\r\n$8388673\r\n", "invalid bulk length"),
        ("*1\r\n$1\r\nab", "expected CRLF after bulk data"),
        ("get \"a\r\n", "unbalanced quotes in request"),
        ("get 'a'b\r\n", "unbalanced quotes in request"),
        (&"a".repeat((64 << 10) + 1), "too big inline request"),
    ];
    for (input, text) in cases {
        let reply = parse(AUTHENTICATED, input.as_bytes()).unwrap_err().reply();
        assert_eq!(reply, Some(error::formatted(format!("ERR Protocol error: {text}"))));
    }
}

#[test]
fn the_total_length_is_checked_before_the_last_argument_arrives() {
    let limits = RequestLimits { max_request_bytes: 4, ..AUTHENTICATED };
    assert_eq!(parse(limits, b"*2\r\n$2\r\nab\r\n$2\r\ncd\r\nab cd\n").unwrap().len(), 2);
    assert_eq!(parse(limits, b"*2\r\n$2\r\nab\r\n$3\r\n"), Err(ProtocolError::RequestTooLarge));
    assert_eq!(parse(limits, b"ab cde\n"), Err(ProtocolError::RequestTooLarge));
}

#[test]
fn limits_are_tighter_until_the_connection_is_authenticated() {
    let limits = RequestLimits::UNAUTHENTICATED;
    assert_eq!(parse(limits, b"*11\r\n"), Err(ProtocolError::UnauthenticatedCount));
    assert_eq!(parse(limits, b"a b c d e f g h i j k\n"), Err(ProtocolError::UnauthenticatedCount));
    assert_eq!(parse(limits, b"*1\r\n$16385\r\n"), Err(ProtocolError::UnauthenticatedLength));

    let mut parser = RequestParser::new(limits);
    let mut input = &b"AUTH token\r\n*11\r\n"[..];
    assert!(parser.parse(&mut input).unwrap().is_some());
    parser.set_limits(AUTHENTICATED);
    assert_eq!(parser.parse(&mut input), Ok(None));
}

#[test]
fn an_http_request_fails_the_connection_before_its_body() {
    for head in ["POST / HTTP/1.1", "GET /kv/a HTTP/1.0", "PRI * HTTP/2.0", "host: localhost"] {
        let mut parser = RequestParser::new(AUTHENTICATED);
        assert_eq!(parser.parse(&mut format!("{head}\r\n").as_bytes()), Err(ProtocolError::Http));
        assert_eq!(parser.parse(&mut &b"DEL a\r\n"[..]), Err(ProtocolError::Http));
    }
    assert_eq!(ProtocolError::Http.reply(), None);
    assert_eq!(parse(AUTHENTICATED, b"GET /a\r\nSET a HTTP/1.1\r\n").unwrap().len(), 2);
}

#[test]
fn announced_lengths_reserve_no_memory() {
    let mut parser = RequestParser::new(AUTHENTICATED);
    assert_eq!(parser.parse(&mut &b"*1048576\r\n$8388608\r\nabc"[..]), Ok(None));
    assert!(parser.buffered_bytes() < 64);
}

#[test]
fn an_argument_that_arrives_byte_by_byte_is_moved_only_a_few_times() {
    let mut parser = RequestParser::new(AUTHENTICATED);
    assert_eq!(parser.parse(&mut &b"*1\r\n$1000000\r\n"[..]), Ok(None));
    let mut capacities = std::collections::BTreeSet::new();
    for _ in 0..100_000 {
        assert_eq!(parser.parse(&mut &b"a"[..]), Ok(None));
        capacities.insert(parser.buffered_bytes());
    }
    assert!(capacities.len() < 20, "{capacities:?}");
}

#[test]
fn the_dump_of_the_largest_value_fits_in_an_argument() {
    let value = crate::Value::new(vec![7; MAX_VALUE_BYTES].into(), None, None);
    let payload = crate::dump::serialize(&value).unwrap();
    assert_eq!(AUTHENTICATED.check_length(payload.len(), 2_000), Ok(()));
}

#[test]
fn a_request_can_be_skipped_from_any_byte_on() {
    const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$10\r\n\r\nPING x\r\n\r\n";
    for cut in "*3\r\n".len()..SET.len() {
        let mut parser = RequestParser::new(AUTHENTICATED);
        assert_eq!(parser.parse(&mut &SET[..cut]), Ok(None));
        parser.skip_request();
        let rest = [&SET[cut..], b"*1\r\n$4\r\nQUIT\r\n"].concat();
        let parsed: Vec<_> =
            rest.chunks(1).filter_map(|mut it| parser.parse(&mut it).unwrap()).collect();
        assert_eq!(parsed, [vec![], vec![Bytes::from("QUIT")]], "{cut}");
    }
}

#[test]
fn an_inline_request_has_nothing_to_skip() {
    let mut parser = RequestParser::new(AUTHENTICATED);
    assert_eq!(parser.parse(&mut &b"SET cat meow"[..]), Ok(None));
    assert_eq!((parser.buffered_bytes() > 0, parser.skippable_bytes()), (true, 0));
}
