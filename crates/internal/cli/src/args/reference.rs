//! Generates the parts of `docs/reference/commands.md` that repeat the help, and tests that the page is current.
//!
//! The text between `<!--help:put,get-->` and `<!--/help-->` describes these commands and their subcommands, and `shared`
//! names the options that many commands have. Options appear with the first paragraph of their help.

use std::{collections::BTreeSet, env, fs};

use clap::{Arg, ArgAction, Command, CommandFactory, builder::StyledStr};

use super::Cli;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/commands.md");
const START: &str = "<!--help:";
const END: &str = "<!--/help-->";

/// An option is listed once for all commands if this many have it, with the same help.
const MIN_SHARING_COMMANDS: usize = 3;

/// Turns help into one line of sentences, in which the names of options are code.
fn markdown(help: Option<&StyledStr>) -> String {
    let help = help.map(ToString::to_string).unwrap_or_default();
    let sentences = help.split("\n\n").filter(|paragraph| !paragraph.is_empty());
    let sentences: Vec<_> = sentences.map(|it| format!("{}.", it.trim_end_matches('.'))).collect();
    let mut is_code = false;
    let mut words = Vec::new();
    for word in sentences.join(" ").split_whitespace() {
        let name = word.trim_end_matches([',', '.', ':']);
        if name.starts_with("--") && !is_code {
            words.push(format!("`{name}`{}", &word[name.len()..]));
        } else {
            words.push(word.to_owned());
        }
        is_code ^= word.matches('`').count() % 2 == 1;
    }
    words.join(" ")
}

/// An argument as it is typed, such as `KEY`, `--ttl TIME` or `--redis [PORT]`.
fn syntax(arg: &Arg) -> String {
    let value = arg.get_value_names().map(|names| names[0].to_string()).unwrap_or_default();
    let Some(long) = arg.get_long() else {
        let is_repeated = matches!(arg.get_action(), ArgAction::Append);
        return if is_repeated { format!("{value}...") } else { value };
    };
    let is_value_optional = arg.get_num_args().is_some_and(|count| count.min_values() == 0);
    if !arg.get_action().takes_values() {
        format!("--{long}")
    } else if !is_value_optional {
        format!("--{long} {value}")
    } else if arg.is_require_equals_set() {
        format!("--{long}[={value}]")
    } else {
        format!("--{long} [{value}]")
    }
}

/// The list item for an argument.
fn item(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let variable = arg.get_env().map(|name| format!(" (`{}`)", name.display())).unwrap_or_default();
    let help = if arg.is_positional() { arg.get_long_help() } else { None };
    let mut sentences = vec![markdown(help.or(arg.get_help()))];
    let values = arg.get_possible_values();
    if arg.get_action().takes_values() && !values.is_empty() {
        let values: Vec<_> = values.iter().map(|value| format!("`{}`", value.get_name())).collect();
        sentences.push(format!("Values: {}.", values.join(", ")));
    }
    if let Some(default) = arg.get_default_values().first().filter(|it| !it.is_empty()) {
        sentences.push(format!("Default: `{}`.", default.display()));
    }
    format!("- {short}`{}`{variable}: {}\n", syntax(arg), sentences.join(" ").trim_start())
}

/// The list item for an option of the top-level command `name`, in a form that other commands can share.
fn shared_item(arg: &Arg, name: &str) -> String {
    let prefix = format!("(`QUORATE_{}_", name.replace('-', "_").to_uppercase());
    let long = arg.get_long().unwrap_or_default().replace('-', "_").to_uppercase();
    item(arg).replace(&format!("{prefix}{long}`)"), &format!("(`QUORATE_COMMAND_{long}`)"))
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_hide_set())
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

/// The list items for the global options, and for those that many commands have.
fn shared_items(cli: &Command) -> Vec<String> {
    let mut uses = Vec::new();
    for command in subcommands(cli) {
        let name = command.get_name();
        let args = arguments(command).chain(subcommands(command).flat_map(arguments));
        let options = args.filter(|arg| !arg.is_positional());
        uses.extend(options.map(|arg| (shared_item(arg, name), name)));
    }
    let mut shared: Vec<_> = arguments(cli).map(item).collect();
    for (item, _) in &uses {
        let commands: BTreeSet<_> = uses.iter().filter(|(other, _)| other == item).collect();
        if commands.len() >= MIN_SHARING_COMMANDS && !shared.contains(item) {
            shared.push(item.clone());
        }
    }
    shared
}

/// The generated text about some commands. It describes each option once, and afterwards only names it.
struct Section<'a> {
    shared: &'a [String],
    described: BTreeSet<String>,
    text: String,
}

impl Section<'_> {
    /// Adds a command and its subcommands. `path` is what follows `quorate`, such as `layout change`.
    fn add(&mut self, command: &Command, path: &str) {
        let name = path.split(' ').next().unwrap();
        let mut usage = format!("quorate {path}");
        for arg in arguments(command) {
            if arg.is_required_set() {
                usage += &format!(" {}", syntax(arg));
            } else if arg.is_positional() {
                usage += &format!(" [{}]", syntax(arg));
            }
        }
        let about = markdown(command.get_long_about().or(command.get_about()));
        self.text += &format!("\n**`{usage}`**: {about}\n");

        let mut list = String::new();
        let mut repeated = Vec::new();
        let mut shared = Vec::new();
        for arg in arguments(command) {
            let is_shared = self.shared.contains(&shared_item(arg, name));
            match arg.get_long() {
                Some(long) if is_shared => shared.push(format!("`--{long}`")),
                Some(long) if !self.described.insert(item(arg)) => {
                    repeated.push(format!("`--{long}`"));
                }
                _ => list += &item(arg),
            }
        }
        for (label, names) in [("As above", repeated), ("[Shared](#shared-options)", shared)] {
            if !names.is_empty() {
                list += &format!("- {label}: {}.\n", names.join(", "));
            }
        }
        if !list.is_empty() {
            self.text += &format!("\n{list}");
        }
        for subcommand in subcommands(command) {
            self.add(subcommand, &format!("{path} {subcommand}"));
        }
    }
}

/// Returns the page with new text between its markers.
fn regenerate(page: &str) -> String {
    let cli = Cli::command();
    let shared = shared_items(&cli);
    let mut missing: BTreeSet<_> = subcommands(&cli).map(Command::get_name).collect();
    missing.insert("shared");
    let mut parts = page.split(START);
    let mut page = parts.next().unwrap().to_owned();
    for part in parts {
        let (names, rest) = part.split_once("-->").unwrap();
        let (_, by_hand) = rest.split_once(END).unwrap_or_else(|| panic!("{names} lacks {END}"));
        let mut section =
            Section { shared: &shared, described: BTreeSet::new(), text: String::new() };
        for name in names.split(',') {
            assert!(missing.remove(name), "{name} is no command, or has two markers");
            match cli.find_subcommand(name) {
                Some(command) => section.add(command, name),
                None => section.text += &format!("\n{}", shared.concat()),
            }
        }
        page += &format!("{START}{names}-->\n{}\n{END}{by_hand}", section.text);
    }
    assert!(missing.is_empty(), "add `{START}NAME-->` and `{END}` to the page for {missing:?}");
    page
}

#[test]
fn the_reference_has_the_help_of_every_command_and_option() {
    let page = fs::read_to_string(PAGE).unwrap();
    let expected = regenerate(&page);
    if env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(PAGE, expected).unwrap();
        return;
    }
    let difference = page.lines().zip(expected.lines()).find(|(old, new)| old != new);
    assert!(page == expected, "run `just commands` to update commands.md: {difference:#?}");
}
