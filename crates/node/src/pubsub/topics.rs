//! A table of channels and patterns.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_redis::{Glob, Message, TopicKind};

#[derive(Debug, Default)]
pub(super) struct Topics<T> {
    by_kind: [BTreeMap<Bytes, T>; 3],
    /// The patterns by their literal prefix, so that a message is compared with few of them.
    globs: BTreeMap<Vec<u8>, BTreeMap<Bytes, Glob>>,
}

impl<T: Default> Topics<T> {
    pub(super) const fn of(&self, kind: TopicKind) -> &BTreeMap<Bytes, T> {
        &self.by_kind[kind as usize]
    }

    pub(super) fn get_or_insert(&mut self, kind: TopicKind, name: &Bytes) -> &mut T {
        self.by_kind[kind as usize].entry(name.clone()).or_insert_with(|| {
            if kind == TopicKind::Pattern
                && let Ok(glob) = Glob::new(name)
            {
                self.globs
                    .entry(glob.literal_prefix().to_vec())
                    .or_default()
                    .insert(name.clone(), glob);
            }
            T::default()
        })
    }

    pub(super) fn remove(&mut self, kind: TopicKind, name: &Bytes) {
        self.by_kind[kind as usize].remove(name);
        if kind == TopicKind::Pattern
            && let Ok(glob) = Glob::new(name)
            && let Some(globs) = self.globs.get_mut(glob.literal_prefix())
        {
            globs.remove(name);
            if globs.is_empty() {
                self.globs.remove(glob.literal_prefix());
            }
        }
    }

    /// The entry of a message's channel, and then the patterns that match it, with their entries.
    pub(super) fn matching<'a>(
        &'a self,
        message: &'a Message,
    ) -> impl Iterator<Item = (Option<&'a Bytes>, &'a T)> {
        let Message { is_sharded, channel, .. } = message;
        let kind = if *is_sharded { TopicKind::ShardChannel } else { TopicKind::Channel };
        let lengths =
            (0..=channel.len()).take_while(move |_| !is_sharded && !self.globs.is_empty());
        let candidates = lengths.filter_map(|length| self.globs.get(&channel[..length])).flatten();
        let patterns = candidates.filter(|(_, glob)| glob.matches(channel));
        let patterns = patterns.map(|(name, _)| (Some(name), &self.of(TopicKind::Pattern)[name]));
        self.of(kind).get(channel).map(|entry| (None, entry)).into_iter().chain(patterns)
    }
}
