//! The part that `HSCAN`, `SSCAN` and `ZSCAN` share. They return all matches in one reply, as Redis
//! does for small collections.

use bytes::Bytes;

use super::{KeyState, keyword};
use crate::{
    Glob, Reply,
    collection::Collection,
    error::{self, CommandError},
    integer,
};

/// Scans the `elements` of a collection: each is a name that `MATCH` applies to, and maybe a value.
pub(super) fn scan<C: Collection>(
    state: &mut KeyState,
    args: &[Bytes],
    elements: impl FnOnce(&C) -> Vec<(Bytes, Option<Bytes>)>,
) -> Result<Reply, CommandError> {
    if !is_cursor(&args[0]) {
        return Err(error::fixed("ERR invalid cursor").into());
    }
    let mut elements = elements(state.load::<C>()?);
    // Redis does not check the options if the key is absent.
    if !elements.is_empty()
        && let Some(glob) = parse_options(&args[1..])?
    {
        elements.retain(|(name, _)| glob.matches(name));
    }
    let strings = elements.into_iter().flat_map(|(name, value)| [Some(name), value]).flatten();
    Ok(Reply::Array(vec![Reply::Bulk("0".into()), Reply::bulk_array(strings)]))
}

fn is_cursor(text: &[u8]) -> bool {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse::<i128>().ok());
    text.is_empty() || number.is_some_and(|number| u64::try_from(number.unsigned_abs()).is_ok())
}

fn parse_options(args: &[Bytes]) -> Result<Option<Glob>, CommandError> {
    let mut pattern = None;
    for option in args.chunks(2) {
        match (&keyword(&option[0])[..], option.get(1)) {
            (b"match", Some(text)) => pattern = Some(text),
            (b"count", Some(count)) if integer::argument(count)? > 0 => {}
            _ => return Err(error::SYNTAX.into()),
        }
    }
    pattern.map(|pattern| Glob::new(pattern)).transpose().map_err(CommandError::SizeLimit)
}
