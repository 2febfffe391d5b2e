//! Reads the fields that older nodes lack, and derives them from the rest of their responses.
//!
//! The sentences that are parsed here are those of released versions, so they cannot change.

use super::{Addresses, LayoutEntry, LayoutView, NodeStatus, Severity, Summary, from_json};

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
    fn missing_fields_and_unknown_fields_and_states_are_accepted() {
        let status: NodeStatus =
            from_json(&json!({ "new": 1, "summary": { "level": "new" } })).unwrap();
        assert!(status.is_member());
        assert_eq!(status.summary.level, Severity::Unknown);
    }
}
