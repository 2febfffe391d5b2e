//! The systemd services of a host: one for all of its nodes, or one for each.

use anyhow::Result;
use serde_json::{Map, Value};

use super::{
    directory::Directory,
    hosts::{Host, Hosts},
    node_options,
};

pub(super) const TEMPLATE: &str = include_str!("files/quorate@.service");

/// Writes the options of the services, and the unit of a shared process. The file `process` tells `install` the nodes of that
/// process, and is empty if there is none. `settings` are the fields of `nodes.json`.
pub(super) fn write(
    directory: &Directory,
    host: &Host<'_>,
    hosts: &Hosts,
    settings: &Map<String, Value>,
) -> Result<()> {
    let name = host.directory;
    let unit_file = format!("{name}/quorate@{name}.service");
    let process_file = format!("{name}/process");
    if !host.is_one_process {
        for node in &host.nodes {
            let update = |old: Option<&str>| node_options::updated(old, node, hosts, settings);
            directory.update(&node.options_file(), update)?;
        }
        directory.remove(&unit_file)?;
        return directory.write(&process_file, "");
    }
    let update = |old: Option<&str>| node_options::updated_for_host(old, host, hosts, settings);
    directory.update(&format!("{name}/{name}.env"), update)?;
    let ids: Vec<_> = host.nodes.iter().map(|it| it.id.as_str()).collect();
    let variable = node_options::redis_variable(host, hosts, settings);
    directory.write(&unit_file, unit(&ids, variable.as_deref()))?;
    directory.write(&process_file, ids.join(",") + "\n")
}

/// The template, adapted to several nodes. systemd prefers the file of an instance to the template.
fn unit(ids: &[&str], variable: Option<&str>) -> String {
    let mut text = "# Runs all nodes of this host. `install` replaces this file, so change it with `systemctl edit`.\n".to_owned();
    for line in TEMPLATE.replace("\\\n", "").lines().filter(|line| !line.starts_with('#')) {
        text += &match (line.split('=').next(), variable) {
            (Some("Description"), _) => "Description=Quorate host %i\n".to_owned(),
            (Some("RequiresMountsFor"), _) => {
                ids.iter().map(|id| line.replace("%i", id) + "\n").collect()
            }
            (Some("EnvironmentFile"), Some(variable)) => {
                format!("Environment={variable}\n{line}\n")
            }
            (Some("ExecStart"), _) => format!(
                "ExecStart=/usr/local/bin/quorate serve --id {} --config /etc/quorate/nodes.json --data-dir /var/lib/quorate/{{id}}\n",
                ids.join(",")
            ),
            // The nodes divide this limit.
            (Some("LimitNOFILE"), _) => "LimitNOFILE=1048576\n".to_owned(),
            _ => format!("{line}\n"),
        };
    }
    text
}
