use std::{collections::BTreeMap, path::Path, time::Duration};

use quorate_layout::LayoutError;
use quorate_record::{MAX_VALUE_BYTES, NodeId};
use quorate_ring::{MAX_NODES, MAX_VNODES, MAX_WEIGHT, MAX_ZONE_BYTES};
use quorate_runtime::Access;
use quorate_transport::{Address, MAX_CLUSTER_NAME_BYTES, Tls, TlsFiles};
use serde_json::Value;

use super::{
    ClusterConfig, ClusterNode,
    access::access,
    checks::{
        MAX_LIMIT, MAX_SPAN, check_ae_interval, check_ae_max, check_host, check_script_time,
        check_skew, check_timeout, parsed, to_usize, within,
    },
    fields::{Bytes, Fields, Millis, Problems, Read, Seconds},
    zones,
};
use crate::{
    founding::founding_layout, memory::plan::TRANSACTION_BYTES, trusted_proxies::parse_network,
};

/// Every field of a `nodes.json`; `docs/reference/configuration.md` describes them.
pub(super) const FIELDS: &[&str] = &[
    "nodes",
    "vnodes",
    "spread_zones",
    "n",
    "r",
    "w",
    "sloppy",
    "consistency",
    "read_repair",
    "timeout_ms",
    "hint_ttl_s",
    "hint_max_bytes",
    "anti_entropy",
    "anti_entropy_interval_ms",
    "anti_entropy_max_per_tick",
    "sync",
    "snapshot_interval_s",
    "scrub_interval_s",
    "max_value_bytes",
    "max_transaction_bytes",
    "idempotency_ttl_s",
    "max_in_flight",
    "max_connections",
    "max_promises",
    "max_memory_bytes",
    "suspend_after_s",
    "idle_timeout_s",
    "shutdown_delay_s",
    "max_clock_skew_ms",
    "cluster",
    "allowed_hosts",
    "trusted_proxies",
    "client_auth",
    "client_tokens",
    "monitoring_tokens",
    "operator_tokens",
    "admin_auth",
    "cluster_secret",
    "cluster_secret_file",
    "tls",
    "tls_optional",
    "max_backup_age_s",
    "peer_addr",
    "admin_addr",
    "redis_addr",
    "redis_allow_flush",
    "redis_split_transactions",
    "redis_ordered_pipelines",
    "redis_allow_scripts",
    "redis_script_time_limit_ms",
    "redis_collection_record_bytes",
];
pub(super) const NODE_FIELDS: &[&str] = &[
    "id",
    "addr",
    "peer_addr",
    "admin_addr",
    "client_addr",
    "redis_addr",
    "zone",
    "weight",
    "group",
];
pub(super) const TLS_FIELDS: [&str; 3] = ["cert", "key", "ca"];

/// Builds a configuration from the parsed JSON. The result must not be used if anything was added to `problems`.
pub(super) fn build(
    value: Value,
    folder: &Path,
    current: Option<&Access>,
    problems: &mut Problems,
) -> ClusterConfig {
    let mut fields = Fields::of(value, "", problems);
    let (nodes, [peer_addr, admin_addr, default_redis_addr]) = nodes(&mut fields, problems);
    let default_addrs = [peer_addr, admin_addr];
    let mut config =
        ClusterConfig { default_addrs, default_redis_addr, ..ClusterConfig::new(nodes) };
    read_replication(&mut fields, &mut config, problems);
    read_maintenance(&mut fields, &mut config, problems);
    read_limits(&mut fields, &mut config, problems);
    read_network(&mut fields, &mut config, problems);
    let access_warnings = access(&mut fields, folder, current, &mut config, problems);
    config.tls = tls(&mut fields, &config.nodes, folder, problems);
    fields.set("tls_optional", &mut config.tls_optional, problems, Ok);
    fields.set("max_backup_age_s", &mut config.max_backup_age, problems, unless_zero);
    fields.take_checked("admin_auth", problems, |auth: String| {
        let known = auth == "peer";
        if known {
            Ok(())
        } else {
            Err("is not supported; the only valid value is \"peer\"".to_owned())
        }
    });
    read_redis(&mut fields, &mut config, problems);
    fields.finish(FIELDS, problems);
    config.warnings = warnings(&config);
    config.warnings.extend(access_warnings);
    config
}

