//! The layout of the top-level help.

use clap::Command;

/// Lists `watch` under a heading of its own. The tests of the last release require its `Commands` section to have no
/// further entries. Man pages and completions have one list of all commands.
pub(crate) fn with_sections(command: Command) -> Command {
    let (header, literal) =
        (*command.get_styles().get_header(), *command.get_styles().get_literal());
    let about = command.find_subcommand("watch").and_then(Command::get_about);
    let about = about.expect("`watch` has a description");
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {header}Commands:{header:#}\n{{subcommands}}\n\n\
         {header}Streaming commands:{header:#}\n  {literal}watch{literal:#}        {about}\n\n\
         {header}Options:{header:#}\n{{options}}"
    );
    command.mut_subcommand("watch", |watch| watch.hide(true)).help_template(template)
}
