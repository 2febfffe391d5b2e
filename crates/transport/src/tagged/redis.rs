//! The encoding of the operations and scripts of Redis clients, and of their replies.

use bytes::Bytes;
use quorate_protocol::ScriptChange;
use quorate_record::internal::{put_list, put_option, put_sized};
use quorate_redis::{Command, Completion, Operation, Watch, decode_completion};

use super::{put_version, read_version};
use crate::cursor::Cursor;

pub(super) fn put_operation(operation: &Operation, out: &mut Vec<u8>) {
    put_sized(operation.key(), out);
    put_commands(operation.commands(), out);
    out.push(u8::from(operation.forbids_writes) | u8::from(operation.is_batch) << 1);
    match &operation.watch {
        None => out.push(0),
        Some(watch) => put_watch(watch, out),
    }
    // This field is optional, so an operation must come last in its message.
    if let token @ Some(_) = operation.token() {
        put_option(token.as_ref(), out, |token, out| out.extend(token.to_le_bytes()));
    }
}

/// Returns `Some(None)` for a well-formed operation that this release cannot execute.
pub(super) fn read_operation(input: &mut Cursor<'_>) -> Option<Option<Operation>> {
    let key = read_bytes(input)?;
    let commands = read_list(input, |input| read_list(input, read_bytes))?;
    let [flags] = input.array()?;
    let watch = match input.array()? {
        [0] => None,
        [code @ (1 | 2)] => Some(read_watch(code, input)?),
        _ => return Some(None),
    };
    let commands: Result<_, _> = commands.into_iter().map(Command::new).collect();
    let Ok(mut operation) = commands.and_then(|commands| Operation::new(key, commands)) else {
        return Some(None);
    };
    operation.forbids_writes = flags & 1 != 0;
    operation.is_batch = flags & 2 != 0;
    operation.watch = watch;
    operation.set_token(input.option(|input| input.array().map(u32::from_le_bytes)).flatten());
    Some(Some(operation))
}

pub(super) fn put_commands(commands: &[Command], out: &mut Vec<u8>) {
    put_list(commands, out, |command, out| {
        put_list(command.args(), out, |arg, out| put_sized(arg, out))
    });
}

pub(super) fn put_watch(watch: &Watch, out: &mut Vec<u8>) {
    match watch {
        Watch::Value(version) => {
            out.push(1);
            put_version(version, out);
        }
        Watch::Absent { tombstone, since_ms } => {
            out.push(2);
            put_option(tombstone.as_ref(), out, put_version);
            out.extend(since_ms.to_le_bytes());
        }
    }
}

/// Reads the rest of a watch that begins with `code`.
pub(super) fn read_watch(code: u8, input: &mut Cursor<'_>) -> Option<Watch> {
    match code {
        1 => read_version(input).map(Watch::Value),
        2 => Some(Watch::Absent { tombstone: input.option(read_version)?, since_ms: input.u64()? }),
        _ => None,
    }
}

pub(super) fn read_completion(input: &mut Cursor<'_>) -> Option<Completion> {
    let mut rest = input.share(input.rest);
    let completion = decode_completion(&mut rest)?;
    input.slice(input.rest.len() - rest.len())?;
    Some(completion)
}

pub(super) fn put_script_change(change: &ScriptChange, out: &mut Vec<u8>) {
    let body = match change {
        ScriptChange::Add(body) => Some(&body[..]),
        ScriptChange::Flush => None,
    };
    put_option(body, out, put_sized);
}

pub(super) fn read_script_change(input: &mut Cursor<'_>) -> Option<ScriptChange> {
    Some(input.option(read_bytes)?.map_or(ScriptChange::Flush, ScriptChange::Add))
}

