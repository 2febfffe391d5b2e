use std::collections::{BTreeMap, BTreeSet};

use quorate_record::{Key, NodeId};

use super::violation::{Violation, ViolationKind};

/// Checks that all owners of a key have the same record, and no other node has one.
///
/// `dumps` holds the records of each node, including tombstones. `R` is the encoded record, or any type that is equal
/// only if the records are. A node without a dump has no records. Each owner is compared with the first owner that has
/// the key.
pub fn converged<R: Eq>(
    dumps: &BTreeMap<NodeId, BTreeMap<Key, R>>,
    owners: impl Fn(&Key) -> Vec<NodeId>,
) -> Vec<Violation> {
    let keys: BTreeSet<&Key> = dumps.values().flat_map(BTreeMap::keys).collect();
    let mut violations = Vec::new();
    for key in keys {
        let owners = owners(key);
        let held = |node: NodeId| dumps.get(&node).and_then(|dump| dump.get(key));
        let strays = dumps.keys().filter(|node| !owners.contains(node));
        for &node in strays.filter(|&&node| held(node).is_some()) {
            violations.push(Violation::new(key, [], ViolationKind::Stray { node }));
        }
        let first = owners.iter().find_map(|&node| Some((node, held(node)?)));
        let Some((holder, record)) = first else { continue };
        for &node in &owners {
            let fault = match held(node) {
                None => ViolationKind::Missing { node, holder },
                Some(other) if other != record => {
                    ViolationKind::Diverged { one: holder, other: node }
                }
                Some(_) => continue,
            };
            violations.push(Violation::new(key, [], fault));
        }
    }
    violations
}
