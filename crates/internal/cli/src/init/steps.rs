//! The instructions that `quorate init` prints.

use std::path::Path;

use quorate_server::config::ClusterConfig;

use super::{
    archive,
    hosts::{Host, Hosts, Node, SUSPEND_AFTER_S, bracketed},
    zones::{TOLERANT_FROM, Zones},
};
use crate::status::listed;

/// Names the failure that a new cluster does not tolerate, if there is one.
pub(super) fn weakness(hosts: &Hosts, zones: &Zones) -> &'static str {
    let shares_hosts = hosts.nodes_per_host() > 1;
    if hosts.nodes.len() < TOLERANT_FROM {
        "With fewer than three nodes, the cluster does not tolerate a failure.\n\n"
    } else if hosts.by_host().len() < TOLERANT_FROM {
        "With fewer than three hosts, the cluster does not tolerate the failure of a host, or a restart of its process.\n\n"
    } else if !(1..TOLERANT_FROM).contains(&zones.count()) {
        ""
    } else if shares_hosts {
        "With fewer than three zones, two replicas of a key can be on one host, so the cluster does not tolerate the failure of a\n\
         zone or of a host. Without --zone, it tolerates that of a host.\n\n"
    } else {
        "With fewer than three zones, the cluster does not tolerate the failure of a zone.\n\n"
    }
}

/// Explains whether a new cluster suspends a node that stays down.
pub(super) fn suspension(config: &ClusterConfig) -> String {
    match config.suspend_after {
        Some(after) => format!(
            "nodes.json has \"suspend_after_s\": {}, so a node that is down for that long is suspended, and rebuilt when it returns.\n\
             Otherwise its absence would fill the others with deleted keys. A suspension loses no atomic write, but can lose one that\n\
             a client has sent with a weaker consistency.\n\n",
            after.as_secs()
        ),
        None => format!(
            "nodes.json has no suspend_after_s. While a node is down, the others keep all deleted and expired keys, and can fill up within\n\
             days. With \"suspend_after_s\": {SUSPEND_AFTER_S}, such a node is suspended after that many seconds, but that can lose sloppy writes, which\n\
             were acknowledged without a majority. Set it if you accept that, or together with \"consistency\": \"atomic\".\n\n"
        ),
    }
}

/// Says how the hosts of the `new` nodes run them, if they have several.
pub(super) fn services(hosts: &Hosts, new: &[Node]) -> String {
    let line = |Host { name, directory, nodes, is_one_process }| {
        let count = nodes.len();
        let added = new.iter().filter(|it| it.host == name).count();
        let how = match (is_one_process, added == count) {
            (true, true) => format!("in the service quorate@{directory}"),
            (true, false) => {
                format!(
                    "in the service quorate@{directory}, which `install` restarts once that is safe"
                )
            }
            (false, _) => {
                "in a service each; see \"Move to one process\" in docs/operations/large-hosts.md"
                    .to_owned()
            }
        };
        (count > 1 && added > 0).then(|| format!("{name} runs {count} nodes {how}.\n"))
    };
    let lines: String = hosts.by_host().into_iter().filter_map(line).collect();
    if lines.is_empty() { lines } else { lines + "\n" }
}

/// Names the ports of the hosts of `nodes`.
pub(super) fn open_ports(hosts: &Hosts, nodes: &[Node]) -> String {
    let last = nodes.iter().max_by_key(|node| node.port(0));
    let range = |first: u16| match last.map_or(first, |node| node.port(first)) {
        last if last == first => first.to_string(),
        last => format!("{first} to {last}"),
    };
    let [http, redis] = hosts.proxy_ports();
    let proxies = if [http, redis] == [hosts.port, hosts.redis_port] {
        String::new()
    } else {
        format!(", and {http} and {redis} for the proxies")
    };
    format!("Open the ports {} and {}{proxies}. ", range(hosts.port), range(hosts.redis_port))
}

/// Installs the files on the hosts of `nodes`.
pub(super) fn install(path: &Path, hosts: &Hosts, nodes: &[Node]) -> String {
    let line = |Host { name, directory, .. }| {
        let path = quoted(&path.join(directory));
        let target = bracketed(name);
        format!("  scp -r {path} root@{target}: && ssh root@{name} {directory}/install\n")
    };
    let affected =
        hosts.by_host().into_iter().filter(|host| nodes.iter().any(|it| it.host == host.name));
    format!("Copy and install the files:\n{}\n", affected.map(line).collect::<String>())
}

