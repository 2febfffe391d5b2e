//! `quorate layout --print-config`: prints a `nodes.json` with the current members.

use std::{fs, path::Path, process::ExitCode};

use anyhow::{Context, Result, ensure};
use quorate_client::internal::{Addresses, LayoutEntry, LayoutView};
use quorate_server::{
    Address,
    config::{ClusterConfig, addr_beside},
};
use serde_json::{Map, Value};

use super::look_at;
use crate::{
    Usage,
    args::OperatorArgs,
    nodes::{ConfigFile, Finder, Nodes, block_on, usual_config},
    terminal::{note, print},
};

/// The top-level fields of a `nodes.json`.
type Settings = Map<String, Value>;

/// The fields that the layout determines, other than `nodes`.
const LAYOUT_FIELDS: [&str; 4] = ["n", "r", "w", "vnodes"];
const TOKEN_LISTS: [&str; 3] = ["client_tokens", "operator_tokens", "monitoring_tokens"];

pub(super) fn run(args: &OperatorArgs) -> Result<ExitCode> {
    let file = own_file(args)?;
    let settings = file.as_ref().map(|file| ClusterConfig::fields_of(&file.path)).transpose()?;
    let nodes = Nodes::for_operators(args)?;
    let page = block_on(async { look_at(&Finder::new(&nodes).member().await?).await })?;
    ensure!(
        page.after.is_none(),
        "a layout change is in progress, so the members are not final; run `quorate layout wait` first"
    );
    print(render(&page, settings.clone().unwrap_or_default())?)?;
    match file.zip(settings) {
        Some((file, settings)) => explain(&file.path, &settings),
        None => note(
            "No configuration file was found, so the output has no secret, token, TLS or other settings. Pass \
             --config to keep them.\n",
        ),
    }
    if page.addresses.is_empty() && page.epoch != 0 {
        note(
            "The cluster runs a release whose nodes start only with their original node list. Until you upgrade, use \
             the output only for commands.\n",
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Loads the operator's own file. With `--node`, other commands ignore an invalid default file, but here that
/// would drop its settings from the output.
fn own_file(args: &OperatorArgs) -> Result<Option<ConfigFile>> {
    let Some(path) = args.node.config.clone().or_else(usual_config) else { return Ok(None) };
    let has_addresses = args.node.node.is_some();
    if fs::metadata(&path).is_ok_and(|file| file.is_file() && file.len() == 0) {
        // `--node ADDR > nodes.json` creates a first configuration.
        if has_addresses && args.node.config.is_none() {
            return Ok(None);
        }
        let what = format!(
            "{} is empty. The shell empties a file before a command that is redirected to it starts, so write to \
             another file and rename that",
            path.display()
        );
        return Err(Usage(what).into());
    }
    Ok(Some(ConfigFile::load(&path, has_addresses)?))
}

/// Formats a configuration with the layout from `page` (`/admin/layout`), and all other fields from `settings`.
fn render(page: &LayoutView, mut settings: Settings) -> Result<String> {
    ensure!(!page.nodes.is_empty(), "the node's response has no layout");
    let mut nodes =
        page.nodes.iter().map(|node| entry(page, node, &settings)).collect::<Result<Vec<_>>>()?;
    for name in ["peer_addr", "admin_addr"] {
        // A node cannot opt out of these defaults, so they must go if one has no such address.
        if !nodes.iter().all(|node| node.iter().any(|(field, _)| *field == name)) {
            settings.remove(name);
        }
        // An address that is left to the default follows `addr` when the operator moves the node.
        let Some(default) = settings.get(name).and_then(Value::as_str) else { continue };
        for node in &mut nodes {
            let addr = node.iter().find(|(field, _)| *field == "addr").and_then(|it| it.1.as_str());
            let implied = addr.and_then(|addr| addr_beside(&addr.parse().ok()?, default).ok());
            let implied = implied.map(|addr| addr.to_string());
            node.retain(|(field, value)| *field != name || value.as_str() != implied.as_deref());
        }
    }
    if let Some(name) = page.join["founding"].get("cluster") {
        settings.entry("cluster").or_insert(name.clone());
    }
    settings.retain(|name, _| name != "nodes" && !LAYOUT_FIELDS.contains(&name.as_str()));

    settings.remove("spread_zones");
    settings.extend(page.spread_zones.then(|| ("spread_zones".to_owned(), true.into())));

    let lines = nodes.iter().map(|node| {
        let fields = node.iter().map(|(name, value)| format!("\"{name}\": {value}"));
        format!("  {{{}}}", fields.collect::<Vec<_>>().join(", "))
    });
    let mut fields = vec![format!("\"nodes\": [\n{}\n]", lines.collect::<Vec<_>>().join(",\n"))];
    let sizes = [page.quorum.n, page.quorum.r, page.quorum.w, page.vnodes() as usize];
    fields
        .extend(LAYOUT_FIELDS.iter().zip(sizes).map(|(name, size)| format!("\"{name}\": {size}")));
    fields.extend(settings.iter().map(|(name, value)| format!("\"{name}\": {value:#}")));
    Ok(format!("{{\n  {}\n}}\n", fields.join(",\n").replace('\n', "\n  ")))
}

/// Returns the fields of one node in the order of the reference, without those that have their default value.
fn entry(
    page: &LayoutView,
    node: &LayoutEntry,
    settings: &Settings,
) -> Result<Vec<(&'static str, Value)>> {
    let id = node.id.as_str();
    let Addresses { addr, peer_addr, admin_addr, client_addr } = page
        .addresses
        .get(&node.id)
        .cloned()
        .with_context(|| format!("the address of {id} is unknown"))?;
    let separate = |other: Option<String>| Value::from(other.filter(|other| *other != addr));
    let mut fields = vec![
        ("id", id.into()),
        ("addr", addr.as_str().into()),
        ("peer_addr", separate(peer_addr)),
        ("admin_addr", separate(admin_addr)),
        ("client_addr", separate(client_addr)),
        ("redis_addr", redis_addr(id, &addr, settings).into()),
        ("zone", node.zone.clone().into()),
        ("weight", (node.weight != 1.0).then_some(node.weight).into()),
        ("group", node.group.clone().into()),
    ];
    fields.retain(|(_, value)| !value.is_null());
    Ok(fields)
}

/// Returns the `redis_addr` of node `id`, which is now at `addr`, from its entry in `settings`. The cluster does not
/// report Redis addresses. One on the host of the entry's `addr` follows the node if it has moved.
fn redis_addr(id: &str, addr: &str, settings: &Settings) -> Option<String> {
    let listed = settings.get("nodes")?.as_array()?.iter().find(|node| node["id"] == id)?;
    let written = listed["redis_addr"].as_str()?;
    let old_addr: Address = listed["addr"].as_str()?.parse().ok()?;
    let redis_addr = addr_beside(&old_addr, written).ok()?;
    let follows = listed["addr"] != *addr && old_addr.with_port(redis_addr.port()) == redis_addr;
    Some(if follows { format!(":{}", redis_addr.port()) } else { written.to_owned() })
}

/// Tells the operator how to store output that has the settings of the file at `path`.
fn explain(path: &Path, settings: &Settings) {
    let shown = path.display();
    let lists = TOKEN_LISTS.iter().filter_map(|name| settings.get(*name)?.as_array());
    let tokens: Vec<&Value> = lists.flatten().collect();
    if settings.contains_key("cluster_secret") || tokens.iter().any(|it| it["file"].is_null()) {
        note(&format!("The output contains the secrets that are in {shown}. Keep it private.\n"));
    }
    let tls = settings.get("tls").and_then(Value::as_object).into_iter().flat_map(Map::values);
    let files = tokens.iter().map(|token| &token["file"]).chain(tls);
    let mut files = files.chain(settings.get("cluster_secret_file")).filter_map(Value::as_str);
    if files.any(|file| Path::new(file).is_relative()) {
        note(&format!(
            "The output has relative paths. Keep it in the same directory as {shown}.\n"
        ));
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::internal::from_json;
    use serde_json::json;

    use super::*;

    /// A layout page in which n4 has replaced n2.
    fn page() -> Value {
        json!({
            "n": 2, "r": 1, "w": 2, "vnodes": 7,
            "nodes": [
                { "id": "n1", "addr": "127.0.0.1:2", "zone": "a\n", "weight": 1.0 },
                { "id": "n4", "addr": "127.0.0.4:1", "zone": null, "weight": 0.5 },
            ],
            "addresses": {
                "n1": { "addr": "127.0.0.1:1", "peer_addr": "127.0.0.1:2" },
                "n4": { "addr": "127.0.0.4:1" },
            },
            "join": { "founding": { "cluster": "shop", "nodes": [
                { "id": "n1", "addr": "127.0.0.1:1", "peer_addr": "127.0.0.1:2" },
                { "id": "n2", "addr": "127.0.0.2:1", "peer_addr": "127.0.0.2:2" },
            ] } },
        })
    }

    fn rendered(page: &Value, settings: &Value) -> Value {
        let text =
            render(&from_json(page).unwrap(), settings.as_object().unwrap().clone()).unwrap();
        ClusterConfig::parse(&text).unwrap();
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn the_layout_replaces_its_fields_and_other_settings_stay() {
        let settings = json!({
            "nodes": [], "n": 3, "peer_addr": ":2", "hint_ttl_s": "12h", "allowed_hosts": ["db"],
        });
        let expected = json!({
            "nodes": [
                { "id": "n1", "addr": "127.0.0.1:1", "peer_addr": "127.0.0.1:2", "zone": "a\n" },
                { "id": "n4", "addr": "127.0.0.4:1", "weight": 0.5 },
            ],
            "n": 2, "r": 1, "w": 2, "vnodes": 7,
            "cluster": "shop", "hint_ttl_s": "12h", "allowed_hosts": ["db"],
        });
        assert_eq!(rendered(&page(), &settings), expected);
    }

    #[test]
    fn redis_settings_are_copied_from_the_file() {
        let settings = json!({
            "redis_addr": ":6379", "redis_allow_flush": true, "nodes": [
                { "id": "n1", "addr": "127.0.0.1:1", "redis_addr": "127.0.0.1:6380" },
                { "id": "n4", "addr": "127.0.0.9:1", "redis_addr": "127.0.0.9:6381" },
            ],
        });
        let config = rendered(&page(), &settings);
        assert_eq!(config["redis_addr"], ":6379");
        assert_eq!(config["redis_allow_flush"], true);
        assert_eq!(config["nodes"][0]["redis_addr"], "127.0.0.1:6380");
        assert_eq!(config["nodes"][1]["redis_addr"], ":6381", "n4 has moved");
    }

    #[test]
    fn current_addresses_take_precedence_and_are_omitted_if_they_are_implied() {
        let addrs = |host: &str| {
            let [addr, peer_addr] = [1, 2].map(|port| format!("{host}:{port}"));
            json!({ "addr": addr, "peer_addr": peer_addr, "admin_addr": addr, "client_addr": addr })
        };
        let mut page = page();
        page["addresses"] = json!({
            "n1": addrs("127.0.1.1"), "n4": addrs("127.0.1.4"), "waiting": addrs("127.0.1.5"),
        });
        page["addresses"]["n4"]["peer_addr"] = "127.0.1.4:3".into();
        let config = rendered(&page, &json!({ "peer_addr": ":2" }));
        let expected = json!([
            { "id": "n1", "addr": "127.0.1.1:1", "zone": "a\n" },
            { "id": "n4", "addr": "127.0.1.4:1", "peer_addr": "127.0.1.4:3", "weight": 0.5 },
        ]);
        assert_eq!((&config["nodes"], &config["peer_addr"]), (&expected, &json!(":2")));
    }
}
