//! The files that systemd reads with `EnvironmentFile`, and that operators edit as if a shell did.
//!
//! No message quotes a line, because it may have a secret.

use anyhow::{Context, Result, ensure};

use super::{archive, directory::Directory, hosts::Hosts, warn};

/// Rewrites all such files as UTF-8 without `export`. Fails if systemd would still ignore a line, and log it.
pub(super) fn correct_all(directory: &Directory, hosts: &Hosts) -> Result<()> {
    let mut names = vec![archive::FILE.to_owned()];
    for host in hosts.by_host() {
        names.extend(host.services().iter().map(|(id, _)| format!("{}/{id}.env", host.directory)));
    }
    for name in names.iter().filter(|name| directory.0.join(name).exists()) {
        let shown = directory.0.join(name).display().to_string();
        let text = corrected(&directory.read(name)?, |what| warn(&format!("{shown}: {what}")));
        let text = text.with_context(|| format!("{shown} is invalid"))?;
        if directory.read_bytes(name)? != text.as_bytes() {
            directory.write(name, text)?;
        }
    }
    Ok(())
}

fn corrected(text: &str, mut warn: impl FnMut(String)) -> Result<String> {
    let mut output = String::new();
    let mut lines = text.split_inclusive('\n').zip(1..);
    while let Some((line, number)) = lines.next() {
        if line.trim().is_empty() || line.trim_start().starts_with(['#', ';']) {
            output += line;
            continue;
        }
        let line = match line.trim_start().split_once([' ', '\t']) {
            Some(("export", rest)) => rest.trim_start(),
            _ => line,
        };
        let (name, value) = line.split_once('=').unwrap_or_default();
        ensure!(
            is_name(name.trim_ascii()),
            "line {number} is not NAME=VALUE, so systemd would ignore it"
        );
        let mut value = value.to_owned();
        while is_unfinished(value.trim()) {
            value +=
                lines.next().with_context(|| format!("the value on line {number} does not end"))?.0;
        }
        if has_shell_syntax(value.trim()) {
            warn(format!(
                "systemd takes all of line {number} literally, including any $, comment or further assignment; if that is intended, put the value in single quotes"
            ));
        }
        output += &format!("{name}={value}");
    }
    Ok(output)
}

fn is_name(text: &str) -> bool {
    text.starts_with(|it: char| !it.is_ascii_digit())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
}

fn is_unfinished(value: &str) -> bool {
    let is_open = |quote| value.strip_prefix(quote).is_some_and(|rest| !rest.contains(quote));
    (value.ends_with('\\') && !value.ends_with(r"\\")) || is_open('"') || is_open('\'')
}

fn has_shell_syntax(value: &str) -> bool {
    let is_quoted = |quote| {
        value
            .strip_prefix(quote)
            .and_then(|it| it.split_once(quote))
            .is_some_and(|it| it.1.is_empty())
    };
    let has_more_words = !is_quoted('"') && value.contains([' ', '\t', ';']);
    !is_quoted('\'') && (has_more_words || value.contains(['$', '`']))
}

/// The last value that `text` assigns to a variable, without its quotes. An empty one counts as none.
pub(super) fn value_of<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (_, value) = text.lines().rfind(|line| sets(line, name))?.split_once('=')?;
    Some(value.trim().trim_matches(['\'', '"'])).filter(|it| !it.is_empty())
}

fn sets(line: &str, name: &str) -> bool {
    line.split_once('=').is_some_and(|(it, _)| it.trim() == name)
}

/// Sets or removes a variable.
pub(super) fn with_variable(text: String, name: &str, value: Option<String>) -> String {
    let is_setting = |line: &&str| sets(line, name);
    let wanted = value.map(|value| format!("{name}={value}"));
    if text.lines().filter(is_setting).eq(wanted.as_deref()) {
        return text;
    }
    let lines = text.lines().filter(|line| !is_setting(line)).chain(wanted.as_deref());
    lines.map(|line| format!("{line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_syntax_is_corrected_rejected_or_warned_of() {
        let sound = "# export it\n\nA='x $y'\nB=\"two\nlines\"\nC = a\\\nb\nD=";
        let text = corrected(&format!(" export\tE=1\n{sound}"), |it| panic!("{it}"));
        assert_eq!(text.unwrap(), format!("E=1\n{sound}"));
        for line in ["set A=sesame", "$Env:A=\"sesame\"", "A: sesame", "[default]", "A='sesame"] {
            let error = corrected(line, drop).unwrap_err().to_string();
            assert!(error.contains("line 1") && !error.contains("sesame"), "{error}");
        }
        let mut warnings = 0;
        corrected("A=1 # one\nexport A='1' B='2'\nA=\"$B\"\nA=1;", |_| warnings += 1).unwrap();
        assert_eq!(warnings, 4);
    }
}