/// Allocates for the items that are there, not for the announced count.
pub(super) fn read_list<T>(
    input: &mut Cursor<'_>,
    read: impl Fn(&mut Cursor<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    (0..input.length()?).map(|_| read(input)).collect()
}

pub(super) fn read_bytes(input: &mut Cursor<'_>) -> Option<Bytes> {
    input.sized().map(|bytes| input.share(bytes.rest))
}

#[cfg(test)]
mod tests {
    use quorate_redis::{Reply, Workload, encode_completion};

    use super::*;

    /// Checks that decoding inverts encoding and rejects every truncation. Returns the bytes in hex.
    fn round_trip<T: PartialEq + std::fmt::Debug>(
        item: &T,
        put: fn(&T, &mut Vec<u8>),
        read: fn(&mut Cursor<'_>) -> Option<T>,
    ) -> String {
        let mut bytes = Vec::new();
        put(item, &mut bytes);
        let bytes = Bytes::from(bytes);
        assert_eq!(read(&mut Cursor::new(&bytes)).as_ref(), Some(item));
        assert!((0..bytes.len()).all(|len| read(&mut Cursor::new(&bytes.slice(..len))).is_none()));
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn operations_have_fixed_bytes() {
        let command = Command::new(vec!["DEL".into(), "c".into()]).unwrap();
        let mut operation = Operation::new("c".into(), vec![command]).unwrap();
        let expected = "0100000063 01000000 02000000 0300000044454c 0100000063 00 00";
        assert_eq!(
            round_trip(&operation, put_operation, |input| read_operation(input)?),
            expected.replace(' ', "")
        );

        let version = "0000000000000009-n.1".parse().unwrap();
        for watch in
            [Watch::Value(version), Watch::Absent { tombstone: Some(version), since_ms: 6 }]
        {
            operation.watch = Some(watch);
            operation.forbids_writes = true;
            operation.is_batch = matches!(watch, Watch::Value(_));
            round_trip(&operation, put_operation, |input| read_operation(input)?);
        }
    }

    #[test]
    fn the_token_of_a_script_follows_the_fields_that_earlier_releases_read() {
        let command = Command::new(["EVAL", "return", "1", "c"].map(Bytes::from).into()).unwrap();
        let mut operation = Operation::new("c".into(), vec![command]).unwrap();
        let [without, with] = [None, Some(7)].map(|token| {
            operation.set_token(token);
            let mut bytes = Vec::new();
            put_operation(&operation, &mut bytes);
            let bytes = Bytes::from(bytes);
            let decoded = read_operation(&mut Cursor::new(&bytes)).unwrap().unwrap();
            assert_eq!(Workload::of(decoded.commands()).token, token);
            bytes
        });
        assert_eq!(with, [&without[..], &[1, 7, 0, 0, 0]].concat());
    }

    #[test]
    fn changes_of_scripts_have_fixed_bytes() {
        let encoded = |change| round_trip(&change, put_script_change, read_script_change);
        assert_eq!(encoded(ScriptChange::Add("c".into())), "010100000063");
        assert_eq!(encoded(ScriptChange::Flush), "00");
    }

    #[test]
    fn replies_have_fixed_bytes() {
        let pairs = vec![(Reply::Bulk("a".into()), Reply::Double(1.5))];
        let replies = vec![
            Reply::Array(vec![Reply::OK, Reply::Integer(-1), Reply::Null, Reply::NullArray]),
            Reply::Set(vec![Reply::Verbatim("v".into())]),
            Reply::Map(pairs.clone()),
            Reply::Pairs(pairs),
        ];
        let pair = "01000000 020100000061 05000000000000f83f";
        let expected = format!(
            "00 04000000 0804000000 00020000004f4b 04ffffffffffffffff 06 07 0901000000 030100000076 0a{pair} 0b{pair}"
        );
        let encoded = |completion| round_trip(&completion, encode_completion, read_completion);
        assert_eq!(encoded(Completion::Applied(replies)), expected.replace(' ', ""));
        assert_eq!(encoded(Completion::WatchFailed), "01");
        assert_eq!(encoded(Completion::Aborted(Reply::Error("E".into()))), "02010100000045");
    }

    #[test]
    fn a_reply_may_be_nested_only_as_deeply_as_an_operation_allows() {
        for (depth, is_valid) in [(Reply::MAX_DEPTH, true), (Reply::MAX_DEPTH + 1, false)] {
            let mut bytes = Vec::new();
            let reply = (0..depth).fold(Reply::Null, |inner, _| Reply::Array(vec![inner]));
            encode_completion(&Completion::Aborted(reply), &mut bytes);
            assert_eq!(read_completion(&mut Cursor::new(&bytes.into())).is_some(), is_valid);
        }
    }
}