/// Adds the nodes in `new` to a cluster whose members are in `config`. `options` are further ones for the layout change.
pub(super) fn join(
    path: &Path,
    hosts: &Hosts,
    new: &[Node],
    zones: &Zones,
    config: &ClusterConfig,
    options: &str,
) -> String {
    let directory = quoted(path);
    let file = format!("{directory}/nodes.json");
    let new_file = format!("{directory}/new.json");
    let ids: Vec<_> = new.iter().map(|node| node.id.as_str()).collect();
    let zone_change = |node: &Node| {
        let zone = zones.of(node)?;
        let differs = node.entry_in(config).is_some_and(|it| it.zone.as_deref() != Some(zone));
        (differs || new.contains(node)).then(|| format!("{}={zone}", node.id))
    };
    let zone_option = match &hosts.nodes.iter().filter_map(zone_change).collect::<Vec<_>>()[..] {
        [] => String::new(),
        changes => format!(" --zone {}", word(&changes.join(","))),
    };
    let check = format!("quorate layout --config {file} | grep 'ready to join'");
    let wait = match ids[..] {
        [_] => format!("until {check}; do sleep 1; done"),
        _ => format!(
            "for id in {}; do until {check} | grep -w $id; do sleep 1; done; done",
            ids.join(" ")
        ),
    };
    let mut steps = format!(
        "Add {} to the layout:
  {wait}
  quorate layout change --add {}{zone_option}{options} --yes --config {file}
  quorate layout wait --config {file}

Update the list of members:
  quorate layout --print-config --config {file} > {new_file} && mv {new_file} {file}
  quorate init update --dir {directory}

",
        listed(&ids, "and"),
        ids.join(",")
    );
    let shares_more = |it: &&Node| {
        !new.contains(it)
            && !hosts.is_in_shared_process(it)
            && new.iter().any(|new| new.host == it.host)
    };
    let restart = |Node { id, host, .. }: &Node| {
        format!(
            "  ssh root@{host} 'quorate ok-to-stop {id} --wait && systemctl restart quorate@{id}'\n"
        )
    };
    let restarts: String = hosts.nodes.iter().filter(shares_more).map(restart).collect();
    if !restarts.is_empty() {
        steps += &format!(
            "Restart the earlier nodes, so that they leave memory to the new ones. Stop if a command fails:\n{restarts}\n"
        );
    }
    steps
}

/// Restarts the nodes after a change of settings.
pub(super) fn restart(hosts: &Hosts) -> String {
    let has_shared_process = hosts.by_host().iter().any(|it| it.is_one_process);
    let (unit, command) = match hosts.by_host().len() {
        count if has_shared_process || (TOLERANT_FROM..hosts.nodes.len()).contains(&count) => (
            "on one host",
            "quorate ok-to-stop --host HOST --wait && systemctl restart 'quorate@*'",
        ),
        _ => ("for one node", "quorate ok-to-stop ID --wait && systemctl restart quorate@ID"),
    };
    format!(
        "`quorate status` then shows whether the nodes need a restart. If so, run this {unit} after the other, and stop if it fails:\n  {command}\n\n"
    )
}

pub(super) fn proxy(directory: &Path, hosts: &Hosts) -> String {
    let line = |host: &String| {
        let path = quoted(&directory.join(hosts.proxies.directory(host)));
        let target = bracketed(host);
        format!(
            "  scp {path}/* root@{target}:/etc/haproxy/ && ssh root@{host} systemctl reload-or-restart haproxy\n"
        )
    };
    let lines: String = hosts.proxies.hosts.iter().map(line).collect();
    if lines.is_empty() {
        lines
    } else {
        format!("Replace the configuration of HAProxy:\n{lines}\n")
    }
}

/// The step that lets Redis clients fail over. A URL has only one host.
pub(super) fn name_proxies(Hosts { proxies, .. }: &Hosts) -> String {
    match (&proxies.shared_name, &proxies.hosts[..]) {
        (Some(name), hosts) => format!("Point the DNS name {name} to {}.\n\n", hosts.join(" and ")),
        (None, [first, _, ..]) => format!(
            "REDIS_URL has only the proxy {first}. For Redis clients to fail over, create a DNS name for all proxies, and run\n\
             `quorate init renew --proxy-name NAME`.\n\n"
        ),
        (None, _) => String::new(),
    }
}

/// Turns on the follower and the timers, and recommends a bucket if there is none. `options` is the text of `archive.conf`.
pub(super) fn backups(host: &str, options: &str) -> String {
    const GUIDE: &str = "\"The recommended setup\" in docs/operations/backup-and-restore.md";
    let enable = |unit: &str| format!("  ssh root@{host} systemctl enable --now quorate-{unit}\n");
    let verify = if archive::is_encrypted(options) {
        format!(
            "To check the archive weekly, give quorate-verify.timer the private key; see {GUIDE}.\n"
        )
    } else {
        enable("verify.timer")
    };
    let start = match archive::bucket(options) {
        Some(_) => "On one host".to_owned(),
        None => format!(
            "Keep the backups in a bucket, so that they survive the loss of a host; see {GUIDE}.\n\
             If you have no bucket, mount other storage at /var/backups/quorate on {host}.\n\
             Then"
        ),
    };
    format!(
        "{start}, turn on daily backups, and the archive from which any recent second can be restored:\n{}{}{verify}\n",
        enable("backup.timer"),
        enable("archive")
    )
}

/// The step that lets the nodes see the addresses of the proxy's clients, unless they do already.
pub(super) fn trust_proxy(directory: &Path, hosts: &Hosts, config: &ClusterConfig) -> String {
    let is_trusted = |host: &String| {
        host.parse().map_or(config.has_trusted_proxies(), |ip| config.trusts_proxy(ip))
    };
    if hosts.proxies.hosts.iter().all(is_trusted) {
        return String::new();
    }
    let shown = quoted(directory);
    format!(
        "To let the nodes see the addresses of clients, add the IP address of each proxy to trusted_proxies in {shown}/nodes.json,\n\
         and run `quorate init update`.\n\n"
    )
}

/// Formats a path as one word of a shell command.
pub(super) fn quoted(path: &Path) -> String {
    word(&path.display().to_string())
}

pub(super) fn word(text: &str) -> String {
    if text.chars().all(|it| it.is_ascii_alphanumeric() || "/._-=,".contains(it)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
