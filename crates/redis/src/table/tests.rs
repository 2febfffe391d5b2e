use std::collections::BTreeSet;

use super::*;
use crate::unsupported::FEATURES;

/// The rows of the first table after a heading of the manual.
fn manual_rows(heading: &str) -> Vec<&'static str> {
    let lines =
        include_str!("../../../../docs/redis.md").lines().skip_while(|line| *line != heading);
    let table = lines.skip_while(|line| !line.starts_with("|-")).skip(1);
    table.take_while(|line| line.starts_with('|')).collect()
}

fn cell<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<_> = names.map(str::to_uppercase).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

#[test]
fn the_manual_lists_the_supported_commands() {
    let rows = TABLE.chunk_by(|a, b| a.family == b.family).map(|specs| {
        let [reads, writes] = [false, true].map(|is_write| {
            cell(specs.iter().filter(|spec| spec.is_write == is_write).map(|spec| spec.name))
        });
        format!("| `{}` | {reads} | {writes} |", specs[0].family.name())
    });
    assert_eq!(manual_rows("## Commands"), rows.collect::<Vec<_>>());
}

#[test]
fn the_manual_lists_the_commands_that_are_left_out() {
    let rows = FEATURES.map(|feature| {
        let commands = cell(feature.commands.split(' '));
        format!("| {} | {commands} | {} |", feature.name, feature.alternative)
    });
    assert_eq!(manual_rows("### Left out on purpose"), rows);
}

#[test]
fn no_name_is_listed_twice() {
    let left_out = FEATURES.iter().flat_map(|feature| feature.commands.split(' '));
    // One subcommand of it is supported.
    let left_out = left_out.filter(|name| *name != "function");
    let mut names = BTreeSet::new();
    for name in TABLE.iter().map(|spec| spec.name).chain(left_out) {
        assert!(names.insert(name), "{name}");
    }
}
