use std::{fs::File, path::Path};

use quorate_runtime::Access;
use serde_json::{Map, Value};

use super::{
    ClusterConfig, ConfigErrors, MAX_CONFIG_BYTES, Overrides, Place, Problem,
    access::check_private,
    build::build,
    fields::Problems,
    syntax,
    text::{self, Unreadable},
};

/// The reason for loading a configuration, which determines the checks that apply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// To run a node.
    Node,
    /// To run a node that may use non-loopback addresses even if the file has no secret.
    ExposedNode,
    /// To run a joining node, which gets the node list from a member.
    Joining,
    /// To connect to the nodes as a client.
    Client,
    /// To connect to addresses that come from elsewhere, so that the file need not list nodes.
    ClientWithAddresses,
}

impl Purpose {
    const fn is_client(self) -> bool {
        matches!(self, Self::Client | Self::ClientWithAddresses)
    }

    pub(super) fn of_node(overrides: &Overrides) -> Self {
        let may_be_exposed = overrides.insecure || overrides.cluster_secret.is_some();
        if may_be_exposed { Self::ExposedNode } else { Self::Node }
    }
}

pub(super) fn load(path: &Path, purpose: Purpose) -> Result<ClusterConfig, ConfigErrors> {
    load_replacing(path, purpose, None)
}

/// Loads a file. `current` has the node's credentials if it is already running.
pub(super) fn load_replacing(
    path: &Path,
    purpose: Purpose,
    current: Option<&Access>,
) -> Result<ClusterConfig, ConfigErrors> {
    let source = path.display().to_string();
    let text = text_of(path, &source)?;
    let (value, mut problems) = parse_json(&text, &source)?;
    if !purpose.is_client() {
        check_private(path, &mut problems);
    }
    let folder = path.parent().unwrap_or(Path::new(""));
    validate(value, problems, &source, folder, purpose, current)
}

pub(super) fn fields(path: &Path) -> Result<Map<String, Value>, ConfigErrors> {
    let source = path.display().to_string();
    match syntax::parse(&text_of(path, &source)?) {
        Ok((Value::Object(fields), outline)) => match Problems::new(outline).into_found() {
            repeated if repeated.is_empty() => Ok(fields),
            problems => Err(ConfigErrors { source, problems }),
        },
        Ok(_) => Err(whole_file(&source, None, "is not a JSON object".to_owned())),
        Err((place, what)) => Err(whole_file(&source, place, what)),
    }
}

fn text_of(path: &Path, source: &str) -> Result<String, ConfigErrors> {
    text::read(File::open(path), MAX_CONFIG_BYTES)
        .map_err(|Unreadable { place, what }| whole_file(source, place, what))
}

/// Parses `text`. Relative paths in it are resolved against `folder`.
pub(super) fn parse(
    text: &str,
    source: &str,
    folder: &Path,
) -> Result<ClusterConfig, ConfigErrors> {
    // A caller that read the file itself may have left the byte order mark in the text.
    read(text.strip_prefix('\u{feff}').unwrap_or(text), source, folder, Purpose::Node, None)
}

pub(super) fn read(
    text: &str,
    source: &str,
    folder: &Path,
    purpose: Purpose,
    current: Option<&Access>,
) -> Result<ClusterConfig, ConfigErrors> {
    let (value, problems) = parse_json(text, source)?;
    validate(value, problems, source, folder, purpose, current)
}

fn parse_json(text: &str, source: &str) -> Result<(Value, Problems), ConfigErrors> {
    let (value, outline) =
        syntax::parse(text).map_err(|(place, what)| whole_file(source, place, what))?;
    Ok((value, Problems::new(outline)))
}

fn validate(
    value: Value,
    mut problems: Problems,
    source: &str,
    folder: &Path,
    purpose: Purpose,
    current: Option<&Access>,
) -> Result<ClusterConfig, ConfigErrors> {
    let mut config = build(value, folder, current, &mut problems);
    if config.nodes.is_empty()
        && !matches!(purpose, Purpose::Joining | Purpose::ClientWithAddresses)
    {
        let what = "a cluster needs at least one node, like {\"id\": \"n1\", \"addr\": \"127.0.0.1:9001\"}";
        problems.add("nodes", what);
    }
    if purpose == Purpose::Node {
        check_exposure(&config, &mut problems);
    }
    let mut problems = problems.into_found();
    if purpose.is_client() {
        let read_errors = problems.extract_if(.., |problem| is_file_of_secrets(&problem.field));
        config.warnings = read_errors.map(|problem| problem.to_string()).collect();
    }
    if problems.is_empty() {
        return Ok(config);
    }
    Err(ConfigErrors { source: source.to_owned(), problems })
}

/// Whether a field names a secret or token file, which may be readable only by nodes and operators.
fn is_file_of_secrets(field: &str) -> bool {
    field == "cluster_secret_file" || field.ends_with("].file")
}

/// Reports every non-loopback address if the file has neither a secret nor TLS.
fn check_exposure(config: &ClusterConfig, problems: &mut Problems) {
    if ["cluster_secret", "cluster_secret_file", "tls"].iter().any(|field| problems.has(field)) {
        return; // an invalid secret or TLS setting is reported separately
    }
    for (i, node) in config.nodes.iter().enumerate() {
        for (name, addr) in [
            ("addr", Some(&node.addr)),
            ("peer_addr", node.peer_addr.as_ref()),
            ("admin_addr", node.admin_addr.as_ref()),
            ("redis_addr", node.redis_addr.as_ref()),
        ] {
            if let Some(Err(error)) = addr.map(|addr| config.check_addr(addr)) {
                problems.add(&format!("nodes[{i}].{name}"), error.to_string());
            }
        }
    }
}

fn whole_file(source: &str, place: Option<Place>, what: String) -> ConfigErrors {
    let problem = Problem { field: String::new(), place, what };
    ConfigErrors { source: source.to_owned(), problems: vec![problem] }
}
