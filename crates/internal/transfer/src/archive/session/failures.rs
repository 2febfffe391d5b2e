//! The reasons why logs were not read.

use std::collections::BTreeMap;

use quorate_record::NodeId;

use crate::archive::SourceError;

/// The error of each node whose latest request has failed. `None` stands for a request to any member.
#[derive(Default)]
pub(in crate::archive) struct Failures(BTreeMap<Option<NodeId>, SourceError>);

impl Failures {
    /// Notes the outcome of a request.
    pub(super) fn note(&mut self, node: Option<NodeId>, error: Option<&SourceError>) {
        match error {
            Some(error) => self.0.insert(node, error.clone()),
            None => self.0.remove(&node),
        };
    }

    /// Whether a retry is useless for any of the `unread` logs.
    pub(in crate::archive) fn is_permanent(&self, unread: &[NodeId]) -> bool {
        self.causes(unread).any(|it| it.is_permanent)
    }

    /// The message for a [`Notice::Unread`](super::Notice::Unread).
    pub(in crate::archive) fn explain_unread(&self, unread: &[NodeId]) -> String {
        let mut causes: Vec<_> = self.causes(unread).map(|it| it.reason.as_str()).collect();
        causes.dedup();
        let reason =
            if causes.is_empty() { String::new() } else { format!(": {}", causes.join("; ")) };
        match unread.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ") {
            nodes if nodes.is_empty() => format!("cannot read the cluster's logs{reason}"),
            nodes => format!("cannot read the logs of {nodes}{reason}"),
        }
    }

    /// The errors of these nodes, or that of the request to any member if none are listed.
    fn causes(&self, unread: &[NodeId]) -> impl Iterator<Item = &SourceError> {
        let nodes = unread.iter().copied().map(Some).chain(unread.is_empty().then_some(None));
        nodes.filter_map(|node| self.0.get(&node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_explained_only_by_the_current_errors_of_the_unread_nodes() {
        let [n1, n2, n3] = ["n1", "n2", "n3"].map(|it| NodeId::new(it).unwrap());
        let mut failures = Failures::default();
        for (node, reason) in [(None, "a"), (Some(n1), "b"), (Some(n2), "c"), (Some(n3), "d")] {
            let error = SourceError { reason: reason.into(), is_permanent: node.is_none() };
            failures.note(node, Some(&error));
        }
        assert_eq!(failures.explain_unread(&[]), "cannot read the cluster's logs: a");
        assert_eq!(failures.explain_unread(&[n1, n2]), "cannot read the logs of n1, n2: b; c");
        assert!(failures.is_permanent(&[]) && !failures.is_permanent(&[n1]));
        failures.note(Some(n1), None);
        assert_eq!(failures.explain_unread(&[n1]), "cannot read the logs of n1");
    }
}
