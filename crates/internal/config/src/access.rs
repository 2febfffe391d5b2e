use std::{
    collections::BTreeMap,
    fs::File,
    io::ErrorKind,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use quorate_runtime::{Access, ClientToken};
use quorate_transport::is_private;
use rustix::process::geteuid;
use serde_json::Value;

use super::{
    ClusterConfig, MAX_CONFIG_BYTES,
    checks::{check_secret, check_secrets, check_token},
    credentials,
    fields::{Fields, Problems, Read},
    text::{self, Unreadable},
};

const TOKEN_FIELDS: &[&str] = &["token", "file", "read_only", "key_prefix", "name"];

/// Reads the authentication settings into `config`, and returns warnings about them. `current` has the node's
/// credentials if it is already running.
pub(super) fn access(
    fields: &mut Fields,
    folder: &Path,
    current: Option<&Access>,
    config: &mut ClusterConfig,
    problems: &mut Problems,
) -> Vec<String> {
    let is_asked = fields.take_checked("client_auth", problems, |auth: String| match &*auth {
        "none" => Ok(false),
        "token" => Ok(true),
        _ => Err("is not an authentication mode; use \"none\" or \"token\"".to_owned()),
    });
    let mut reader = Reader {
        folder,
        problems,
        current,
        files: BTreeMap::new(),
        stale_files: Vec::new(),
        warnings: Vec::new(),
    };
    let mut clients = reader.list(fields, "client_tokens", true, check_token);
    number_equal_names(&mut clients);
    let is_listed = reader.problems.has("client_tokens[0]");
    let was_required = current.is_some_and(|it| it.clients.is_some());
    // An empty list counts too: deleting the last token must not open the node.
    let is_required = is_asked.unwrap_or(was_required || reader.problems.has("client_tokens"));
    if is_required && !is_listed {
        let field = if is_asked.is_some() { "client_auth" } else { "client_tokens" };
        let what = "clients need a token, but client_tokens has none, so all of them are rejected; add a \
                    token, or start the node with \"client_auth\": \"none\"";
        reader.report_no_tokens(field, what);
    } else if !is_required && is_listed {
        let what = "is \"none\", but client_tokens lists tokens; remove one of the two fields";
        reader.problems.add("client_auth", what);
    } else if !is_required && was_required {
        reader.problems.add("client_auth", "turning client tokens off requires a restart");
    }
    // These tokens grant access that otherwise needs the cluster secret, so they must be as hard to guess.
    let strong = |token: String| check_secret(&token).map(|_| token);
    let plain = |tokens: Vec<Token>| tokens.into_iter().map(|token| token.text).collect();
    let mut access = Access::default();
    access.monitors = plain(reader.list(fields, "monitoring_tokens", false, strong));
    access.operators = plain(reader.list(fields, "operator_tokens", false, strong));
    let needs_operators = current.is_some_and(|it| {
        it.requires_operator_token() || reader.problems.has("operator_tokens[0]")
    });
    if access.operators.is_empty() && needs_operators {
        access.revoke_operator_tokens();
    }
    access.clients = is_required.then(|| clients.into_iter().map(Token::into_client).collect());
    access.cluster_secrets = reader.cluster_secrets(fields);
    access.files = reader.files;
    config.access = access;
    config.allows_anonymous_clients = is_asked == Some(false);
    config.stale_files = reader.stale_files;
    reader.warnings
}

struct Reader<'a> {
    folder: &'a Path,
    problems: &'a mut Problems,
    /// The credentials of the node, if it is already running.
    current: Option<&'a Access>,
    files: BTreeMap<PathBuf, Vec<String>>,
    stale_files: Vec<String>,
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
                let what = "an earlier element has the same token";
                if tokens.iter().all(|known| known.text != token.text) {
                    tokens.push(token);
                } else if self.current.is_some() {
                    // Rejecting the whole reload would block the revocation of other tokens.
                    self.stale_files.push(format!("{path}: {what}, and only that one applies"));
                } else {
                    self.problems.add(&path, what);
                }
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
        if self.current.is_some() {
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
        let folder = self.folder;
        let literal =
            |text: String| credentials::check_literal(&text, folder).and_then(|()| check(text));
        if !value.is_object() {
            let token = String::read(value).and_then(literal);
            let token = token.inspect_err(|what| self.problems.add(path, what));
            return token.ok().map(|text| vec![plain(text)]);
        }
        let mut fields = Fields::of(value, path, self.problems);
        let written = fields.take_checked("token", self.problems, literal);
        let read =
            self.file(&mut fields, "file", |tokens| tokens.iter().cloned().map(check).collect());
        let [has_token, has_file] = ["token", "file"].map(|it| self.problems.has(&fields.path(it)));
        if has_token == has_file {
            self.problems
                .add(path, "needs either a \"token\", or a \"file\" with one token per line");
        }
        let mut is_read_only = false;
        let mut key_prefix = String::new();
        let mut name = None;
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

    fn cluster_secrets(&mut self, fields: &mut Fields) -> Vec<String> {
        if self.problems.has("cluster_secret") && self.problems.has("cluster_secret_file") {
            let what = "cluster_secret is also set; use only one of them";
            self.problems.add("cluster_secret_file", what);
        }
        let folder = self.folder;
        let literal =
            |text: &str| credentials::check_literal(text, folder).and_then(|()| check_secret(text));
        let written =
            fields.take_checked("cluster_secret", self.problems, |value: Value| match value {
                Value::String(text) => Ok(vec![literal(&text)?]),
                Value::Array(list) if (1..=2).contains(&list.len()) => {
                    let texts =
                        list.iter().map(|text| text.as_str().ok_or("must contain only strings"));
                    texts.map(|text| literal(text?)).collect()
                }
                _ => Err("must be a string, or a list of one or two strings".to_owned()),
            });
        let read = self.file(fields, "cluster_secret_file", |secrets| {
            check_secrets(secrets.iter().map(String::as_str).collect())
        });
        let secrets = written.or(read).unwrap_or_default();
        secrets.iter().map(|secret| secret.reveal().to_owned()).collect()
    }

    /// Reads the file that `field` names, and validates its credentials with `check`. If that fails on a running
    /// node, it keeps the previous contents of this file, so that a token in another file can still be revoked.
    fn file<T>(
        &mut self,
        fields: &mut Fields,
        field: &str,
        check: impl Fn(&[String]) -> Result<Vec<T>, String>,
    ) -> Option<Vec<T>> {
        let name: String = fields.take(field, self.problems)?;
        let field = fields.path(field);
        let path = self.folder.join(&name);
        let checked = |words: Vec<String>| check(&words).map(|found| (words, found));
        let (words, found) = match read_credentials(&path, &name).and_then(checked) {
            Ok(read) => read,
            Err(what) => {
                let previous = self.current.and_then(|it| it.files.get(&path));
                let Some(Ok(kept)) = previous.cloned().map(checked) else {
                    self.problems.add(&field, what);
                    return None;
                };
                self.stale_files.push(format!("{field}: {what}"));
                kept
            }
        };
        self.files.insert(path, words);
        Some(found)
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

/// Reports a configuration file that contains credentials, if other users of the machine can read it.
pub(super) fn check_private(path: &Path, problems: &mut Problems) {
    let has_tokens = |list: &&str| {
        let elements = (0..).map(|index| format!("{list}[{index}]"));
        elements.take_while(|it| problems.has(it)).any(|it| !problems.has(&format!("{it}.file")))
    };
    let list =
        ["client_tokens", "operator_tokens", "monitoring_tokens"].into_iter().find(has_tokens);
    let secret = Some("cluster_secret").filter(|it| problems.has(it));
    if let Some(field) = secret.or(list)
        && is_exposed(path)
    {
        let what = format!(
            "contains a credential, but other users of this machine can read the file; run chmod 600 {}, or \
             move the credentials to files of their own",
            path.display()
        );
        problems.add(field, what);
    }
}

/// Whether other users have access to a regular file, and to all directories above it.
fn is_exposed(path: &Path) -> bool {
    let Ok(path) = path.canonicalize() else { return false };
    let is_closed = |directory: &Path| directory.metadata().is_ok_and(|it| it.mode() & 0o011 == 0);
    // Opening a pipe again would block.
    path.is_file()
        && !path.ancestors().skip(1).any(is_closed)
        && !File::open(&path).and_then(|file| is_private(&file)).unwrap_or(false)
}

/// Returns the tokens or secrets in the file at `path`, which the configuration calls `name`.
fn read_credentials(path: &Path, name: &str) -> Result<Vec<String>, String> {
    if credentials::may_be_credential(name) && !path.exists() {
        return Err(
            "names no file that this user can find; the name is not shown, because it could be a \
                    token or secret"
                .to_owned(),
        );
    }
    let text = read_secret(path)?;
    let words =
        credentials::in_file(&text).map_err(|what| format!("{}: {what}", path.display()))?;
    Ok(words.into_iter().map(str::to_owned).collect())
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
