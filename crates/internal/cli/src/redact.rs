//! Keeps the passwords of URLs, and private keys, out of error messages, which quote arguments that are mistyped or in the wrong place.

use std::{borrow::Cow, env, ffi::OsString};

/// Hides in `message` the passwords that the command `line` or a `QUORATE_` variable may have.
pub(crate) fn passwords(message: &str, line: &[OsString]) -> String {
    let variables =
        env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"QUORATE_"));
    let variables: Vec<_> =
        variables.map(|(_, value)| value.to_string_lossy().into_owned()).collect();
    let arguments: Vec<_> = line.iter().map(|argument| argument.to_string_lossy()).collect();
    // The keys of other commands may look like logins, and must be quoted as they are.
    let is_transfer = arguments.iter().any(|argument| argument == "import" || argument == "export");
    let keys = arguments
        .iter()
        .filter_map(|it| Some((&it[it.find("AGE-SECRET-KEY-")?..], "AGE-SECRET-KEY-***")));
    let is_node = |index: usize| {
        arguments[index].starts_with("--node=") || (index > 0 && arguments[index - 1] == "--node")
    };
    let urls = arguments
        .iter()
        .enumerate()
        .filter(|(index, argument)| is_transfer || argument.contains("://") || is_node(*index))
        .map(|(_, argument)| &**argument)
        .chain(
            variables
                .iter()
                .map(String::as_str)
                .filter(|it| it.contains('@') || it.contains("://")),
        );
    let secrets = urls.clone().flat_map(secret_parts).chain(urls.flat_map(logins)).chain(keys);
    let secrets = secrets.chain(credentials(&arguments).map(|it| (it, "***")));
    secrets.fold(message.to_owned(), |message, (secret, hidden)| message.replace(secret, hidden))
}

/// The long arguments that follow a credential's option, and that an error could quote: a value that looks like an option, or the
/// second word of an unquoted `$(cat FILE)`.
fn credentials<'a>(arguments: &'a [Cow<'_, str>]) -> impl Iterator<Item = &'a str> {
    const MIN_CHARS: usize = 32;
    let options = ["--token", "--operator-token", "--cluster-secret"];
    let places = (0..arguments.len()).filter(move |at| options.contains(&&*arguments[*at]));
    let values = |at: usize| arguments[at + 1..].iter().take_while(|it| it.len() >= MIN_CHARS);
    places.flat_map(move |at| values(at).take(2)).map(|it| &**it)
}

/// Prints a usage error, or the help, and exits.
pub(crate) fn exit(error: &clap::Error, line: &[OsString]) -> ! {
    let message = error.to_string();
    let redacted = passwords(&message, line);
    if redacted == message || !error.use_stderr() {
        error.exit();
    }
    crate::terminal::note(&redacted);
    std::process::exit(error.exit_code())
}

/// The logins in a list of addresses, each with its replacement. A message may quote one address, without its scheme.
fn logins(list: &str) -> impl Iterator<Item = (&str, &'static str)> {
    list.split(',').filter_map(|url| {
        let address = url.split_once("://").or(url.split_once("--node=")).map_or(url, |it| it.1);
        let end = address.rfind('@').filter(|end| *end > 0)?;
        // The name of a file may have an `@` too.
        url.contains(':').then(|| (&address[..=end], "***@"))
    })
}

/// The parts of an argument that may have a password, each with its replacement.
fn secret_parts(argument: &str) -> impl Iterator<Item = (&str, &'static str)> {
    let login =
        argument.rfind('@').and_then(|end| Some(&argument[argument[..end].find(':')?..=end]));
    // Connection strings, such as `HOST:PORT,password=…`, separate their parameters with `,` or `;`.
    let query = argument.find(['?', ',', ';']).and_then(|start| {
        let parameters = &argument[start..];
        Some(&parameters[parameters.to_ascii_lowercase().find("pass")?..])
    });
    // A URL without a host, such as `redis://:PASSWORD`, has no `@`.
    let rest = argument.find("://:").map(|start| &argument[start..]);
    // If a URL's password looks like parameters, replacing those first would leave its beginning.
    let both = query.filter(|it| it.contains('@') && argument.contains("://"));
    let both = both.and_then(|_| Some(&argument[argument.find(':')?..]));
    [(both, ":***"), (query, "pass=***"), (login, ":***@"), (rest, "://:***")]
        .into_iter()
        .filter_map(|(part, hidden)| Some((part?, hidden)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_word_of_a_credential_is_hidden() {
        let secrets = ["a".repeat(32), "b".repeat(32)];
        let line = ["status", "--cluster-secret", &secrets[0], &secrets[1]].map(OsString::from);
        assert_eq!(passwords(&format!("unexpected '{}'", secrets[1]), &line), "unexpected '***'");
    }

    #[test]
    fn a_quoted_argument_loses_its_password() {
        for (argument, expected) in [
            ("reddis://me:s/e@cret@host:1", "reddis:***@host:1"),
            ("redis:/:secret@host", "redis:***@host"),
            ("reddis://me:my;secretpassword@host", "reddis:***"),
            (":secret@host", ":***@host"),
            ("rdis://host?password=secret", "rdis://host?pass=***"),
            ("passport:1,password=s@cret,ssl=False", "passport:1,pass=***"),
            ("Host=h;Password=secret", "Host=h;pass=***"),
            ("rdis://:secret", "rdis://:***"),
            ("--key=AGE-SECRET-KEY-1ABC", "--key=AGE-SECRET-KEY-***"),
            ("passwords.jsonl", "passwords.jsonl"),
        ] {
            assert_eq!(
                passwords(&format!("'{argument}'"), &["import".into(), argument.into()]),
                format!("'{expected}'")
            );
        }
    }
}
