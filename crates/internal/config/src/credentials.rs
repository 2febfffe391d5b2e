//! The syntax of files that contain tokens or secrets, and the texts that only look like one.

use std::path::Path;

use super::MIN_SECRET_CHARS;

/// Beside other tokens, a shorter word is more likely to be a heading or a note.
const MIN_LISTED_CHARS: usize = 16;

/// Splits the text of a file at whitespace, and skips its comments.
///
/// # Errors
/// If a word could be a note, which must not become a password. The message never quotes the file.
pub(super) fn in_file(text: &str) -> Result<Vec<&str>, String> {
    let words: Vec<_> = lines(text).flatten().collect();
    for (line, number) in lines(text).zip(1..) {
        let has_shorter = |chars| line.iter().any(|word| word.len() < chars);
        if line.len() > 1 && has_shorter(MIN_SECRET_CHARS) {
            return Err(format!(
                "line {number} has several words; put each token on its own line, and start a comment with #"
            ));
        }
        if line.iter().any(|word| is_placeholder(word) || is_heading(word) || is_path(word)) {
            return Err(format!(
                "line {number} is a heading, a placeholder or a path, which would become a password; start a comment with #"
            ));
        }
        if words.len() > 1 && has_shorter(MIN_LISTED_CHARS) {
            return Err(format!(
                "line {number} could be a note, because it has fewer than {MIN_LISTED_CHARS} characters; start a \
                 comment with #, or give a short token a file of its own"
            ));
        }
    }
    Ok(words)
}

/// Returns the credentials in an option or an environment variable, which is often set to the text of a file.
pub(super) fn in_option(text: &str) -> Vec<&str> {
    let words: Vec<_> = text.split_whitespace().collect();
    // A token that is listed in `nodes.json` may start with `#`.
    if words.len() == 1 { words } else { lines(text).flatten().collect() }
}

/// The words of each line, up to its comment.
fn lines(text: &str) -> impl Iterator<Item = Vec<&str>> {
    let lines = text.lines().flat_map(|line| line.split('\r'));
    lines.map(|line| line.split_whitespace().take_while(|word| !starts_comment(word)).collect())
}

/// The other markers must stand alone, because a token in base64 can start with `//` or `--`.
fn starts_comment(word: &str) -> bool {
    word.starts_with('#') || matches!(word, "//" | ";" | "--")
}

/// Rejects a token or secret that only refers to one, because anyone could guess it. File names are relative to
/// `directory`.
pub(super) fn check_literal(text: &str, directory: &Path) -> Result<(), String> {
    if is_path(text) || directory.join(text).is_file() {
        return Err(
            "is the name of a file, which would become the password; to read the file, use \
                    {\"file\": NAME} in a list of tokens, or cluster_secret_file"
                .to_owned(),
        );
    }
    if is_placeholder(text) {
        return Err("is a placeholder, which would become the password; replace it with its value"
            .to_owned());
    }
    Ok(())
}

/// Whether `text` is what a shell, a template or a tool leaves if it has no value.
fn is_placeholder(text: &str) -> bool {
    let brackets = [("${", "}"), ("$(", ")"), ("{{", "}}")];
    let is_name =
        |it: &str| it.bytes().all(|byte| byte.is_ascii_uppercase() || b"_-".contains(&byte));
    let is_word =
        |it: &str| it.bytes().all(|byte| byte.is_ascii_alphabetic() || b"_-".contains(&byte));
    brackets.iter().any(|(open, close)| text.starts_with(open) && text.contains(close))
        || text.strip_prefix('$').is_some_and(is_name)
        || text.strip_circumfix('<', '>').is_some_and(is_word)
        || ["null", "undefined", "None", "changeme"].contains(&text)
        || ["$ANSIBLE_VAULT", "<path:", "vault:"].iter().any(|it| text.starts_with(it))
        || text.contains("://")
}

/// Whether `word` names a section, or underlines one.
fn is_heading(word: &str) -> bool {
    word.strip_circumfix('[', ']').is_some() || !word.bytes().any(|it| it.is_ascii_alphanumeric())
}

/// Whether `text` is a path even if no such file exists. A slash is not enough, because base64 has slashes.
fn is_path(text: &str) -> bool {
    let directories =
        ["./", "../", "~/", "%d/", "file:", "/etc/", "/home/", "/mnt/", "/opt/", "/run/", "/var/"];
    let extensions = [".key", ".secret", ".token", ".tokens", ".txt"];
    directories.iter().any(|it| text.starts_with(it))
        || extensions.iter().any(|it| text.ends_with(it))
        || text.contains("secrets/")
}

/// Whether the name of a file that does not exist could be a credential in the wrong field.
pub(super) fn may_be_credential(name: &str) -> bool {
    name.len() >= MIN_LISTED_CHARS && !is_path(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_are_skipped() {
        for (text, words) in [
            ("new\n# retired admin old\n", &["new"][..]),
            ("  #retired admin\r\nnew\t# für den Shop\r\n", &["new"]),
            ("# shop\rnew\r", &["new"]),
            ("// one\n; two\nnew -- three\n", &["new"]),
            ("//3456789abcdefgh\n0#23456789abcdef#\n", &["//3456789abcdefgh", "0#23456789abcdef#"]),
            ("#old\nnew", &["new"]),
            ("\n#only\n", &[]),
            ("#\n", &[]),
            ("", &[]),
        ] {
            assert_eq!(in_file(text).unwrap(), words, "{text:?}");
        }
    }

    #[test]
    fn a_word_that_could_be_a_note_is_rejected_and_not_quoted() {
        let token = "a".repeat(32);
        for text in ["T admin", "admin: T", "[admin]\nT", "T\n\nadmin", "T admin-of-the-web-shop"] {
            let error = in_file(&text.replace('T', &token)).unwrap_err();
            assert!(!error.contains("admin") && !error.contains(&token), "{error}");
        }
    }

    #[test]
    fn placeholders_and_paths_are_no_credentials_anywhere() {
        let texts = "${TOKEN} ${DIRECTORY}/client $SHOP_TOKEN {{.Values.token}} <token> null %d/client \
            /vault/secrets/quorate file:/run/token $ANSIBLE_VAULT;1.1;AES256 op://shop/token";
        for text in texts.split(' ') {
            assert!(
                in_file(text).is_err() && check_literal(text, Path::new("/")).is_err(),
                "{text}"
            );
        }
        for heading in ["[production-tokens]", "===================="] {
            assert!(in_file(&format!("{heading}\n{}", "a".repeat(32))).is_err(), "{heading}");
        }
        assert!(in_file("$2b$Xy/+a9<k>Q=").is_ok());
    }

    #[test]
    fn an_option_is_one_word_or_the_text_of_a_file() {
        let hashed = format!("#{}", "a".repeat(32));
        let plain = "b".repeat(32);
        assert_eq!(in_option(&format!("{hashed}\n")), [&hashed]);
        assert_eq!(in_option(&format!("{plain} {hashed}")), [&plain]);
        assert_eq!(in_option(&format!("{hashed}\n{plain}\n")), [&plain]);
        assert_eq!(in_option(&format!("{plain} # since May")), [&plain]);
    }
}
