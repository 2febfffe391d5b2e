//! Fetches pages. Any copy of a page is valid, so one owner is asked first. Only an atomic read shows that a page is gone.

use std::sync::Arc;

use bytes::Bytes;
use quorate_quorum::GetError;
use quorate_tree::{Page, PageAddress};

use super::io::{Completion, Io, value_of};
use crate::{
    api::tree_keys::TreeKey,
    context::{Context, ids::IdMap, pages::Absence, trees::Job},
    request::participants::majorities,
};

#[derive(Debug, Default)]
pub(super) struct Fetches(IdMap<Fetch>);

#[derive(Debug)]
struct Fetch {
    address: PageAddress,
    is_atomic: bool,
}

impl Fetches {
    pub(super) fn start(&mut self, address: PageAddress, io: &mut Io, cx: &mut Context<'_>) {
        let id = cx.fresh_id();
        let key = TreeKey::Page(address).key();
        let owners = cx.owners(quorate_ring::token(key.as_bytes()));
        let is_usable = |owner: &_| cx.peers.is_prompt(*owner);
        let source = if owners.contains(&cx.id) && cx.is_voting {
            Some(cx.id)
        } else {
            owners.into_iter().filter(is_usable).min_by_key(|it| cx.distances.to(*it))
        };
        self.0.insert(id, Fetch { address, is_atomic: source.is_none() });
        match source {
            Some(source) => io.read_copy(Job::Fetch(id), key, source, cx),
            None => io.read(Job::Fetch(id), key, cx),
        }
    }

    pub(super) fn complete(
        &mut self,
        id: u64,
        completion: Completion,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) {
        let Fetch { address, is_atomic } = self.0.remove(&id).expect("it has one open request");
        let page = match completion {
            Completion::Read(_, record) => {
                // The cache must not keep a whole receive buffer.
                let copy = value_of(record).map(|(_, it)| Bytes::copy_from_slice(&it));
                copy.and_then(|it| Page::decode(it).ok()).map(Arc::new).ok_or(Absence::Deleted)
            }
            _ => {
                let needed = majorities(cx).r();
                Err(Absence::Unavailable(GetError::TooFewReplicas { needed, answered: 0 }))
            }
        };
        if page.is_ok() || is_atomic {
            return cx.page_fetched(address, page);
        }
        self.0.insert(id, Fetch { address, is_atomic: true });
        io.read(Job::Fetch(id), TreeKey::Page(address).key(), cx);
    }
}
