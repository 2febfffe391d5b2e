//! The commands that combine sets or sorted sets, for the case that all their keys are the same.

use bytes::Bytes;

use super::{KeyState, either, keyword, set, zset};
use crate::{
    Reply, ValueType,
    collection::{Collection, Set, SortedSet},
    error, float, integer,
};

const NO_KEYS: &str = "ERR numkeys should be greater than 0";
const NEGATIVE_LIMIT: &str = "ERR LIMIT can't be negative";

/// The arguments of `LMPOP` and `ZMPOP`.
pub(super) struct MultiPop {
    key: Bytes,
    pub(super) is_from_end: bool,
    pub(super) count: usize,
}

impl MultiPop {
    pub(super) fn parse(args: &[Bytes], ends: [&str; 2]) -> Result<Self, Reply> {
        let Some([end, options @ ..]) = args[1..].get(integer::at_least(1, &args[0], NO_KEYS)?..)
        else {
            return Err(error::SYNTAX);
        };
        let is_from_end = either(end, ends)?;
        let count = match options {
            [] => 1,
            [name, count] if keyword(name) == b"count" => {
                integer::at_least(1, count, "ERR count should be greater than 0")?
            }
            _ => return Err(error::SYNTAX),
        };
        Ok(Self { key: args[1].clone(), is_from_end, count })
    }

    pub(super) fn reply(self, popped: Vec<Reply>) -> Reply {
        if popped.is_empty() {
            Reply::NullArray
        } else {
            Reply::Array(vec![Reply::Bulk(self.key), Reply::Array(popped)])
        }
    }
}

pub(crate) fn sdiff(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    set::smembers(state, &[]).map(|all| if args.len() == 1 { all } else { Reply::Set(Vec::new()) })
}

pub(crate) fn smove(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    set::sismember(state, &args[2..])
}

/// `SUNIONSTORE`, `SINTERSTORE` and `SDIFFSTORE`.
pub(crate) fn store_sets(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let cancels_out = state.command_name == "sdiffstore" && args.len() > 2;
    let set = state.load::<Set>()?;
    let result = if cancels_out { Set::default() } else { set.clone() };
    state.overwrite(&result)
}

pub(crate) fn sintercard(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let options = args[1..].get(integer::at_least(1, &args[0], NO_KEYS)?..);
    let limit = limit(
        options.ok_or(error::fixed("ERR Number of keys can't be greater than number of args"))?,
    )?;
    Ok(Reply::count(state.load::<Set>()?.len().min(limit)))
}

pub(crate) fn zintercard(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let count = input_count(state, args)?;
    let len = match state.bytes(ValueType::Set) {
        Ok(_) => state.load::<Set>()?.len(),
        Err(_) => state.load::<SortedSet>()?.len(),
    };
    Ok(Reply::count(len.min(limit(&args[1 + count..])?)))
}

/// `ZUNION`, `ZINTER`, `ZDIFF` and their `STORE` forms.
pub(crate) fn sorted_sets(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, Reply> {
    let name = state.command_name;
    let (stores, is_difference) = (name.ends_with("store"), name.starts_with("zdiff"));
    let args = &args[usize::from(stores)..];
    let (count, input) = (input_count(state, args)?, input(state)?);
    let sum: fn(f64, f64) -> f64 = |a, b| or_zero(a + b);
    let (mut weights, mut aggregate, mut with_scores) = (vec![1.0; count], sum, false);
    let mut options = &args[1 + count..];
    while let Some(option) = options.split_off_first() {
        match &keyword(option)[..] {
            b"weights" if !is_difference => {
                let texts = options.split_off(..count).ok_or(error::SYNTAX)?.iter();
                weights = texts
                    .map(|it| float::parse_score(it))
                    .collect::<Option<_>>()
                    .ok_or(error::fixed("ERR weight value is not a float"))?;
            }
            b"aggregate" if !is_difference => {
                aggregate = match &keyword(options.split_off_first().ok_or(error::SYNTAX)?)[..] {
                    b"sum" => sum,
                    b"min" => f64::min,
                    b"max" => f64::max,
                    _ => return Err(error::SYNTAX),
                };
            }
            b"withscores" if !stores => with_scores = true,
            _ => return Err(error::SYNTAX),
        }
    }
    let combined = |score: f64| {
        // Only a union replaces each product that is not a number.
        let products = weights[1..]
            .iter()
            .map(|it| if name.starts_with("zunion") { or_zero(it * score) } else { it * score });
        products.fold(or_zero(weights[0] * score), aggregate)
    };
    let kept = input.iter(false).filter(|_| !is_difference || count == 1);
    let result: SortedSet = kept.map(|(score, member)| (combined(score), member)).collect();
    if stores {
        state.overwrite(&result)
    } else {
        Ok(zset::listed(result.iter(false), with_scores))
    }
}

/// How often the key is named.
fn input_count(state: &KeyState, args: &[Bytes]) -> Result<usize, Reply> {
    let count = match integer::argument(&args[0])? {
        ..=0 => {
            return Err(error::formatted(format!(
                "ERR at least 1 input key is needed for '{}' command",
                state.command_name
            )));
        }
        count => integer::magnitude(count),
    };
    if count < args.len() { Ok(count) } else { Err(error::SYNTAX) }
}

/// The elements of the key. Those of a plain set have the score 1.
fn input(state: &mut KeyState) -> Result<SortedSet, Reply> {
    Ok(match state.bytes(ValueType::Set) {
        Ok(_) => state.load::<Set>()?.iter().map(|member| (1.0, member)).collect(),
        Err(_) => state.load::<SortedSet>()?.iter(false).collect(),
    })
}

fn limit(options: &[Bytes]) -> Result<usize, Reply> {
    let limit = options.chunks(2).try_fold(0, |_, option| match option {
        [name, count] if keyword(name) == b"limit" => integer::at_least(0, count, NEGATIVE_LIMIT),
        _ => Err(error::SYNTAX),
    })?;
    Ok(if limit == 0 { usize::MAX } else { limit })
}

fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
