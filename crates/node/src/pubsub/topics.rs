//! A table of channels and patterns.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_redis::{
    Glob,
    internal::{Message, TopicKind},
};

#[derive(Debug, Default)]
pub(super) struct Topics<T> {
    by_kind: [BTreeMap<Bytes, T>; 3],
    globs: BTreeMap<Bytes, Glob>,
}

impl<T: Default> Topics<T> {
    pub(super) const fn of(&self, kind: TopicKind) -> &BTreeMap<Bytes, T> {
        &self.by_kind[kind as usize]
    }

    pub(super) fn get_or_insert(&mut self, kind: TopicKind, name: &Bytes) -> &mut T {
        self.by_kind[kind as usize].entry(name.clone()).or_insert_with(|| {
            if kind == TopicKind::Pattern {
                self.globs.extend(Glob::new(name).map(|glob| (name.clone(), glob)));
            }
            T::default()
        })
    }

    pub(super) fn remove(&mut self, kind: TopicKind, name: &Bytes) {
        self.by_kind[kind as usize].remove(name);
        if kind == TopicKind::Pattern {
            self.globs.remove(name);
        }
    }

    /// The entry of a message's channel, and then the patterns that match it, with their entries.
    pub(super) fn matching<'a>(
        &'a self,
        message: &'a Message,
    ) -> impl Iterator<Item = (Option<&'a Bytes>, &'a T)> {
        let Message { is_sharded, channel, .. } = message;
        let kind = if *is_sharded { TopicKind::ShardChannel } else { TopicKind::Channel };
        let patterns = self.globs.iter().filter(move |(_, glob)| {
            !is_sharded && channel.starts_with(glob.literal_prefix()) && glob.matches(channel)
        });
        let patterns = patterns.map(|(name, _)| (Some(name), &self.of(TopicKind::Pattern)[name]));
        self.of(kind).get(channel).map(|entry| (None, entry)).into_iter().chain(patterns)
    }
}
