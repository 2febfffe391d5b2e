//! Properties of the request parser and of the encoding of replies.

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::select};
use quorate_redis::{Protocol, ProtocolError, Reply, RequestLimits, RequestParser};

use crate::frame::{Frame, multibulk};

type Parsed = (Vec<Vec<Bytes>>, Option<ProtocolError>);

/// Parses `input` in pieces whose lengths repeat.
fn parse(limits: RequestLimits, mut input: &[u8], piece_lens: &[usize]) -> Parsed {
    let mut parser = RequestParser::new(limits);
    let mut requests = Vec::new();
    for len in piece_lens.iter().cycle() {
        let mut piece = input.split_off(..input.len().min(*len)).unwrap();
        while !piece.is_empty() {
            match parser.parse(&mut piece) {
                Ok(request) => requests.extend(request),
                Err(error) => return (requests, Some(error)),
            }
        }
        if input.is_empty() {
            break;
        }
    }
    (requests, None)
}

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(prop_oneof![any::<u8>(), select(&b"\r\n$*\"\\ "[..])], 0..20).prop_map(Bytes::from)
}

fn inline(args: &[Bytes]) -> Vec<u8> {
    let quoted = args.iter().map(|arg| format!("\"{}\" ", arg.escape_ascii()));
    (quoted.collect::<String>() + "\r\n").into_bytes()
}

fn reply() -> impl Strategy<Value = Reply> {
    let leaf = prop_oneof![
        bytes().prop_map(Reply::Status),
        bytes().prop_map(|text| Reply::Error(text.into())),
        bytes().prop_map(Reply::Bulk),
        bytes().prop_map(Reply::Verbatim),
        any::<i64>().prop_map(Reply::Integer),
        any::<f64>().prop_map(Reply::Double),
        select(vec![Reply::Null, Reply::NullArray]),
    ];
    leaf.prop_recursive(3, 20, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Reply::Array),
            vec(inner.clone(), 0..4).prop_map(Reply::Set),
            vec((inner.clone(), inner.clone()), 0..3).prop_map(Reply::Map),
            vec((inner.clone(), inner.clone()), 0..3).prop_map(Reply::NestedMap),
            vec((inner.clone(), inner), 0..3).prop_map(Reply::Pairs),
        ]
    })
}

proptest! {
    #[test]
    fn parsing_inverts_encoding(
        requests in vec((vec(bytes(), 1..5), any::<bool>()), 0..5),
        piece_lens in vec(1..40_usize, 1..5),
    ) {
        let encode = |(args, is_inline): &(Vec<_>, bool)| {
            if *is_inline { inline(args) } else { multibulk(args) }
        };
        let input: Vec<u8> = requests.iter().flat_map(encode).collect();
        let expected = requests.into_iter().map(|(args, _)| args).collect();
        prop_assert_eq!(parse(RequestLimits::AUTHENTICATED, &input, &piece_lens), (expected, None));
    }

    #[test]
    fn the_result_does_not_depend_on_how_the_input_is_split(
        tokens in vec(select(&[
            "*1\r\n", "*2\r\n", "$1\r\n", "$9\r\n", "a\r\n", "$1\r\na\r\n", "*", "$", "1", "-", "\r", "\n",
            " ", "\"", "'", "\\", "x", "POST ",
        ][..]), 0..30),
        piece_lens in vec(1..6_usize, 1..5),
    ) {
        let mut limits = RequestLimits::AUTHENTICATED;
        limits.max_args = 3;
        limits.max_arg_bytes = 8;
        limits.max_inline_bytes = 12;
        let input = tokens.concat().into_bytes();
        prop_assert_eq!(parse(limits, &input, &piece_lens), parse(limits, &input, &[usize::MAX]));
    }

    #[test]
    fn every_reply_is_exactly_one_frame(reply in reply()) {
        fn is_resp2(frame: &Frame) -> bool {
            b"+-:$N*".contains(&frame.kind) && frame.items.iter().all(is_resp2)
        }
        prop_assert!(is_resp2(&Frame::of(&reply, Protocol::Resp2)));
        Frame::of(&reply, Protocol::Resp3);
    }

    #[test]
    fn a_client_reads_back_the_same_double(number in any::<f64>()) {
        let frame = Frame::of(&Reply::Double(number), Protocol::Resp3);
        let parsed: f64 = str::from_utf8(&frame.text).unwrap().parse().unwrap();
        prop_assert_eq!(parsed.to_bits(), number.to_bits());
    }
}
