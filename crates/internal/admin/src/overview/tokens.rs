//! Compares the credentials that the nodes accept, because a revoked one keeps working on a node that has missed the change.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use aws_lc_rs::digest::{SHA256, digest};
use quorate_client::internal::{Warning, WarningKind};
use quorate_record::NodeId;
use quorate_runtime::Access;
use serde_json::json;

use super::warnings::warning;
use crate::layouts::listed;

/// The time for installing a change on all hosts, before `status --check` fails.
const MAX_ROLLOUT: Duration = Duration::from_secs(30);

/// A short hash of each setting's credentials. Only peers get it, because it would help to guess a weak token.
pub(super) type TokenDigests = BTreeMap<String, [u8; 4]>;

/// The current differences, each with the time when it was first seen.
#[derive(Debug, Default)]
pub(super) struct TokenDifferences(BTreeMap<String, (Instant, Warning)>);

/// The order and the names of tokens do not count.
pub(super) fn digests(access: &Access) -> TokenDigests {
    let clients = access.clients.as_ref().map(|tokens| {
        (
            "client_tokens",
            json!(BTreeSet::from_iter(tokens.iter().map(|it| (it.text(), it.limits())))),
        )
    });
    let others = [
        ("monitoring_tokens", &access.monitors),
        ("operator_tokens", &access.operators),
        ("cluster_secret", &access.cluster_secrets),
    ];
    let others = others.map(|(name, tokens)| (name, json!(BTreeSet::from_iter(tokens))));
    let hashes = clients.into_iter().chain(others).filter_map(|(name, tokens)| {
        Some((
            name.to_owned(),
            *digest(&SHA256, tokens.to_string().as_bytes()).as_ref().first_chunk()?,
        ))
    });
    hashes.collect()
}

impl TokenDifferences {
    pub(super) fn update<'a>(
        &mut self,
        reports: impl Iterator<Item = (NodeId, &'a TokenDigests)>,
        now: Instant,
    ) {
        let mut settings = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
        for (node, digests) in reports {
            for (name, digest) in digests {
                settings.entry(name).or_default().entry(digest).or_default().push(node);
            }
        }
        let earlier = std::mem::take(&mut self.0);
        for (name, groups) in settings.into_iter().filter(|(_, groups)| groups.len() > 1) {
            let mut groups = Vec::from_iter(groups.into_values());
            groups.sort_by_key(|nodes| (nodes.len(), nodes[0]));
            let lists = Vec::from_iter(groups.iter().map(|it| listed(it.iter().copied())));
            let text = format!(
                "{name} differs: one value on {}. A revoked token may still work. Install the same file on all hosts, and reload the nodes.",
                lists.join("; another on ")
            );
            let since = earlier.get(name).map_or(now, |(since, _)| *since);
            let kind = if now < since + MAX_ROLLOUT {
                WarningKind::SettingsDiffer
            } else {
                WarningKind::TokensDiffer
            };
            self.0.insert(name.clone(), (since, warning(kind, groups[0][0], text)));
        }
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = Warning> {
        self.0.values().map(|(_, warning)| warning.clone())
    }
}

#[cfg(test)]
mod tests {
    use quorate_runtime::ClientToken;

    use super::*;

    #[test]
    fn other_tokens_or_rights_are_a_failure_once_they_last() {
        let of = |tokens: &[ClientToken]| {
            let mut access = Access::default();
            access.clients = Some(tokens.to_vec());
            digests(&access)
        };
        let a = || ClientToken::new("a");
        let b = || ClientToken::new("b");
        let own = of(&[a(), b()]);
        let mut differences = TokenDifferences::default();
        let mut now = tokio::time::Instant::now().into_std();
        for (other, is_failure) in [
            (of(&[a()]), Some(false)),
            (of(&[a(), b().read_only()]), Some(true)),
            (of(&[b().with_name("shop"), a()]), None),
            (TokenDigests::new(), None),
            (of(&[]), Some(false)),
        ] {
            let nodes = ["n1", "n2"].map(|it| NodeId::new(it).unwrap());
            differences.update(nodes.into_iter().zip([&own, &other]), now);
            assert_eq!(differences.warnings().next().map(|it| it.kind.is_failure()), is_failure);
            now += MAX_ROLLOUT;
        }
    }
}
