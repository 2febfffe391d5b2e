//! Detects zone names that look the same to a person but are different to the ring.
//!
//! The ring compares zone names byte by byte, and they are part of the fingerprint that data directories and peers
//! verify. A zone's spelling therefore cannot be corrected once the cluster has data.

use std::{collections::BTreeMap, fmt};

use quorate_record::NodeId;
use unicode_normalization::UnicodeNormalization;

use super::ClusterNode;

/// Zones whose names differ only in letter case, spaces or Unicode form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SimilarZones(BTreeMap<String, Vec<NodeId>>);

/// Finds groups of zone names that are probably meant to be the same zone.
pub(crate) fn similar(nodes: &[ClusterNode]) -> Vec<SimilarZones> {
    let mut zones: BTreeMap<String, BTreeMap<String, Vec<NodeId>>> = BTreeMap::new();
    for node in nodes {
        let Some(zone) = &node.zone else { continue };
        zones.entry(folded(zone)).or_default().entry(zone.clone()).or_default().push(node.id);
    }
    zones.into_values().filter(|spellings| spellings.len() > 1).map(SimilarZones).collect()
}

/// Returns a warning for each zone name with surrounding spaces or control characters, which are probably accidental.
pub(crate) fn misspelt(nodes: &[ClusterNode]) -> Vec<String> {
    let named = nodes.iter().filter_map(|node| Some((node.id, node.zone.as_deref()?)));
    let misspelt =
        named.filter(|(_, zone)| zone.trim() != *zone || zone.contains(char::is_control));
    let described = misspelt.map(|(id, zone)| {
        format!("the zone of {id}, {zone:?}, has spaces around it or control characters in it")
    });
    described.collect()
}

/// Normalizes a zone name, so that spellings that differ only in case, spaces or Unicode form compare equal.
fn folded(zone: &str) -> String {
    let seen = |c: &char| !c.is_whitespace() && !is_invisible(*c);
    // Convert to upper case first, because several lowercase letters can share one uppercase form.
    let cased = zone.nfkc().flat_map(char::to_uppercase).flat_map(char::to_lowercase);
    cased.nfkc().filter(seen).collect()
}

fn is_invisible(c: char) -> bool {
    let marks = ['\u{ad}', '\u{feff}'].contains(&c)
        || ('\u{200b}'..='\u{200f}').contains(&c)
        || ('\u{2060}'..='\u{2064}').contains(&c)
        || ('\u{fe00}'..='\u{fe0f}').contains(&c);
    marks || c.is_control()
}

impl fmt::Display for SimilarZones {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the zones ")?;
        for (i, (zone, nodes)) in self.0.iter().enumerate() {
            let nodes: Vec<_> = nodes.iter().map(NodeId::as_str).collect();
            write!(f, "{}{zone:?} ({})", if i == 0 { "" } else { " and " }, nodes.join(", "))?;
        }
        f.write_str(
            " differ only in letter case, spaces or Unicode form, but count as separate zones: all copies of a \
             key may end up in the same location",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(zones: &[&str]) -> Vec<String> {
        let nodes = zones.iter().enumerate().map(|(i, zone)| {
            let id = NodeId::new(&format!("n{}", i + 1)).unwrap();
            let node = ClusterNode::new(id, std::net::SocketAddr::from(([127, 0, 0, 1], 1)));
            ClusterNode { zone: (!zone.is_empty()).then(|| (*zone).to_owned()), ..node }
        });
        similar(&nodes.collect::<Vec<_>>()).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn zones_that_differ_in_case_spaces_or_unicode_form_are_named_with_their_nodes() {
        for (a, b) in [
            ("rack-a", "Rack-A"),
            ("rack a", "rack  a "),
            ("rack a", "rack\u{a0}a"),
            ("rack1", "rack 1"),
            ("Zürich", "Zu\u{308}rich"),
            ("東京1", "東京１"),
            ("rack", "rack\u{200b}"),
            ("ΡΟΔΟΣ", "ροδος"),
        ] {
            let found = found(&[a, "other", b, "", a]);
            assert_eq!(found.len(), 1, "{a:?} and {b:?}");
            for part in [format!("{a:?} (n1, n5)"), format!("{b:?} (n3)")] {
                assert!(found[0].contains(&part), "{}", found[0]);
            }
        }
    }

    #[test]
    fn zones_with_pasted_characters_are_named() {
        for (zone, expected) in [
            (" a", 1),
            ("a\n", 1),
            ("\u{1b}[32ma", 1),
            ("a\0", 1),
            ("a b", 0),
            ("Gifi 👩\u{200d}💻", 0),
        ] {
            let node = ClusterNode::new(
                NodeId::new("n1").unwrap(),
                std::net::SocketAddr::from(([127, 0, 0, 1], 1)),
            );
            let found = misspelt(&[ClusterNode { zone: Some(zone.to_owned()), ..node }]);
            assert_eq!(found.len(), expected, "{zone:?}: {found:?}");
        }
    }

    #[test]
    fn different_zones_are_not_similar() {
        assert_eq!(found(&["rack-1", "rack-11", "rack_1", "a", "b", "", ""]), [""; 0]);
    }
}
