use std::{collections::BTreeMap, fs::File, io::ErrorKind, path::Path};

use quorate_runtime::{Access, ClientToken};
use quorate_transport::is_private;
use rustix::process::geteuid;
use serde_json::Value;

use super::{
    MAX_CONFIG_BYTES,
    checks::{check_secret, check_secrets, check_token},
    credentials,
    fields::{Fields, Problems, Read},
    text::{self, Unreadable},
};

const TOKEN_FIELDS: &[&str] = &["token", "file", "read_only", "key_prefix", "name"];

/// Reads the authentication settings. Also returns warnings about them. `current` has the node's credentials if it
/// is already running.
pub(super) fn access(
    fields: &mut Fields,
    folder: &Path,
    current: Option<&Access>,
    problems: &mut Problems,
) -> (Access, Vec<String>) {
    let is_asked = fields.take_checked("client_auth", problems, |auth: String| match &*auth {
        "none" => Ok(false),
        "token" => Ok(true),
        _ => Err(format!("{auth:?} is not an authentication mode; use \"none\" or \"token\"")),
    });
    let is_asked = is_asked.unwrap_or(false);
    let mut reader =
        Reader { folder, problems, is_reload: current.is_some(), warnings: Vec::new() };
    let mut clients = reader.list(fields, "client_tokens", true, check_token);
    number_equal_names(&mut clients);
    if is_asked && clients.is_empty() && !reader.problems.has("client_tokens[0]") {
        let what = "is \"token\", but client_tokens is empty, so every client would be rejected; add a token";
        reader.report_no_tokens("client_auth", what);
    }
    if !is_asked && !clients.is_empty() {
        let what =
            "client_tokens are listed, but client_auth is \"none\": clients do not need a token";
        reader.warnings.push(what.to_owned());
    }
    // These tokens grant access that otherwise needs the cluster secret, so they must be as hard to guess.
    let strong = |token: String| check_secret(&token).map(|_| token);
    let plain = |tokens: Vec<Token>| tokens.into_iter().map(|token| token.text).collect();
    let mut access = Access::default();
    access.monitors = plain(reader.list(fields, "monitoring_tokens", false, strong));
    access.operators = plain(reader.list(fields, "operator_tokens", false, strong));
    // An empty list is also the default, so it revokes tokens only if there were some.
    let had_operators = current.is_some_and(Access::requires_operator_token);
    let listed = if had_operators { "operator_tokens" } else { "operator_tokens[0]" };
    if access.operators.is_empty() && current.is_some() && reader.problems.has(listed) {
        access.revoke_operator_tokens();
    }
    access.clients = is_asked.then(|| clients.into_iter().map(Token::into_client).collect());
    access.cluster_secrets = cluster_secrets(fields, folder, reader.problems, &mut reader.warnings);
    (access, reader.warnings)
}

struct Reader<'a> {
    folder: &'a Path,
    problems: &'a mut Problems,
    is_reload: bool,
    warnings: Vec<String>,
}

struct Token {
    text: String,
    is_read_only: bool,
    key_prefix: String,
    name: Option<String>,
}

impl Token {
    fn into_client(self) -> ClientToken {
        let token = ClientToken::new(self.text).with_key_prefix(self.key_prefix);
        let token = self.name.iter().fold(token, |token, name| token.with_name(name));
        if self.is_read_only { token.read_only() } else { token }
    }
}

impl Reader<'_> {
    /// Reads a list of tokens. Each element is a token, or an object with a `token` or a `file`. With `has_limits`,
    /// an object may also set `name`, `read_only` and `key_prefix`.
    fn list(
        &mut self,
        fields: &mut Fields,
        name: &str,
        has_limits: bool,
        check: fn(String) -> Result<String, String>,
    ) -> Vec<Token> {
        let mut tokens: Vec<Token> = Vec::new();
        let mut empty_files = Vec::new();
        for (path, value) in fields.take_list(name, self.problems) {
            let Some(found) = self.element(value, &path, has_limits, check) else { continue };
            if found.is_empty() {
                empty_files.push(format!("{path}.file"));
            }
            for token in found {
                if tokens.iter().any(|known| known.text == token.text) {
                    self.problems.add(&path, "an earlier element has the same token");
                }
                tokens.push(token);
            }
        }
        for field in empty_files {
            if tokens.is_empty() {
                self.report_no_tokens(
                    &field,
                    &format!("contains no token, and {name} has no other"),
                );
            } else {
                self.warnings.push(format!("{field}: contains no token"));
            }
        }
        tokens
    }

    /// Reports a role that has no token. That is a mistake at startup, and a revocation on a running node.
    fn report_no_tokens(&mut self, field: &str, what: &str) {
        if self.is_reload {
            self.warnings.push(format!("{field}: {what}"));
        } else {
            self.problems.add(field, what);
        }
    }

    /// Returns the tokens of one element, or `None` if they are invalid or cannot be read.
    fn element(
        &mut self,
        value: Value,
        path: &str,
        has_limits: bool,
        check: fn(String) -> Result<String, String>,
    ) -> Option<Vec<Token>> {
        let plain =
            |text| Token { text, is_read_only: false, key_prefix: String::new(), name: None };
        if !value.is_object() {
            let token = String::read(value).and_then(check);
            let token = token.inspect_err(|what| self.problems.add(path, what));
            return token.ok().map(|text| vec![plain(text)]);
        }
        let mut fields = Fields::of(value, path, self.problems);
        let written = fields.take_checked("token", self.problems, check);
        let folder = self.folder;
        let read = fields.take_checked("file", self.problems, |file: String| {
            let tokens = read_credentials(&folder.join(file), &mut self.warnings)?;
            tokens.into_iter().map(check).collect::<Result<Vec<_>, _>>()
        });
        let [has_token, has_file] = ["token", "file"].map(|it| self.problems.has(&fields.path(it)));
        if has_token == has_file {
            self.problems
                .add(path, "needs either a \"token\", or a \"file\" with one token per line");
        }
        let (mut is_read_only, mut key_prefix, mut name) = (false, String::new(), None);
        if has_limits {
            name = fields.take_checked("name", self.problems, check_name);
            fields.set("read_only", &mut is_read_only, self.problems, Ok);
            fields.set("key_prefix", &mut key_prefix, self.problems, Ok);
        }
        let known = if has_limits { TOKEN_FIELDS } else { &TOKEN_FIELDS[..2] };
        fields.finish(known, self.problems);
        let texts = read.or(written.map(|text| vec![text]))?.into_iter();
        Some(
            texts
                .map(|text| Token {
                    text,
                    is_read_only,
                    key_prefix: key_prefix.clone(),
                    name: name.clone(),
                })
                .collect(),
        )
    }
}

