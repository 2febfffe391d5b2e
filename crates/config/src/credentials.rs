//! The syntax of files that contain tokens or secrets.

use super::MIN_SECRET_CHARS;

/// The tokens or secrets in a file.
#[derive(Default)]
pub(super) struct Credentials<'a> {
    pub(super) words: Vec<&'a str>,
    /// Descriptions of the lines that may not mean what their author intended. They never quote the file.
    pub(super) warnings: Vec<String>,
}

/// Splits the text of a file at whitespace, and skips its comments.
pub(super) fn in_file(text: &str) -> Credentials<'_> {
    let text = text.trim_end();
    // A generated password may start with `#`.
    if let [word] = text.split_whitespace().collect::<Vec<_>>()[..]
        && is_ambiguous(word)
    {
        let warning = "its only word starts with #, and is accepted as a credential, including the #. \
            To make it a comment, put a space after the #";
        return Credentials { words: vec![word], warnings: vec![warning.to_owned()] };
    }
    let mut found = Credentials::default();
    for (line, number) in text.lines().flat_map(|line| line.split('\r')).zip(1..) {
        let words: Vec<_> = line.split_whitespace().collect();
        let end = words.iter().position(|word| starts_comment(word)).unwrap_or(words.len());
        let (words, comment) = words.split_at(end);
        if words.len() > 1 && words.iter().any(|word| word.len() < MIN_SECRET_CHARS) {
            found.warnings.push(format!(
                "each of the {} words in line {number} is a credential. Start a comment with a space and #",
                words.len()
            ));
        }
        if matches!(comment, [word] if is_ambiguous(word)) {
            found.warnings.push(format!(
                "the word that starts with # in line {number} is a comment, not a credential. If that is \
                 intended, put a space after the #"
            ));
        }
        found.words.extend(words);
    }
    found
}

/// Returns the credentials in an option or an environment variable, which is often set to the text of a file.
pub(super) fn in_option(text: &str) -> Vec<&str> {
    let words: Vec<_> = text.split_whitespace().collect();
    // In a list of secrets on one line, any of them may start with `#`.
    let is_list = !text.trim().contains(['\n', '\r'])
        && words.iter().all(|word| word.len() >= MIN_SECRET_CHARS);
    if is_list { words } else { in_file(text).words }
}

/// The other markers must stand alone, because a token in base64 can start with `//` or `--`.
fn starts_comment(word: &str) -> bool {
    word.starts_with('#') || matches!(word, "//" | ";" | "--")
}

/// Whether a word could be either a credential or a comment.
fn is_ambiguous(word: &str) -> bool {
    word.starts_with('#') && word.bytes().any(|byte| byte != b'#')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_are_skipped_and_ambiguous_lines_cause_warnings() {
        for (text, words, warnings) in [
            ("new\n# retired admin old\n", &["new"][..], 0),
            ("  #retired admin\r\nnew\t# für den Shop\r\n", &["new"], 0),
            ("# shop\rnew\r", &["new"], 0),
            ("// one\n; two\nnew -- three\n//x\n", &["new", "//x"], 0),
            ("a#b\nc#\n", &["a#b", "c#"], 0),
            ("old new", &["old", "new"], 1),
            ("#old\nnew", &["new"], 1),
            ("\n#only\n", &["#only"], 1),
            ("# old\n", &[], 0),
            ("#\n", &[], 0),
            ("", &[], 0),
        ] {
            let found = in_file(text);
            assert_eq!((&found.words[..], found.warnings.len()), (words, warnings), "{text:?}");
        }
    }

    #[test]
    fn an_option_is_a_list_of_secrets_or_the_text_of_a_file() {
        let (a, b) = (format!("#{}", "a".repeat(32)), "b".repeat(32));
        assert_eq!(in_option(&format!("{a} {b}\n")), [&a, &b]);
        assert_eq!(in_option(&format!("{a}\n{b}\n")), [&b]);
        assert_eq!(in_option(&format!("{b} # since May")), [&b]);
    }
}
