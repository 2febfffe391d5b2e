//! The order of the node's parts. `docs/architecture.md` explains the stack.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// From the bottom up. A part imports only from the rows before its own.
const ROWS: &[&[&str]] = &[
    &["timing"],
    &["api"],
    &["context"],
    &["request"],
    &["replica"],
    &["direct", "cluster", "repair"],
    &["rounds"],
    &["transactions"],
    &["lists"],
    &["trees", "waiting", "logs", "pubsub"],
    &["admission"],
    &["coordinator"],
    &["node"],
];

/// The one exception. Its types appear in `api`, and wrap the work of `rounds`, `transactions` and `trees`.
const JOBS: &str = "jobs";

/// Tests may use any part.
const TEST_MODULES: [&str; 2] = ["tests", "testing"];

#[test]
fn parts_import_only_downward() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let modules: Vec<Module> = rust_files(&root).iter().map(|it| Module::read(&root, it)).collect();
    let root_names = names_of_the_root(&modules);
    let mut faults = Vec::new();
    for module in modules.iter().filter(|it| it.has_a_place()) {
        for path in module.imports() {
            if let Err(why) = check(&module.path[0], &path, &root_names) {
                faults.push(format!("{}.rs: {}: {why}", module.path.join("/"), path.join("::")));
            }
        }
    }
    assert!(modules.len() > 100, "the sources were not found");
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn imports_that_run_upward_sideways_or_through_the_root_are_found() {
    let code = "use crate::{Key, Node, api::x, {cluster::y, rounds::{self, z}}}; use super::{a, super::repair::b};";
    let module = Module { path: vec!["direct".into(), "read".into()], code: code.into() };
    let mut rejected = module.imports();
    rejected.retain(|path| check("direct", path, &["Key".into()]).is_err());
    let rejected: Vec<String> = rejected.iter().map(|path| path.join("::")).collect();
    assert_eq!(rejected, ["Node", "cluster::y", "rounds::self", "rounds::z", "repair::b"]);
}

/// Checks that `part` may import the absolute `path`.
fn check(part: &str, path: &[String], root_names: &[String]) -> Result<(), &'static str> {
    let own_row = row_of(part).ok_or("its part is missing from the table of this test")?;
    let target = if path[0] == "internal" { &path[1] } else { &path[0] };
    match row_of(target) {
        _ if target == part || target == JOBS || root_names.contains(target) => Ok(()),
        Some(row) if row < own_row => Ok(()),
        Some(_) => Err("a part imports only from the rows below it"),
        None => Err("only names of `api` are imported through the crate's root"),
    }
}

fn row_of(part: &str) -> Option<usize> {
    ROWS.iter().position(|row| row.contains(&part))
}

/// The names that any part may import through the crate's root: those of `api`, and those that come from other crates.
fn names_of_the_root(modules: &[Module]) -> Vec<String> {
    let protocol = Path::new(env!("CARGO_MANIFEST_DIR")).join("../internal/protocol/src");
    let of_protocol = rust_files(&protocol)
        .into_iter()
        .map(|file| Module { path: vec!["api".into()], ..Module::read(&protocol, &file) });
    let of_protocol: Vec<Module> = of_protocol.collect();
    let mut names = Vec::new();
    for module in modules.iter().chain(&of_protocol) {
        for line in module.code.lines().map(str::trim) {
            let words = line.split(|it| !is_in_name(it)).filter(|it| !it.is_empty());
            let mut words = words.map(str::to_owned);
            if module.path[0] == "api" && line.starts_with("pub ") {
                names.extend(words.find(|it| it.starts_with(char::is_uppercase)));
            } else if module.path[0] == "lib" && line.starts_with("pub use quorate_") {
                names.extend(words);
            }
        }
    }
    names
}

struct Module {
    path: Vec<String>,
    /// Without comments and unit tests.
    code: String,
}

impl Module {
    fn read(root: &Path, file: &Path) -> Self {
        let relative = file.strip_prefix(root).expect("it is in the root").with_extension("");
        let path = relative.iter().map(|it| it.display().to_string()).collect();
        let text = fs::read_to_string(file).expect("the sources are readable");
        let lines = text.lines().take_while(|line| *line != "mod tests {");
        let lines: Vec<&str> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
        Self { path, code: lines.join("\n") }
    }

    /// Whether the order applies.
    fn has_a_place(&self) -> bool {
        let is_test = self.path.iter().any(|it| TEST_MODULES.contains(&it.as_str()));
        !is_test && !["lib", JOBS].contains(&self.path[0].as_str())
    }

    /// The paths that begin with `crate` or `super`, made absolute.
    fn imports(&self) -> Vec<Vec<String>> {
        let mut paths = Vec::new();
        let mut rest = self.code.as_str();
        while let Some(start) = ["crate::", "super::"].iter().filter_map(|it| rest.find(it)).min() {
            rest = read_tree(&rest[start..], self.path.clone(), &mut paths);
        }
        paths
    }
}

/// Reads a path such as `super::a::{b, c::d}`, relative to `prefix`, and adds its leaves to `paths`. Returns the text after it.
fn read_tree<'a>(text: &'a str, mut prefix: Vec<String>, paths: &mut Vec<Vec<String>>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = rest.trim_start_matches([',', ' ', '\n']);
            if let Some(after) = rest.strip_prefix('}') {
                return after;
            }
            rest = read_tree(rest, prefix.clone(), paths);
            // Skips an `as NAME` or a `*`.
            rest = &rest[rest.find([',', '}']).expect("the braces match")..];
        }
    }
    let (name, rest) = text.split_at(text.find(|it| !is_in_name(it)).expect("code follows a path"));
    match name {
        "crate" => prefix.clear(),
        "super" => _ = prefix.pop(),
        _ => prefix.push(name.to_owned()),
    }
    if let Some(rest) = rest.strip_prefix("::") {
        return read_tree(rest, prefix, paths);
    }
    paths.push(prefix);
    rest
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn rust_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("the sources are readable") {
        let path = entry.expect("the sources are readable").path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|it| it == "rs") {
            files.push(path);
        }
    }
    files
}
