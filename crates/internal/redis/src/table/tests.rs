use std::collections::BTreeSet;

use super::*;
use crate::{Command, Environment, Operation, integer, unsupported::FEATURES};

/// The rows of the first table after a heading of the manual.
fn manual_rows(heading: &str) -> Vec<&'static str> {
    let manual = include_str!("../../../../../docs/reference/redis.md");
    let lines = manual.lines().skip_while(|line| *line != heading);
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
    assert_eq!(manual_rows("## Absent commands")[..rows.len()], rows);
}

#[test]
fn the_manual_calls_no_supported_command_absent() {
    for row in &manual_rows("## Absent commands")[FEATURES.len()..] {
        for name in row.split(" | ").nth(1).unwrap().split(", ") {
            assert!(CommandSpec::find(name.as_bytes()).is_none(), "{name} is supported");
        }
    }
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

#[test]
fn the_table_knows_which_commands_create_a_key() {
    for spec in TABLE.iter().filter(|it| it.has_handler() && it.is_write && it.name != "move") {
        let mut args = vec![spec.name.into()];
        args.resize(integer::magnitude(spec.arity), "1".into());
        match spec.name {
            "bitfield" => args.extend(["SET", "u8", "0", "1"].map(Into::into)),
            "xadd" => args[2] = "*".into(),
            "xgroup" => {
                args = ["xgroup", "create", "1", "g", "0", "mkstream"].map(Into::into).into()
            }
            "restore" => args[3] = crate::dump::sealed(vec![0, 0]),
            _ => {}
        }
        let operation = Operation::new("1".into(), vec![Command::new(args).unwrap()]).unwrap();
        let outcome = operation.apply(None, &Environment::new(0, 0)).unwrap();
        assert_eq!(operation.may_create(), outcome.change.is_visible(), "{spec:?}");
    }
}