/// Tells apart the tokens that share a name, as during a rotation: `shop (1 of 2)`, in the order of the configuration.
fn number_equal_names(tokens: &mut [Token]) {
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for name in tokens.iter_mut().filter_map(|token| token.name.as_mut()) {
        by_name.entry(name.clone()).or_default().push(name);
    }
    for names in by_name.into_values().filter(|names| names.len() > 1) {
        let count = names.len();
        for (name, number) in names.into_iter().zip(1..) {
            *name += &format!(" ({number} of {count})");
        }
    }
}

fn check_name(name: String) -> Result<String, String> {
    let is_valid =
        (1..=64).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic());
    if is_valid {
        Ok(name)
    } else {
        Err("must be 1 to 64 visible ASCII characters, without spaces".to_owned())
    }
}

fn cluster_secrets(
    fields: &mut Fields,
    folder: &Path,
    problems: &mut Problems,
    warnings: &mut Vec<String>,
) -> Vec<String> {
    if problems.has("cluster_secret") && problems.has("cluster_secret_file") {
        problems.add("cluster_secret_file", "cluster_secret is also set; use only one of them");
    }
    let written = fields.take_checked("cluster_secret", problems, |value: Value| match value {
        Value::String(text) => Ok(vec![check_secret(&text)?]),
        Value::Array(list) if (1..=2).contains(&list.len()) => {
            let texts = list.iter().map(|text| text.as_str().ok_or("must contain only strings"));
            texts.map(|text| check_secret(text?)).collect()
        }
        _ => Err("must be a string, or a list of one or two strings".to_owned()),
    });
    let read = fields.take_checked("cluster_secret_file", problems, |file: String| {
        let secrets = read_credentials(&folder.join(file), warnings)?;
        check_secrets(secrets.iter().map(String::as_str).collect())
    });
    let secrets = written.or(read).unwrap_or_default();
    secrets.iter().map(|secret| secret.reveal().to_owned()).collect()
}

/// Returns the tokens or secrets in a file.
fn read_credentials(path: &Path, warnings: &mut Vec<String>) -> Result<Vec<String>, String> {
    let text = read_secret(path)?;
    let found = credentials::in_file(&text);
    warnings.extend(found.warnings.iter().map(|what| format!("{}: {what}", path.display())));
    Ok(found.words.into_iter().map(str::to_owned).collect())
}

/// Reads a file of secrets. Fails if other users of the machine can read it.
fn read_secret(path: &Path) -> Result<String, String> {
    let shown = path.display();
    let file = File::open(path);
    // Compose mounts a file with its owner on the host, so `chmod` alone would make it unreadable.
    let user = geteuid().as_raw();
    let advice = format!(
        "run chown {user} {shown} && chmod 600 {shown} (for a Compose secret, on the host's \
         file), or mount it with defaultMode 0440 if it is a Kubernetes secret"
    );
    if file.as_ref().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        return Err(format!(
            "{shown} cannot be read: permission denied; if the node runs as this user ({user}), {advice}"
        ));
    }
    let is_file = |file: &&File| file.metadata().is_ok_and(|it| it.is_file());
    if file.as_ref().ok().filter(is_file).is_some_and(|file| !is_private(file).unwrap_or(false)) {
        return Err(format!("{shown} can be read by other users of this machine; {advice}"));
    }
    text::read(file, MAX_CONFIG_BYTES)
        .map_err(|Unreadable { what, .. }| format!("{shown} cannot be read: {what}"))
}
