//! `quorate init replace`: gives the nodes, the proxy and the backups of one host to another (`docs/design/hosts.md`).

use std::net::IpAddr;

use anyhow::{Result, ensure};
use quorate_server::config::ClusterConfig;

use super::{
    archive,
    authority::Authority,
    directory::Directory,
    hosts::{Hosts, Node, bracketed, parse_host},
    node_options,
    proxies::Proxies,
    steps::{self, quoted, word},
    warn,
    zones::{TOLERANT_FROM, Zones},
};
use crate::{Usage, args::init::InitArgs};

/// `hosts.json` as it was before the last replacement of nodes.
const FORMER_HOSTS: &str = "hosts.json.before-replace";

pub(super) struct Replacement<'a> {
    directory: &'a Directory,
    old: String,
    new: String,
    /// The new host as the command names it: `HOST` or `ID=HOST`.
    named: &'a str,
    is_running: bool,
}

impl<'a> Replacement<'a> {
    pub(super) fn new(
        directory: &'a Directory,
        hosts: &Hosts,
        old: &str,
        named: &'a str,
        is_running: bool,
    ) -> Result<Self> {
        let known = [hosts.names(), hosts.proxies.hosts.clone()].concat();
        let by_id = || Some(hosts.nodes.iter().find(|it| it.directory() == old)?.host.clone());
        let found = parse_host(old).ok().filter(|it| known.contains(it)).or_else(by_id);
        let old = found.ok_or_else(|| {
            Usage(format!(
                "{old:?} is not a host of the cluster, which has {}",
                hosts.names().join(", ")
            ))
        })?;
        let new = parse_host(named.split_once('=').map_or(named, |it| it.1))?;
        ensure!(
            hosts.nodes.iter().any(|it| it.host != old),
            Usage(format!(
                "{old} is the only host, so no other one has its data. If it still runs, use `quorate init add NEW`, and then take its \
                 nodes out with `quorate layout change --remove`. If it is lost, create a cluster with `quorate init {new} --dir DIR`, \
                 and load a backup with `quorate import`"
            ))
        );
        ensure!(
            old != new || !(is_running || named.contains('=')),
            Usage("--running and a new id need a new address".into())
        );
        Ok(Self { directory, old, new, named, is_running })
    }

    /// Writes the files, and returns the remaining steps.
    pub(super) fn run(
        &self,
        mut hosts: Hosts,
        config: &ClusterConfig,
        args: &InitArgs,
    ) -> Result<String> {
        let Self { directory, old, new, .. } = self;
        if let Some(former) = self.reversed(&hosts, config) {
            return self.undo(&hosts, former, config, args);
        }
        let had_nodes = hosts.names().contains(old);
        let had_backups = hosts.backup_host() == old;
        let mut steps = if old == new {
            ensure!(args.zone.is_empty(), Usage("--zone needs a new address".into()));
            let bucket_step = archive::update(directory, args)?;
            directory.distribute(&hosts)?;
            bucket_step + &self.reinstall(&hosts)
        } else {
            self.change_address(&mut hosts, config, args)?
        };
        if had_backups {
            steps += &self.move_backups()?;
        } else if had_nodes {
            steps += &format!(
                "If you had moved the follower or the timers to {old}, enable them on {new}.\n\n"
            );
        }
        if old != new {
            steps += &format!(
                "Give the new {}/client to your applications, update any DNS name that points to {old}, and keep that host turned off.\n",
                quoted(&directory.0)
            );
        }
        Ok(steps.trim_end().to_owned() + "\n")
    }

    /// The former hosts, if this command is the reverse of the last one, whose nodes have not joined.
    fn reversed(&self, hosts: &Hosts, config: &ClusterConfig) -> Option<Hosts> {
        let former = Hosts::read(&self.directory.0.join(FORMER_HOSTS)).ok()?;
        let split = |hosts: &Hosts, host: &str| -> (Vec<Node>, Vec<Node>) {
            hosts.nodes.iter().cloned().partition(|it| it.host == host)
        };
        let (added, others) = split(hosts, &self.old);
        let (removed, former_others) = split(&former, &self.new);
        let has_joined = added.iter().any(|it| it.entry_in(config).is_some());
        let is_reverse = !added.is_empty() && !removed.is_empty() && others == former_others;
        (is_reverse && !has_joined && !self.named.contains('=')).then_some(former)
    }

