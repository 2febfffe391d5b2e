//! Slots that clients keep for a long time, divided fairly among their tokens.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_node::internal::FairShare;
use quorate_runtime::Access;

/// One token leaves an eighth of the slots to the others.
const PARTS: usize = 8;

/// Identifies a client token within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenHash(pub u64);

pub struct TokenSlots {
    limit: usize,
    held: Mutex<BTreeMap<TokenHash, usize>>,
}

/// One of the [`TokenSlots`], released when dropped.
pub struct TokenSlot {
    slots: Arc<TokenSlots>,
    token: TokenHash,
}

/// Why a token gets no slot.
#[derive(Debug, PartialEq, Eq)]
pub enum NoSlot {
    AllTaken,
    /// The remaining slots are for other tokens.
    ShareUsed,
}

impl TokenHash {
    pub fn of(token: Option<&[u8]>) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::new().hash_one(token))
    }
}

impl TokenSlots {
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, held: Mutex::default() })
    }

    /// Unless `access` has several client tokens, a client may take every slot.
    pub fn take(
        self: &Arc<Self>,
        token: Option<&[u8]>,
        access: &Access,
    ) -> Result<TokenSlot, NoSlot> {
        let tokens = access.clients.as_ref().map_or(0, Vec::len);
        let (token, mut held) = (TokenHash::of(token.filter(|_| tokens > 0)), self.held());
        let share = FairShare {
            limit: self.limit,
            used: held.values().sum::<usize>() + 1,
            held: held.get(&token).unwrap_or(&0) + 1,
        };
        if share.used > share.limit {
            return Err(NoSlot::AllTaken);
        }
        if tokens > 1 && !share.is_allowed(PARTS) {
            return Err(NoSlot::ShareUsed);
        }
        held.insert(token, share.held);
        Ok(TokenSlot { slots: Arc::clone(self), token })
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<TokenHash, usize>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for TokenSlot {
    fn drop(&mut self) {
        let mut held = self.slots.held();
        if let Some(count @ 2..) = held.remove(&self.token) {
            held.insert(self.token, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_runtime::ClientToken;

    use super::*;

    #[test]
    fn a_token_leaves_slots_to_the_others_if_there_are_any() {
        for (tokens, expected, cause) in
            [(&["a"][..], 16, NoSlot::AllTaken), (&["a", "b"], 14, NoSlot::ShareUsed)]
        {
            let (slots, mut access) = (TokenSlots::new(16), Access::default());
            access.clients = Some(tokens.iter().copied().map(ClientToken::new).collect());
            let take = |token: &str| slots.take(Some(token.as_bytes()), &access);
            let taken: Vec<_> = std::iter::from_fn(|| take("a").ok()).collect();
            assert_eq!((taken.len(), take("a").err()), (expected, Some(cause)));
            assert_eq!(take("b").is_ok(), tokens.len() > 1);
            drop(taken);
            assert!(slots.held().is_empty());
        }
    }
}
