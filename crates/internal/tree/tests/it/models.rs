//! Random commands, for each collection and for its plain counterpart.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, Range, RangeBounds},
};

use proptest::prelude::*;
use quorate_tree::*;

/// Arguments that each type interprets in its own way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Command {
    pub(crate) verb: Verb,
    pub(crate) a: usize,
    pub(crate) b: usize,
    pub(crate) end: End,
    /// The length of the longest strings.
    pub(crate) width: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Verb {
    AddMany,
    Add,
    Remove,
    RemoveMany,
    Trim,
    Get,
    Search,
}

pub(crate) const VERBS: [Verb; 7] = {
    use Verb::*;
    [AddMany, Add, Remove, RemoveMany, Trim, Get, Search]
};

/// Numbers and strings.
pub(crate) type Reply = Vec<(f64, Vec<u8>)>;

pub(crate) trait Modelled: Collection {
    type Plain: Default;

    fn execute(&mut self, command: Command) -> Reply;
    fn execute_plain(plain: &mut Self::Plain, command: Command) -> Reply;
    fn from_plain(plain: &Self::Plain) -> Self;
    fn content(&self) -> Reply;
    fn plain_content(plain: &Self::Plain) -> Reply;
}

const NAMES: usize = 400;

pub(crate) fn commands(width: usize) -> impl Strategy<Value = Command> {
    (0..VERBS.len() + 2, 0..NAMES, 0..NAMES, any::<bool>()).prop_map(move |(verb, a, b, front)| {
        let end = if front { End::Front } else { End::Back };
        Command { verb: VERBS[verb.saturating_sub(2)], a, b, end, width }
    })
}

impl Command {
    /// Strings include the empty one, prefixes of each other, and long common prefixes.
    fn string(self, number: usize) -> Vec<u8> {
        let number = number % NAMES;
        let mut string = vec![0; [0, 1, self.width / 8, self.width][number % 4]];
        string.extend((number / 4).to_string().trim_start_matches('0').bytes());
        string
    }

    fn name(self) -> Vec<u8> {
        self.string(self.a)
    }

    fn count(self) -> usize {
        if matches!(self.verb, Verb::Add | Verb::Remove | Verb::Get) { 1 } else { self.b % 60 }
    }

    fn names(self) -> impl Iterator<Item = Vec<u8>> {
        (self.a..).take(self.count()).map(move |number| self.string(number))
    }

    fn range(self, len: usize) -> Range<usize> {
        let start = self.a % (len / 2 + 1);
        start..len.min(start + self.b)
    }

    fn scores(self) -> (Bound<f64>, Bound<f64>) {
        (bound(self.a, score(self.a)), bound(self.b, score(self.b)))
    }
}

pub(crate) fn bound<T>(choice: usize, value: T) -> Bound<T> {
    match choice % 3 {
        0 => Bound::Included(value),
        1 => Bound::Excluded(value),
        _ => Bound::Unbounded,
    }
}

fn score(number: usize) -> f64 {
    [f64::NEG_INFINITY, -2.5, -5e-324, -0.0, 0.0, 5e-324, f64::MAX, f64::INFINITY][number % 8]
}

fn strings(strings: impl IntoIterator<Item: AsRef<[u8]>>) -> Reply {
    scored(strings.into_iter().map(|it| (0.0, it)))
}

fn scored<S: AsRef<[u8]>>(members: impl IntoIterator<Item = (f64, S)>) -> Reply {
    members.into_iter().map(|(score, it)| (score, it.as_ref().to_vec())).collect()
}

fn numbers(numbers: impl IntoIterator<Item: Into<usize>>) -> Reply {
    numbers.into_iter().map(|it| (it.into() as f64, Vec::new())).collect()
}

impl Modelled for List {
    type Plain = Vec<Vec<u8>>;

    fn execute(&mut self, it: Command) -> Reply {
        match it.verb {
            Verb::AddMany => it.names().for_each(|name| self.push(it.end, &name)),
            Verb::Add if it.end == End::Front => self.insert(it.b, &it.name()),
            Verb::Add => return numbers([self.set(it.b, &it.name())]),
            Verb::Remove => return numbers([self.remove(&it.name(), it.end, it.b % 4)]),
            Verb::RemoveMany => return strings(self.pop(it.end, it.count())),
            Verb::Trim => self.trim(it.range(self.len())),
            Verb::Get => return strings(it.end.iterate(self.range(it.a..it.b))),
            Verb::Search => return numbers(self.positions_of(&it.name(), it.end, it.b)),
        }
        Reply::new()
    }

    fn execute_plain(list: &mut Self::Plain, it: Command) -> Reply {
        let len = list.len();
        let name = it.name();
        let is_front = it.end == End::Front;
        let positions = (0..len).map(|at| if is_front { at } else { len - 1 - at });
        match it.verb {
            Verb::AddMany if is_front => it.names().for_each(|name| list.insert(0, name)),
            Verb::AddMany => list.extend(it.names()),
            Verb::Add if is_front => list.insert(it.b.min(len), name),
            Verb::Add => return numbers([list.get_mut(it.b).map(|old| *old = name).is_some()]),
            Verb::Remove => {
                let found = positions.filter(|at| list[*at] == name).take(it.b % 4);
                BTreeSet::from_iter(found).iter().rev().for_each(|at| _ = list.remove(*at));
                return numbers([len - list.len()]);
            }
            Verb::RemoveMany if is_front => return strings(list.drain(..it.count().min(len))),
            Verb::RemoveMany => return strings((0..it.count()).map_while(|_| list.pop())),
            Verb::Trim => *list = list[it.range(len)].to_vec(),
            Verb::Get => {
                return strings(
                    positions.filter(|at| (it.a..it.b).contains(at)).map(|at| &list[at]),
                );
            }
            Verb::Search => return numbers(positions.take(it.b).filter(|at| list[*at] == name)),
        }
        Reply::new()
    }