    /// Lists the former nodes again. A replacement would instead take them out of the cluster, and discard their data.
    fn undo(
        &self,
        hosts: &Hosts,
        former: Hosts,
        config: &ClusterConfig,
        args: &InitArgs,
    ) -> Result<String> {
        let Self { directory, old, new, .. } = self;
        let mut former = former.with_ids_of(hosts);
        let had_proxy = former.proxies.hosts.contains(new);
        former.set_proxies(if had_proxy {
            self.moved_proxies(hosts)
        } else {
            hosts.proxies.clone()
        })?;
        Authority::load(directory)?.issue(&former.nodes, &former, args.days)?;
        if former.proxies != hosts.proxies {
            self.rename_proxy(config)?;
        }
        directory.distribute(&former)?;
        directory.remove_former_proxies(&hosts.proxies, &former.proxies)?;
        directory.remove(FORMER_HOSTS)?;
        Ok(format!(
            "The replacement of {new} by {old} is undone, and {new} keeps its nodes. This is right only if you have not run its \
             `quorate layout change`.\nIf you have installed its files, run `quorate init update`, and follow its steps. If {new} has \
             lost its data, run `quorate init replace {new} {new}`.\n"
        ))
    }

    fn moved_proxies(&self, hosts: &Hosts) -> Proxies {
        let mut proxies = hosts.proxies.clone();
        proxies
            .hosts
            .iter_mut()
            .filter(|it| **it == self.old)
            .for_each(|it| it.clone_from(&self.new));
        proxies
    }

    /// The steps for a new machine at the old address. Its nodes keep their ids, as after the loss of their disks.
    fn reinstall(&self, hosts: &Hosts) -> String {
        let path = &self.directory.0;
        let mut steps = String::new();
        let nodes: Vec<_> = hosts.nodes.iter().filter(|it| it.host == self.new).cloned().collect();
        if !nodes.is_empty() {
            let addrs: Vec<_> =
                nodes.iter().map(|it| format!("'{}'", it.addr(hosts.port))).collect();
            steps = steps::open_ports(hosts, &nodes) + &steps::install(path, hosts, &nodes);
            steps += &format!(
                "Wait until the nodes are rebuilt from their peers:\n  \
                 for node in {}; do until quorate probe --node \"$node\" --config {}/nodes.json; do sleep 1; done; done\n\n",
                addrs.join(" "),
                quoted(path)
            );
        }
        steps + &steps::proxy(path, hosts)
    }

    fn change_address(
        &self,
        hosts: &mut Hosts,
        config: &ClusterConfig,
        args: &InitArgs,
    ) -> Result<String> {
        let Self { directory, old, new, .. } = self;
        let path = &directory.0;
        let old_options = options_file(hosts, old);
        let old_proxies = hosts.proxies.clone();
        let [removed, added] = if hosts.names().contains(old) {
            hosts.replace_nodes(old, self.named, path, config)?
        } else {
            Default::default()
        };
        hosts.set_proxies(self.moved_proxies(hosts))?;
        hosts.check_joins(config)?;
        let mut zones = Zones::parse(&args.zone, std::slice::from_ref(new), hosts)?;
        zones.inherit(&removed, new, config);
        let zones = zones.for_grown_cluster(hosts, config);

        // Every certificate names every proxy.
        let had_proxy = hosts.proxies != old_proxies;
        Authority::load(directory)?.issue(
            if had_proxy { &hosts.nodes } else { &added },
            hosts,
            args.days,
        )?;
        if had_proxy {
            self.rename_proxy(config)?;
        }
        let mut steps = archive::update(directory, args)?;
        // The correction of a mistyped address keeps the way back to the original host.
        if removed.iter().any(|it| it.entry_in(config).is_some()) {
            directory.write(FORMER_HOSTS, directory.read_bytes("hosts.json")?)?;
        }
        directory.distribute(hosts)?;
        directory.remove_former_proxies(&old_proxies, &hosts.proxies)?;
        if let Some((from, to)) =
            old_options.filter(|it| path.join(it).exists()).zip(options_file(hosts, new))
        {
            let inherited = node_options::inherited(directory.read(&from)?, old, new);
            directory.write(&to, directory.read(&to)? + &inherited)?;
        }

        if had_proxy && self.is_running {
            steps += &format!(
                "Move the clients of the proxy {old} to another one, because the new certificates do not name it.\n\n"
            );
        }
        if !added.is_empty() {
            if !self.is_running {
                steps += &format!(
                    "These steps discard the data on {old}. If it is still running, write --remove instead of --lost.\n\n"
                );
                if hosts.by_host().len() < TOLERANT_FROM {
                    warn(
                        "the other host may be no majority; see \"Recover from losing a majority\" in docs/operations/membership.md",
                    );
                }
            }
            steps += &steps::services(hosts, &added);
            steps += &steps::open_ports(hosts, &added);
            steps += &steps::install(path, hosts, &added);
            steps += &steps::join(
                path,
                hosts,
                &added,
                &zones,
                config,
                &self.layout_options(&removed, &added, config),
            );
        }
        steps += &steps::install(path, hosts, &hosts.nodes);
        steps += &steps::proxy(path, hosts);
        if had_proxy {
            steps += &steps::trust_proxy(path, hosts, &directory.config()?);
        }
        if self.is_running && !removed.is_empty() {
            steps += &self.stop_nodes(&removed, hosts);
        }
        Ok(steps)
    }

