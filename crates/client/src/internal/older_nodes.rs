//! Reads the fields that older nodes lack, and derives them from the rest of their responses.
//!
//! The sentences that are parsed here are those of released versions, so they cannot change.

use super::{
    Addresses, ErrorCode, LayoutEntry, LayoutView, NodeStatus, PeerView, Severity, Summary,
    from_json,
};
use crate::ClientError;

/// Nodes without the header `Quorate-Required-Level` name this command in its place.
const UPGRADE_COMMAND: &str = "quorate upgrade finish";

/// Gives an error with that header the form that older nodes use, because [`ClientError`] cannot get a field for a code.
pub(crate) fn mark_needs_upgrade(detail: &mut String) {
    if !detail.contains(UPGRADE_COMMAND) {
        *detail += &format!("; run `{UPGRADE_COMMAND}`");
    }
}

/// Whether a request has failed because it uses a feature that is unavailable until an upgrade is finished.
#[must_use]
pub fn needs_upgrade(error: &ClientError) -> bool {
    error.to_string().contains(UPGRADE_COMMAND)
}

/// The code of a failed `upgrade finish` whose response has none.
pub(super) fn upgrade_code(error: &ClientError) -> Option<ErrorCode> {
    let ClientError::BadRequest { status: 409, detail } = error else { return None };
    let rejections = ["not up: start", "still run an earlier version", "does not support it"];
    rejections.iter().any(|it| detail.contains(it)).then_some(ErrorCode::UpgradeRejected)
}

impl PeerView {
    /// The last error, if it shows that the peer belongs to another cluster. It has no code if either node is older.
    #[must_use]
    pub fn other_cluster_error(&self) -> Option<&str> {
        let parts = ["backup of another cluster", "belongs to cluster", "cluster fingerprint"];
        self.last_error.as_deref().filter(|error| match self.last_error_code {
            Some(code) => code == ErrorCode::OtherCluster,
            None => parts.iter().any(|it| error.contains(it)),
        })
    }
}

impl NodeStatus {
    /// Whether the node is a member. In a release without layout changes, every node is.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.member.unwrap_or(true)
    }
}

impl Summary {
    /// A sentence about the requests that cannot be served, if there are any.
    #[must_use]
    pub fn outage_text(&self) -> Option<&str> {
        match self.health {
            None if self.level == Severity::Failing => {
                self.text.split_inclusive(". ").next().map(str::trim_end)
            }
            _ => self.outage.as_deref(),
        }
    }

    /// A sentence about the layout change in progress, if there is one.
    #[must_use]
    pub fn change_text(&self) -> Option<&str> {
        match self.health {
            Some(_) => self.change.as_ref().map(|change| &*change.text),
            None => self.text.find("The layout is changing: ").map(|at| &self.text[at..]),
        }
    }
}

impl LayoutView {
    /// The summary without the amount of data that is left to move.
    #[must_use]
    pub fn brief_summary(&self) -> &str {
        self.summary_brief
            .as_deref()
            .or_else(|| self.summary.split(": about ").next())
            .unwrap_or_default()
    }

    /// The addresses of a node. Older nodes report separate addresses only for the founders.
    #[must_use]
    pub fn addresses_of(&self, node: &LayoutEntry) -> Option<Addresses> {
        let mut founders = self.join["founding"]["nodes"].as_array().into_iter().flatten();
        self.addresses
            .get(&node.id)
            .cloned()
            .or_else(|| from_json(founders.find(|it| it["id"] == node.id)?).ok())
            .or_else(|| Some(Addresses { addr: node.addr.clone()?, ..Addresses::default() }))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sentences_are_parsed_only_if_the_fields_are_missing() {
        let text = "Too few replicas. Start n2. The layout is changing: waits for n2.";
        let mut summary: Summary = from_json(&json!({ "level": "failing", "text": text })).unwrap();
        assert_eq!(summary.outage_text(), Some("Too few replicas."));
        assert_eq!(summary.change_text(), Some("The layout is changing: waits for n2."));
        (summary.health, summary.outage) = (Some(text.to_owned().into()), Some("Other.".into()));
        assert_eq!((summary.outage_text(), summary.change_text()), (Some("Other."), None));

        let mut layout: LayoutView =
            from_json(&json!({ "summary": "n4: about 1 MiB to go" })).unwrap();
        assert_eq!(layout.brief_summary(), "n4");
        layout.summary_brief = Some("other".into());
        assert_eq!(layout.brief_summary(), "other");
    }

    #[test]
    fn errors_are_recognized_by_their_sentences_only_without_a_code() {
        let is_foreign = |error: &str, code: Option<&str>| {
            let view = json!({ "last_error": error, "last_error_code": code });
            from_json::<PeerView>(&view).unwrap().other_cluster_error().is_some()
        };
        assert!(is_foreign("no", Some("other_cluster")) && !is_foreign("no", None));
        assert!(is_foreign("n1 belongs to cluster a", None));
        assert!(!is_foreign("n1 belongs to cluster a", Some("new")));

        for (detail, is_rejected) in [
            ("n2 not up: start it, and try again", true),
            ("n2 still run an earlier version: upgrade them first", true),
            ("this program does not support it", true),
            ("the upgrade is finished, but not confirmed by n2 yet", false),
            ("the new level could not be persisted", false),
        ] {
            let error = ClientError::BadRequest { status: 409, detail: detail.into() };
            assert_eq!(upgrade_code(&error).is_some(), is_rejected, "{detail}");
        }
    }

    #[test]
    fn missing_fields_and_unknown_fields_and_states_are_accepted() {
        let status: NodeStatus =
            from_json(&json!({ "new": 1, "summary": { "level": "new" } })).unwrap();
        assert!(status.is_member());
        assert_eq!(status.summary.level, Severity::Unknown);
    }
}
