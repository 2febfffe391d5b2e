//! The commands that combine sets or sorted sets.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_tree::Collection as _;

use super::{KeyState, elements, keys::KeySet, keyword, zset};
use crate::{
    Command, Reply, ValueType,
    collection::{Collection, Form, MAX_COLLECTION_BYTES, Set, SortedSet},
    error::{self, CommandError},
    float, integer,
};

pub(super) const NO_KEYS: &str = "ERR numkeys should be greater than 0";
const NEGATIVE_LIMIT: &str = "ERR LIMIT can't be negative";
/// The memory of a member of a union, while it is collected, sorted and turned into a reply.
const MEMBER_BYTES: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    Union,
    Intersection,
    Difference,
}

impl Operator {
    fn of(command: &Command) -> Self {
        match command.spec().name() {
            name if name.contains("union") => Self::Union,
            name if name.contains("inter") => Self::Intersection,
            _ => Self::Difference,
        }
    }
}

/// A key that is combined. The members of a plain set have the score 1.
struct Input<'a> {
    name: &'a Bytes,
    len: usize,
    weight: f64,
}

type Aggregate = fn(f64, f64) -> f64;

/// `SUNION`, `SINTER`, `SDIFF` and their `STORE` forms.
pub(crate) fn sets(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let stores = command.spec().is_write();
    let inputs = inputs(keys, &command.args()[1 + usize::from(stores)..], set_len)?;
    let form = stores.then(|| keys.key(&command.args()[1]).form());
    let members: Vec<Bytes> = match Operator::of(command) {
        Operator::Union => {
            let mut all = BTreeSet::new();
            for input in &inputs {
                all.extend(weighted(keys, input)?.into_iter().map(|(_, member)| member));
                check_union::<Set>(keys, all.len(), form)?;
            }
            all.into_iter().collect()
        }
        operator => combine(keys, operator, inputs, f64::max)?.into_iter().map(|it| it.1).collect(),
    };
    if stores {
        keys.key(&command.args()[1]).overwrite(&Set::from_iter(members.iter().map(|it| &it[..])))
    } else {
        Ok(Reply::Set(members.into_iter().map(Reply::Bulk).collect()))
    }
}

pub(crate) fn sintercard(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let count = integer::at_least(1, &command.args()[1], NO_KEYS)?;
    let (names, options) = (command.args()[2..].split_at_checked(count))
        .ok_or(error::fixed("ERR Number of keys can't be greater than number of args"))?;
    let limit = limit(options)?;
    let inputs = inputs(keys, names, set_len)?;
    Ok(Reply::count(intersection_len(keys, inputs)?.min(limit)))
}

pub(crate) fn zintercard(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let (names, options) = counted(command, &command.args()[1..])?;
    let inputs = inputs(keys, names, any_len)?;
    let limit = limit(options)?;
    Ok(Reply::count(intersection_len(keys, inputs)?.min(limit)))
}

/// `ZUNION`, `ZINTER`, `ZDIFF` and their `STORE` forms.
pub(crate) fn sorted_sets(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let stores = command.spec().is_write();
    let operator = Operator::of(command);
    let (names, mut options) = counted(command, &command.args()[1 + usize::from(stores)..])?;
    let mut inputs = inputs(keys, names, any_len)?;
    let sum: Aggregate = |a, b| or_zero(a + b);
    let mut aggregate = sum;
    let mut with_scores = false;
    while let Some(option) = options.split_off_first() {
        match &keyword(option)[..] {
            b"weights" if operator != Operator::Difference => {
                let texts = options.split_off(..names.len()).ok_or(error::SYNTAX)?;
                for (input, text) in inputs.iter_mut().zip(texts) {
                    input.weight = float::parse_score(text)
                        .ok_or(error::fixed("ERR weight value is not a float"))?;
                }
            }
            b"aggregate" if operator != Operator::Difference => {
                aggregate = match &keyword(options.split_off_first().ok_or(error::SYNTAX)?)[..] {
                    b"sum" => sum,
                    b"min" => |total, score| if score < total { score } else { total },
                    b"max" => |total, score| if score > total { score } else { total },
                    _ => return Err(error::SYNTAX.into()),
                };
            }
            b"withscores" if !stores => with_scores = true,
            _ => return Err(error::SYNTAX.into()),
        }
    }
    let mut elements = match operator {
        Operator::Union => {
            let form = stores.then(|| keys.key(&command.args()[1]).form());
            union(keys, inputs, aggregate, form)?
        }
        _ => combine(keys, operator, inputs, aggregate)?,
    };
    elements.sort_unstable_by(|a, b| a.partial_cmp(b).expect("each score is a number"));
    let elements = elements.iter().map(|(score, member)| (*score, &member[..]));
    if stores {
        keys.key(&command.args()[1]).overwrite(&elements.collect::<SortedSet>())
    } else {
        zset::listed(keys.max_reply_bytes(), elements, with_scores)
    }
}

fn intersection_len(keys: &mut dyn KeySet, inputs: Vec<Input<'_>>) -> Result<usize, CommandError> {
    match &inputs[..] {
        [only] => Ok(only.len),
        _ => Ok(combine(keys, Operator::Intersection, inputs, f64::max)?.len()),
    }
}