    /// The options of `layout change` that take out the old nodes, and give their weights to the new ones.
    fn layout_options(&self, removed: &[Node], added: &[Node], config: &ClusterConfig) -> String {
        let mut ids = Vec::new();
        let mut weights = Vec::new();
        for (old, new) in removed.iter().zip(added) {
            if old.entry_in(config).is_none() {
                warn(&format!(
                    "nodes.json does not list {}; if it has joined, also take it out in the layout change",
                    old.id
                ));
            }
            let Some(entry) = old.member_in(config) else { continue };
            if entry.id.as_str() != old.id {
                warn(&format!(
                    "{} was to replace {} at {}, so the layout change takes out that node",
                    old.id, entry.id, entry.addr
                ));
            }
            ids.push(entry.id.to_string());
            weights.extend((entry.weight != 1.0).then(|| format!("{}={}", new.id, entry.weight)));
        }
        let options = [(if self.is_running { "remove" } else { "lost" }, ids), ("weight", weights)];
        let given = options.iter().filter(|(_, values)| !values.is_empty());
        given.map(|(name, values)| format!(" --{name} {}", values.join(","))).collect()
    }

    fn stop_nodes(&self, removed: &[Node], hosts: &Hosts) -> String {
        let wait = |it: &Node| {
            format!("quorate ok-to-stop {} --wait --node \"{}\" && ", it.id, it.addr(hosts.port))
        };
        let waits: String = removed.iter().map(wait).collect();
        format!(
            "Stop the old nodes:\n  ssh root@{} '{waits}systemctl stop \"quorate@*\"'\n\n",
            self.old
        )
    }

    fn move_backups(&self) -> Result<String> {
        let Self { directory, old, new, .. } = self;
        let options = archive::for_hosts(directory)?.unwrap_or_default();
        let mut steps = String::new();
        if self.is_running {
            steps += &format!(
                "Stop the backups on the old host, and save any files in its /var/backups/quorate:\n  \
                 ssh root@{old} systemctl disable --now quorate-backup.timer quorate-verify.timer quorate-archive\n\n"
            );
        }
        if archive::bucket(&options).is_none() {
            // Both the local and the remote shell remove quotes.
            let location = word(&word(archive::location(&options)));
            steps += &format!(
                "If the old host had an archive, retire it. If several hosts have one, use its name in `quorate status`:\n  \
                 ssh root@{new} quorate backup --unfollow {location}\n\n"
            );
        }
        Ok(steps + &steps::backups(new, &options))
    }

    /// Replaces the proxy in `nodes.json`. This edits the text, so that its comments stay.
    fn rename_proxy(&self, config: &ClusterConfig) -> Result<()> {
        let Self { directory, old, new, .. } = self;
        let fields = ClusterConfig::fields_of(directory.0.join("nodes.json"))?;
        let mut text = directory.read("nodes.json")?;
        let mut rename = |field: &str, old: &str, new: &str| {
            let list = fields.get(field).and_then(|it| it.as_array());
            let is_listed = list.is_some_and(|list| list.iter().any(|it| it == old));
            if let Some(start) = text.rfind(&format!("\"{field}\"")).filter(|_| is_listed) {
                let rest = text.split_off(start);
                text += &rest.replacen(&format!("\"{old}\""), &format!("\"{new}\""), 1);
            }
        };
        if new.parse::<IpAddr>().is_ok() {
            rename("trusted_proxies", old, new);
        } else if old.parse().is_ok_and(|ip| config.trusts_proxy(ip)) {
            warn(&format!(
                "trusted_proxies in nodes.json still has {old}; replace that with the IP address of {new}"
            ));
        }
        // A change of this needs a restart, and requests with a token do not depend on it.
        if config.access.clients.is_none() {
            rename("allowed_hosts", &bracketed(old), &bracketed(new));
        }
        directory.update("nodes.json", |_| text)
    }
}

/// The file with the options of the first service on `host`.
fn options_file(hosts: &Hosts, host: &str) -> Option<String> {
    let host = hosts.by_host().into_iter().find(|it| it.name == host)?;
    Some(format!("{}/{}.env", host.directory, host.services()[0].0))
}
