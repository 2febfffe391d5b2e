//! Tests of the checkers of replicas.

use std::collections::BTreeMap;

use crate::notation::{fault_name, key, node, version};
use quorate_checkers::{Monotonic, converged};

/// Runs the monotonicity checker on events such as `n1.2 a 5` (node 1 in incarnation 2 now has version 5 of key `a`)
/// and `n1.2 a -` (it has purged its tombstone of `a`). Returns the kinds of violation.
fn monotonic_faults(text: &str) -> Vec<String> {
    let mut monotonic = Monotonic::new();
    let mut faults = Vec::new();
    for line in text.split(';') {
        let [replica, name, held] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            panic!("unknown event: {line}");
        };
        let (id, incarnation) = replica.split_once('.').expect(line);
        let id = node(id);
        let incarnation = incarnation.parse().unwrap();
        let name = key(name);
        match held.parse() {
            Ok(held) => faults.extend(monotonic.holds(id, incarnation, &name, version(held)).err()),
            Err(_) => monotonic.dropped(id, incarnation, &name),
        }
    }
    faults.iter().map(fault_name).collect()
}

#[test]
fn versions_of_a_replica_do_not_decrease_in_an_incarnation() {
    for (name, text) in [
        ("versions increase", "n1.1 a 1; n1.1 a 2; n1.1 a 3"),
        ("the version stays", "n1.1 a 2; n1.1 a 2"),
        ("a new incarnation starts without records", "n1.1 a 2; n1.2 a 1"),
        ("nodes are independent", "n1.1 a 2; n2.1 a 1"),
        ("keys are independent", "n1.1 a 2; n1.1 b 1"),
        ("a purged tombstone is ignored", "n1.1 a 2; n1.1 a -; n1.1 a 1"),
    ] {
        assert!(monotonic_faults(text).is_empty(), "{name}");
    }
    for (name, text) in [
        ("a version decreases", "n1.1 a 2; n1.1 a 1"),
        ("a version decreases later", "n1.1 a 2; n2.1 a 5; n1.1 b 7; n1.1 a 3; n1.1 a 2"),
        ("an old incarnation continues and decreases", "n1.1 a 2; n1.2 a 1; n1.1 a 1"),
    ] {
        assert_eq!(monotonic_faults(text), ["WentBack"], "{name}");
    }
}

/// Runs the convergence checker on states such as `n1 a=x b=y` (node 1 has `x` for key `a` and `y` for key `b`), and
/// returns the kinds of violation. Nodes 1 to 3 own all keys.
fn convergence_faults(text: &str) -> Vec<String> {
    let mut dumps = BTreeMap::new();
    for line in text.split(';') {
        let mut words = line.split_whitespace();
        let id = node(words.next().expect(line));
        let held = words.filter_map(|word| word.split_once('='));
        dumps.insert(id, held.map(|(name, held)| (key(name), held)).collect());
    }
    let faults = converged(&dumps, |_| ["n1", "n2", "n3"].map(node).into());
    faults.iter().map(fault_name).collect()
}

#[test]
fn converged_finds_differences_and_records_on_other_nodes() {
    for (name, text) in [
        ("no records", "n1; n2; n3; n4"),
        ("equal records", "n1 a=x b=y; n2 a=x b=y; n3 a=x b=y; n4"),
    ] {
        assert!(convergence_faults(text).is_empty(), "{name}");
    }
    let bad: [(&str, &str, &[&str]); 6] = [
        ("one owner differs", "n1 a=x; n2 a=y; n3 a=x", &["Diverged"]),
        ("one owner lacks it", "n1 a=x; n2; n3 a=x", &["Missing"]),
        ("the first owner lacks it", "n1; n2 a=x; n3 a=x", &["Missing"]),
        ("one owner has no dump", "n1 a=x; n2 a=x", &["Missing"]),
        ("another node has it", "n1 a=x; n2 a=x; n3 a=x; n4 a=x", &["Stray"]),
        ("only another node has it", "n1; n2; n3; n4 a=x", &["Stray"]),
    ];
    for (name, text, faults) in bad {
        assert_eq!(convergence_faults(text), faults, "{name}");
    }
}
