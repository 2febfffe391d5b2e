use bytes::Bytes;
use quorate_redis::{ProtocolError, RequestLimits, RequestParser};

use crate::{in_proportion, pieces::Pieces};

/// The Redis request parser gives the same result however the input is split, keeps to its limits,
/// and allocates in proportion to the input. An accepted request survives encoding and parsing again.
pub fn redis_request(input: &[u8]) {
    let Some(pieces) = Pieces::of(input) else { return };
    let [is_unauthenticated, is_tiny] = pieces.flags;
    let mut limits = if is_unauthenticated {
        RequestLimits::UNAUTHENTICATED
    } else {
        RequestLimits::AUTHENTICATED
    };
    if is_tiny {
        limits.max_args = 3;
        limits.max_arg_bytes = 8;
        limits.max_request_bytes = 12;
        limits.max_inline_bytes = 32;
    }

    let (requests, error) = collect(limits, [pieces.whole]);
    assert_eq!(collect(limits, pieces.cut(pieces.whole)), (requests.clone(), error));
    assert_eq!(in_proportion(input, || parse(limits, pieces.cut(pieces.whole), drop)).err(), error);

    for args in requests {
        assert!((1..=limits.max_args).contains(&args.len()));
        assert!(args.iter().all(|arg| arg.len() <= limits.max_arg_bytes));
        assert!(args.iter().map(Bytes::len).sum::<usize>() <= limits.max_request_bytes);
        let mut encoded = format!("*{}\r\n", args.len()).into_bytes();
        for arg in &args {
            encoded.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
        }
        assert_eq!(collect(limits, [&encoded[..]]), (vec![args], None));
    }
}

fn collect<'a>(
    limits: RequestLimits,
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
    let mut requests = Vec::new();
    let error = parse(limits, pieces, |request| requests.push(request)).err();
    (requests, error)
}

fn parse<'a>(
    limits: RequestLimits,
    pieces: impl IntoIterator<Item = &'a [u8]>,
    mut on_request: impl FnMut(Vec<Bytes>),
) -> Result<(), ProtocolError> {
    let mut parser = RequestParser::new(limits);
    for mut piece in pieces {
        while let Some(request) = parser.parse(&mut piece)? {
            on_request(request);
        }
        assert!(piece.is_empty(), "the parser has left input without returning a request");
    }
    Ok(())
}