/// Fails once a union has too many members. `form` is that of its destination, if it will be stored.
fn check_union<C: Collection>(
    keys: &dyn KeySet,
    len: usize,
    form: Option<Form>,
) -> Result<(), CommandError> {
    if let Some(form) = form.filter(|it| len * C::OVERHEAD_BYTES > it.max_bytes()) {
        return Err(form.too_large());
    }
    if len * MEMBER_BYTES > keys.room_bytes() {
        Err(CommandError::SizeLimit(error::RESULT_TOO_LARGE))
    } else {
        Ok(())
    }
}

/// Like [`combine`], for a union.
fn union(
    keys: &mut dyn KeySet,
    mut inputs: Vec<Input<'_>>,
    aggregate: Aggregate,
    form: Option<Form>,
) -> Result<Vec<(f64, Bytes)>, CommandError> {
    inputs.sort_by_key(|input| input.len);
    let mut all = BTreeMap::new();
    for input in &inputs {
        for (score, member) in weighted(keys, input)? {
            all.entry(member).and_modify(|it| *it = aggregate(*it, score)).or_insert(score);
        }
        check_union::<SortedSet>(keys, all.len(), form)?;
    }
    Ok(all.into_iter().map(|(member, score)| (score, member)).collect())
}

/// Returns the scores and members of an intersection or a difference. If all inputs are plain sets, the result is sorted by member.
fn combine(
    keys: &mut dyn KeySet,
    operator: Operator,
    mut inputs: Vec<Input<'_>>,
    aggregate: Aggregate,
) -> Result<Vec<(f64, Bytes)>, CommandError> {
    // Redis starts with the smallest input too, which decides how sums are rounded.
    if operator != Operator::Difference {
        inputs.sort_by_key(|input| input.len);
    }
    let mut kept = weighted(keys, &inputs[0])?;
    for input in &inputs[1..] {
        let state = keys.key(input.name);
        let mut filter = |score_of: &dyn Fn(&Bytes) -> Option<f64>| {
            kept.retain_mut(|(total, member)| match (score_of(member), operator) {
                (Some(score), Operator::Intersection) => {
                    *total = aggregate(*total, score * input.weight);
                    true
                }
                (score, _) => score.is_none() && operator == Operator::Difference,
            });
        };
        if is_plain_set(state) {
            let set = state.load::<Set>()?;
            filter(&|member| set.contains(member).then_some(1.0));
        } else {
            let set = state.load::<SortedSet>()?;
            filter(&|member| set.score(member));
        }
    }
    Ok(kept)
}

/// Copies the members of an input, with their weighted scores.
fn weighted(keys: &mut dyn KeySet, input: &Input<'_>) -> Result<Vec<(f64, Bytes)>, CommandError> {
    /// A flat collection is bounded by its form, and a larger one by the memory.
    fn fitting<C: Collection>(all: &C, room_bytes: usize) -> Result<&C, CommandError> {
        let bytes = all.flat_bytes();
        if bytes <= MAX_COLLECTION_BYTES || bytes + all.len() * MEMBER_BYTES <= room_bytes {
            Ok(all)
        } else {
            Err(CommandError::SizeLimit(error::RESULT_TOO_LARGE))
        }
    }
    let room_bytes = keys.room_bytes();
    let state = keys.key(input.name);
    let (scores, members): (Vec<_>, Vec<_>) = if is_plain_set(state) {
        fitting(state.load::<Set>()?, room_bytes)?.iter().map(|it| (1.0, it)).unzip()
    } else {
        fitting(state.load::<SortedSet>()?, room_bytes)?.iter().unzip()
    };
    let members = elements::copy_within(usize::MAX, members).expect("there is no limit");
    Ok(scores.into_iter().map(|score| or_zero(score * input.weight)).zip(members).collect())
}

/// Loads the keys to combine. `len` counts the elements of a key, and fails if it has the wrong type.
fn inputs<'a>(
    keys: &mut dyn KeySet,
    names: &'a [Bytes],
    len: fn(&mut KeyState) -> Result<usize, CommandError>,
) -> Result<Vec<Input<'a>>, CommandError> {
    names.iter().map(|name| Ok(Input { name, len: len(keys.key(name))?, weight: 1.0 })).collect()
}

fn set_len(state: &mut KeyState) -> Result<usize, CommandError> {
    Ok(state.load::<Set>()?.len())
}

fn any_len(state: &mut KeyState) -> Result<usize, CommandError> {
    if is_plain_set(state) { set_len(state) } else { Ok(state.load::<SortedSet>()?.len()) }
}

fn is_plain_set(state: &KeyState) -> bool {
    state.bytes(ValueType::Set).is_ok()
}

/// Divides arguments that begin with a number of keys into those keys and the options.
fn counted<'a>(
    command: &Command,
    args: &'a [Bytes],
) -> Result<(&'a [Bytes], &'a [Bytes]), CommandError> {
    match integer::argument(&args[0])? {
        ..=0 => Err(error::formatted(format!(
            "ERR at least 1 input key is needed for '{}' command",
            command.spec().name()
        ))
        .into()),
        count => args[1..].split_at_checked(integer::magnitude(count)).ok_or(error::SYNTAX.into()),
    }
}

fn limit(options: &[Bytes]) -> Result<usize, CommandError> {
    let limit = options.chunks(2).try_fold(0, |_, option| match option {
        [name, count] if keyword(name) == b"limit" => integer::at_least(0, count, NEGATIVE_LIMIT),
        _ => Err(error::SYNTAX),
    })?;
    Ok(if limit == 0 { usize::MAX } else { limit })
}

fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