    fn from_plain(list: &Self::Plain) -> Self {
        list.iter().map(Vec::as_slice).collect()
    }

    fn content(&self) -> Reply {
        strings(self.iter())
    }

    fn plain_content(list: &Self::Plain) -> Reply {
        strings(list)
    }
}

impl Modelled for Set {
    type Plain = BTreeSet<Vec<u8>>;

    fn execute(&mut self, it: Command) -> Reply {
        numbers(it.names().map(|member| match it.verb {
            Verb::AddMany | Verb::Add => self.insert(&member),
            Verb::Remove | Verb::RemoveMany | Verb::Trim => self.remove(&member),
            Verb::Get => self.at(it.b).is_some_and(|member| self.contains(member)),
            Verb::Search => self.contains(&member),
        }))
    }

    fn execute_plain(set: &mut Self::Plain, it: Command) -> Reply {
        numbers(it.names().map(|member| match it.verb {
            Verb::AddMany | Verb::Add => set.insert(member),
            Verb::Remove | Verb::RemoveMany | Verb::Trim => set.remove(&member),
            Verb::Get => it.b < set.len(),
            Verb::Search => set.contains(&member),
        }))
    }

    fn from_plain(set: &Self::Plain) -> Self {
        set.iter().chain(set.first()).map(Vec::as_slice).collect()
    }

    fn content(&self) -> Reply {
        strings(self.iter())
    }

    fn plain_content(set: &Self::Plain) -> Reply {
        strings(set)
    }
}

impl Modelled for Hash {
    type Plain = Vec<(Vec<u8>, Vec<u8>)>;

    fn execute(&mut self, it: Command) -> Reply {
        let replies = it.names().flat_map(|field| match it.verb {
            Verb::AddMany | Verb::Add => numbers([self.insert(&field, &it.string(it.b))]),
            Verb::Remove | Verb::RemoveMany | Verb::Trim => numbers([self.remove(&field)]),
            Verb::Get => numbers([self.at(it.b).is_some_and(|it| self.get(it.0) == Some(it.1))]),
            Verb::Search => strings(self.get(&field)),
        });
        replies.collect()
    }

    fn execute_plain(hash: &mut Self::Plain, it: Command) -> Reply {
        let replies = it.names().flat_map(|field| {
            let found = hash.iter().position(|(name, _)| *name == field);
            match it.verb {
                Verb::AddMany | Verb::Add => {
                    match found {
                        Some(at) => hash[at].1 = it.string(it.b),
                        None => hash.push((field, it.string(it.b))),
                    }
                    numbers([found.is_none()])
                }
                Verb::Remove | Verb::RemoveMany | Verb::Trim => {
                    numbers([found.map(|at| hash.remove(at)).is_some()])
                }
                Verb::Get => numbers([it.b < hash.len()]),
                Verb::Search => strings(found.map(|at| &hash[at].1)),
            }
        });
        replies.collect()
    }

    fn from_plain(hash: &Self::Plain) -> Self {
        hash.iter().chain(hash.first()).map(|(field, value)| (&field[..], &value[..])).collect()
    }

    fn content(&self) -> Reply {
        strings(self.iter().map(|(field, value)| [field, value].concat()))
    }

    fn plain_content(hash: &Self::Plain) -> Reply {
        strings(hash.iter().map(|(field, value)| [&field[..], value].concat()))
    }
}

impl Modelled for SortedSet {
    type Plain = BTreeMap<Vec<u8>, f64>;

    fn execute(&mut self, it: Command) -> Reply {
        let names = it.names();
        let (min, max) = it.scores();
        match it.verb {
            Verb::AddMany | Verb::Add => numbers(names.map(|name| self.insert(score(it.b), &name))),
            Verb::Remove | Verb::RemoveMany => numbers(names.map(|name| self.remove(&name))),
            Verb::Trim => numbers([self.remove_range(it.range(self.len()))]),
            Verb::Get => {
                let outermost = scored(self.search(it.end).take(it.b));
                [numbers(self.rank(&it.name())), outermost].concat()
            }
            Verb::Search => scored(self.range(self.ranks_by_score(min, max))),
        }
    }

    fn execute_plain(set: &mut Self::Plain, it: Command) -> Reply {
        let names = it.names();
        let ranked = Self::plain_content(set);
        match it.verb {
            Verb::AddMany | Verb::Add => {
                numbers(names.map(|name| set.insert(name, score(it.b)).is_none()))
            }
            Verb::Remove | Verb::RemoveMany => numbers(names.map(|it| set.remove(&it).is_some())),
            Verb::Trim => {
                let removed = ranked[it.range(set.len())].iter().filter_map(|it| set.remove(&it.1));
                numbers([removed.count()])
            }
            Verb::Get => {
                let rank = ranked.iter().position(|(_, member)| *member == it.name());
                [numbers(rank), scored(it.end.iterate(ranked.into_iter()).take(it.b))].concat()
            }
            Verb::Search => scored(ranked.into_iter().filter(|(at, _)| it.scores().contains(at))),
        }
    }

    fn from_plain(set: &Self::Plain) -> Self {
        let repeated = set.keys().take(1).map(|member| (1.0, &member[..]));
        set.iter().map(|(member, score)| (*score, &member[..])).chain(repeated).collect()
    }

    fn content(&self) -> Reply {
        scored(self.iter())
    }

    fn plain_content(set: &Self::Plain) -> Reply {
        let mut ranked = scored(set.iter().map(|(member, score)| (*score, member)));
        ranked.sort_by(|a, b| a.partial_cmp(b).unwrap());
        ranked
    }
}