/// Reads the placement of replicas, the quorums and the default consistency.
fn read_replication(fields: &mut Fields, config: &mut ClusterConfig, problems: &mut Problems) {
    let all = config.nodes.len();
    if let Some(n) =
        fields.take_checked("n", problems, |n| within(n, 1, all, "one replica per node"))
    {
        config.n = n;
        config.r = n / 2 + 1;
        config.w = n / 2 + 1;
    }
    let n = config.n;
    fields.set("r", &mut config.r, problems, |r| within(r, 1, n, "n"));
    fields.set("w", &mut config.w, problems, |w| within(w, 1, n, "n"));
    fields.set("vnodes", &mut config.vnodes, problems, |vnodes: u64| {
        let fits = u32::try_from(vnodes).ok().filter(|vnodes| (1..=MAX_VNODES).contains(vnodes));
        fits.ok_or(format!("{vnodes} is out of range: 1 to {MAX_VNODES}"))
    });
    fields.set("spread_zones", &mut config.spread_zones, problems, Ok);
    if let Err(LayoutError::Groups(error)) = founding_layout(config) {
        problems.add("nodes", error.to_string());
    }
    fields.set("sloppy", &mut config.sloppy, problems, Ok);
    let consistency = fields.take_checked("consistency", problems, |text: String| {
        let known = ["default", "atomic", "plain"].into_iter().find(|it| *it == text);
        known.ok_or(r#"must be "default", "atomic" or "plain""#.to_owned())
    });
    config.is_atomic_by_default = consistency == Some("atomic");
    config.is_plain_by_default = consistency == Some("plain");
}

/// Reads timeouts, repair and the work of the store.
fn read_maintenance(fields: &mut Fields, config: &mut ClusterConfig, problems: &mut Problems) {
    fields.set("read_repair", &mut config.read_repair, problems, |text: String| parsed(&text));
    fields.set("timeout_ms", &mut config.timeout, problems, |Millis(it)| check_timeout(it));
    fields.set("hint_ttl_s", &mut config.hint_ttl, problems, |Seconds(ttl)| long(ttl));
    fields.set("hint_max_bytes", &mut config.hint_max_bytes, problems, |Bytes(max)| Ok(max));
    fields.set("anti_entropy", &mut config.anti_entropy, problems, Ok);
    let interval = &mut config.anti_entropy_interval;
    fields.set("anti_entropy_interval_ms", interval, problems, |Millis(it)| check_ae_interval(it));
    let max = &mut config.anti_entropy_max_per_tick;
    fields.set("anti_entropy_max_per_tick", max, problems, check_ae_max);
    fields.set("sync", &mut config.sync, problems, |text: String| parsed(&text));
    fields.set("snapshot_interval_s", &mut config.snapshot_interval, problems, unless_zero);
    fields.set("scrub_interval_s", &mut config.scrub_interval, problems, unless_zero);
}

/// Reads the limits on sizes, load and time.
fn read_limits(fields: &mut Fields, config: &mut ClusterConfig, problems: &mut Problems) {
    fields.set("max_value_bytes", &mut config.max_value_bytes, problems, |Bytes(max)| {
        let max = usize::try_from(max).unwrap_or(usize::MAX);
        within(max, 1, MAX_VALUE_BYTES, "the maximum that a record can hold")
    });
    let max = &mut config.max_transaction_bytes;
    fields.set("max_transaction_bytes", max, problems, |Bytes(max)| {
        let max = usize::try_from(max).ok().filter(|it| TRANSACTION_BYTES.contains(it));
        max.map(Some).ok_or("must be 8 MiB to 64 MiB".to_owned())
    });
    fields.set("idempotency_ttl_s", &mut config.idempotency_ttl, problems, |Seconds(ttl)| {
        let fits = quorate_node::internal::IDEMPOTENCY_TTLS.contains(&ttl);
        if fits { Ok(ttl) } else { Err("must be 10 s to 30 days".to_owned()) }
    });
    let limit = |limit| within(limit, 1, to_usize(MAX_LIMIT), "more would not fit on one machine");
    fields.set("max_in_flight", &mut config.max_in_flight, problems, limit);
    if let Some(max) = fields.take_checked("max_connections", problems, limit) {
        config.max_connections = max;
        config.states_max_connections = true;
    }
    fields.set("max_promises", &mut config.max_promises, problems, |max| {
        within(max, 1_024, to_usize(MAX_LIMIT), "the node scans the whole table regularly")
    });
    fields.set("max_memory_bytes", &mut config.max_memory_bytes, problems, |Bytes(max)| {
        if max == 0 || max >= 32 << 20 {
            Ok(Some(max))
        } else {
            Err("must be 32 MiB or more, or 0 for no limit".to_owned())
        }
    });
    fields.set("suspend_after_s", &mut config.suspend_after, problems, unless_zero);
    fields.set("idle_timeout_s", &mut config.idle_timeout, problems, |Seconds(timeout)| {
        let fits = timeout >= Duration::from_secs(1);
        if fits { long(timeout) } else { Err("must be 1 s or more".to_owned()) }
    });
    fields.set("shutdown_delay_s", &mut config.shutdown_delay, problems, |Seconds(it)| long(it));
    let skew = &mut config.max_clock_skew_ms;
    fields.set("max_clock_skew_ms", skew, problems, |Millis(it)| check_skew(it));
}

/// Reads the name of the cluster, and the hosts and proxies that it accepts.
fn read_network(fields: &mut Fields, config: &mut ClusterConfig, problems: &mut Problems) {
    config.cluster = fields.take_checked("cluster", problems, |name: String| {
        let is_name = (1..=MAX_CLUSTER_NAME_BYTES).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        is_name
            .then_some(name)
            .ok_or("must be 1 to 64 characters from A-Z a-z 0-9 . _ -".to_owned())
    });
    for (path, value) in fields.take_list("allowed_hosts", problems) {
        match String::read(value).and_then(check_host) {
            Ok(host) => config.allowed_hosts.push(host),
            Err(what) => problems.add(&path, what),
        }
    }
    let proxies = fields.take_list("trusted_proxies", problems).into_iter();
    let proxies = proxies.filter_map(|(path, value)| {
        String::read(value).and_then(parse_network).map_err(|what| problems.add(&path, what)).ok()
    });
    config.trusted_proxies = proxies.collect();
}

/// Reads the settings of the Redis port.
fn read_redis(fields: &mut Fields, config: &mut ClusterConfig, problems: &mut Problems) {
    fields.set("redis_allow_flush", &mut config.redis_allow_flush, problems, Ok);
    // This setting has no effect. It is accepted so that configurations of 0.1 stay valid.
    fields.set("redis_split_transactions", &mut false, problems, Ok);
    fields.set("redis_ordered_pipelines", &mut config.redis_ordered_pipelines, problems, Ok);
    fields.set("redis_allow_scripts", &mut config.redis_allow_scripts, problems, Ok);
    let limit = &mut config.redis_script_time_limit;
    fields.set("redis_script_time_limit_ms", limit, problems, |Millis(it)| check_script_time(it));
    let bytes = &mut config.redis_collection_record_bytes;
    fields.set("redis_collection_record_bytes", bytes, problems, |Bytes(bytes)| {
        let bytes = usize::try_from(bytes).ok().filter(|it| *it <= 1 << 20);
        bytes.ok_or("must be at most 1 MiB".to_owned())
    });
}

fn long(span: Duration) -> Result<Duration, String> {
    if span <= MAX_SPAN { Ok(span) } else { Err("must be at most ten years".to_owned()) }
}

fn unless_zero(Seconds(interval): Seconds) -> Result<Option<Duration>, String> {
    Ok(Some(long(interval)?).filter(|interval| !interval.is_zero()))
}

/// Returns the nodes, and the top-level `peer_addr`, `admin_addr` and `redis_addr`.
fn nodes(fields: &mut Fields, problems: &mut Problems) -> (Vec<ClusterNode>, [Option<String>; 3]) {
    let list = fields.take_list("nodes", problems);
    if list.len() > MAX_NODES {
        problems
            .add("nodes", format!("lists {} nodes, but the maximum is {MAX_NODES}", list.len()));
    }
    let of_all = ["peer_addr", "admin_addr", "redis_addr"].map(|name| {
        // Checked once here, so that a mistake is not reported for each node.
        let any = placeholder().addr;
        fields.take_checked(name, problems, |text: String| addr_beside(&any, &text).map(|_| text))
    });
    let mut seen = Seen::default();
    // Keep invalid nodes in the list, so that one bad id does not also make `n` look too large.
    let nodes = list.into_iter().map(|(path, it)| node(it, &path, &of_all, &mut seen, problems));
    (nodes.collect(), of_all)
}

/// The ids and addresses seen so far, each with the path of its node, for detecting duplicates.
#[derive(Default)]
struct Seen {
    ids: BTreeMap<NodeId, String>,
    addrs: BTreeMap<Address, String>,
}

/// Returns default values for the fields of a node that cannot be read. They are never used, because an invalid
/// configuration is not returned.
fn placeholder() -> ClusterNode {
    let addr = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
    ClusterNode::new(NodeId::new("_").expect("a plain name"), addr)
}

fn node(
    value: Value,
    path: &str,
    [peer_addr, admin_addr, redis_addr]: &[Option<String>; 3],
    seen: &mut Seen,
    problems: &mut Problems,
) -> ClusterNode {
    let mut fields = Fields::of(value, path, problems);
    let mut node = placeholder();
    for required in ["id", "addr"] {
        if !problems.has(&fields.path(required)) {
            problems.add(path, format!("has no {required:?}"));
        }
    }
    if let Some(id) = fields.take_checked("id", problems, |id: String| parsed(&id)) {
        node.id = id;
        if let Some(first) = seen.ids.insert(id, path.to_owned()) {
            problems.add(&fields.path("id"), format!("{first} has the same id"));
        }
    }
    let addr = fields.take_checked("addr", problems, |addr: String| parsed::<Address>(&addr));
    let has_addr = addr.is_some();
    node.addr = addr.unwrap_or(node.addr);
    let beside = |text: String| addr_beside(&node.addr, &text).map(Some);
    let of_all = |text: &Option<String>| text.clone().and_then(|text| beside(text).ok()).flatten();
    node.peer_addr = of_all(peer_addr);
    node.admin_addr = of_all(admin_addr);
    node.redis_addr = of_all(redis_addr);
    fields.set("peer_addr", &mut node.peer_addr, problems, beside);
    fields.set("admin_addr", &mut node.admin_addr, problems, beside);
    fields.set("client_addr", &mut node.client_addr, problems, beside);
    fields.set("redis_addr", &mut node.redis_addr, problems, beside);
    let peer_addr = node.peer_addr.clone().map(|addr| ("peer_addr", addr));
    let addrs = has_addr.then(|| ("addr", node.addr.clone())).into_iter().chain(peer_addr);
    for (name, addr) in addrs {
        if let Some(first) = seen.addrs.insert(addr, path.to_owned()) {
            let what = if first == path {
                "is the same as addr; omit it, or choose another port".to_owned()
            } else {
                format!("{first} has the same address")
            };
            problems.add(&fields.path(name), what);
        }
    }
    // Different nodes may share these addresses: each can listen on the loopback address of its own machine.
    let taken = [&node.addr, node.dialled(), node.operated_at()];
    for (name, addr, taken, users) in [
        ("admin_addr", &node.admin_addr, &taken[..2], "clients or peers"),
        ("redis_addr", &node.redis_addr, &taken[..], "HTTP clients, peers or operators"),
    ] {
        if addr.as_ref().is_some_and(|addr| taken.contains(&addr)) {
            let field = fields.path(name);
            let field = if problems.has(&field) { &*field } else { name };
            let what =
                format!("is the same as the address for {users}; omit it, or choose another port");
            problems.add(field, what);
        }
    }
    let name = |name: String| {
        let fits = (1..=MAX_ZONE_BYTES).contains(&name.len());
        fits.then_some(Some(name)).ok_or(format!("must be 1 to {MAX_ZONE_BYTES} bytes long"))
    };
    fields.set("zone", &mut node.zone, problems, name);
    fields.set("group", &mut node.group, problems, name);
    fields.set("weight", &mut node.weight, problems, |weight: f64| {
        let fits = weight > 0.0 && weight <= MAX_WEIGHT;
        fits.then_some(weight).ok_or(format!("must be above 0 and at most {MAX_WEIGHT}"))
    });
    fields.finish(NODE_FIELDS, problems);
    node
}

/// Parses an additional address of the node at `addr`. A bare port such as `:9101` uses the host of `addr`.
///
/// # Errors
/// A message that shows the expected form.
pub fn addr_beside(addr: &Address, text: &str) -> Result<Address, String> {
    let Some(port) = text.strip_prefix(':') else { return parsed(text) };
    let port = port.parse().ok().filter(|&port| port != 0);
    port.map(|port| addr.with_port(port))
        .ok_or(format!("{text:?} is not a port; use the form \":9101\""))
}

fn tls(
    fields: &mut Fields,
    nodes: &[ClusterNode],
    folder: &Path,
    problems: &mut Problems,
) -> Option<TlsFiles> {
    let tls = fields.take::<Value>("tls", problems)?;
    let path = fields.path("tls");
    if !cfg!(feature = "tls") {
        problems
            .add(&path, "this binary was built without TLS; rebuild it with the feature \"tls\"");
    }
    let mut fields = Fields::of(tls, &path, problems);
    let [cert, key, ca] = TLS_FIELDS.map(|name| {
        if !problems.has(&fields.path(name)) {
            problems.add(&path, format!("has no {name:?}"));
        }
        // Later errors quote the path, so it must not be a private key.
        let file = fields.take_checked(name, problems, |file: String| {
            if file.contains("-----BEGIN") {
                return Err("must be the path of a PEM file, not its contents".to_owned());
            }
            Ok(file)
        });
        folder.join(file.unwrap_or_default())
    });
    fields.finish(&TLS_FIELDS, problems);
    let mut names = BTreeMap::new();
    for (i, node) in nodes.iter().enumerate() {
        let field = format!("nodes[{i}].id");
        if !Tls::can_name(node.id) {
            let what = "is not a valid DNS name, so it cannot appear in a certificate; choose an id like \"n1\"";
            problems.add(&field, what);
        }
        // Names in certificates are case-insensitive.
        if let Some(first) = names.insert(node.id.as_str().to_ascii_lowercase(), node.id)
            && first != node.id
        {
            problems.add(
                &field,
                format!("differs from {first} only in letter case, which certificates ignore"),
            );
        }
    }
    Some(TlsFiles { cert, key, ca })
}

fn warnings(config: &ClusterConfig) -> Vec<String> {
    let ClusterConfig { n, r, w, .. } = *config;
    let mut warnings = Vec::new();
    if r + w <= n {
        warnings.push(format!(
            "r + w = {} is not greater than n = {n}: a read may miss the latest acknowledged write",
            r + w
        ));
    }
    if 2 * w <= n {
        warnings.push(format!(
            "w = {w} is not a majority of n = {n}: if clocks differ, an acknowledged write may win over a later one"
        ));
    }
    warnings.extend(zones::similar(&config.nodes).iter().map(ToString::to_string));
    warnings.extend(zones::misspelt(&config.nodes));
    warnings
}
