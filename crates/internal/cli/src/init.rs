//! `quorate init`: writes and maintains the files of a production cluster.

mod archive;
mod authority;
mod certificate;
mod directory;
mod env_file;
mod haproxy;
mod hosts;
mod node_count;
mod node_options;
mod proxies;
mod replace;
mod services;
mod steps;
mod zones;

use std::{collections::BTreeSet, fs, process::ExitCode};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use quorate_server::config::credentials_in_file;

use self::{
    authority::Authority,
    directory::{Directory, random_token},
    hosts::Hosts,
    replace::Replacement,
    steps::quoted,
    zones::Zones,
};
use crate::{
    Usage,
    args::init::{InitArgs, InitCommand, Role},
    terminal::{note, print},
};

pub(crate) fn run(args: &InitArgs) -> Result<ExitCode> {
    archive::check(args)?;
    let (nodes_per_host, assumption) = node_count::resolve(args.nodes_per_host)?;
    let steps = match &args.command {
        None => create(args, nodes_per_host.unwrap_or(1))?,
        Some(command) => change(command, args, nodes_per_host)?,
    };
    print(assumption + &steps)?;
    Ok(ExitCode::SUCCESS)
}

/// Writes a new directory, whole or not at all. Returns the remaining steps.
fn create(args: &InitArgs, nodes_per_host: usize) -> Result<String> {
    let hosts = Hosts::new(args, nodes_per_host)?;
    let shown = quoted(&args.dir);
    let zones = Zones::parse(&args.zone, &hosts.names(), &hosts)?.for_new_cluster(&hosts)?;
    let is_free =
        !args.dir.exists() || fs::read_dir(&args.dir).is_ok_and(|mut it| it.next().is_none());
    ensure!(
        is_free,
        Usage(format!(
            "{shown} exists, and is not overwritten; use --dir, or `quorate init add` for a further node"
        ))
    );
    let target = std::path::absolute(&args.dir)?;
    let temporary = tempfile::tempdir_in(target.parent().unwrap_or(&target))
        .with_context(|| format!("cannot create {shown}"))?;
    let directory = Directory(temporary.path().join("files"));
    directory.hide_from_git()?;
    directory.write("nodes.json", hosts.config(&zones, args.consistency.as_deref()))?;
    for file in Role::value_variants().iter().map(|role| role.file()).chain(["secret"]) {
        directory.write(file, random_token()?)?;
    }
    Authority::create(&directory)?;
    let config = directory.config()?;
    Authority::load(&directory)?.issue(&hosts.nodes, &hosts, args.days)?;
    let bucket_step = archive::update(&directory, args)?;
    directory.distribute(&hosts)?;
    let archive_options = archive::for_hosts(&directory)?.unwrap_or_default();
    fs::rename(&directory.0, &target).with_context(|| format!("cannot create {shown}"))?;

    let mut steps = format!(
        "Wrote {shown}. Keep it private and off the nodes: it has the key of the certificate authority.\n\n"
    );
    config.warnings.iter().for_each(|text| warn(text));
    steps += steps::weakness(&hosts, &zones);
    steps += &steps::suspension(&config);
    steps += &steps::services(&hosts, &hosts.nodes);
    steps += &bucket_step;
    steps += &steps::open_ports(&hosts, &hosts.nodes);
    steps += &steps::install(&args.dir, &hosts, &hosts.nodes);
    steps += &steps::proxy(&args.dir, &hosts);
    steps += &steps::trust_proxy(&args.dir, &hosts, &config);
    steps += &steps::name_proxies(&hosts);
    steps += &format!("Check the cluster:\n  quorate status --config {shown}/nodes.json\n\n");
    steps += &steps::backups(hosts.backup_host(), &archive_options);
    Ok(steps + &format!("Give {shown}/client to your applications.\n"))
}

/// Changes an existing directory. Returns the remaining steps.
fn change(command: &InitCommand, args: &InitArgs, nodes_per_host: Option<usize>) -> Result<String> {
    let directory = Directory(args.dir.clone());
    let shown = quoted(&args.dir);
    let mut hosts = directory.hosts()?;
    directory.hide_from_git()?;
    let config = directory.config()?;
    let old_proxies = hosts.proxies.clone();
    let old_proxy_files = proxy_files(&directory, &hosts);
    hosts.set_proxies(old_proxies.with_options(args))?;
    ensure!(
        hosts.proxies.names().eq(old_proxies.names()) || matches!(command, InitCommand::Renew),
        Usage("a new --proxy or --proxy-name needs `quorate init renew`".into())
    );
    ensure!(
        matches!(command, InitCommand::Add { .. })
            || (nodes_per_host.is_none()
                && (args.zone.is_empty() || matches!(command, InitCommand::Replace { .. }))),
        Usage(
            "--nodes-per-host and --zone apply only to a new cluster and to `quorate init add`"
                .into()
        )
    );
    ensure!(
        args.consistency.is_none(),
        Usage(format!(
            "--consistency applies only to a new cluster; set it in {shown}/nodes.json, and run `quorate init update`"
        ))
    );
    let needs_certificates = config.tls.is_some() && !matches!(command, InitCommand::Renew);
    let certificates = needs_certificates.then(|| verify_certificates(&directory, &hosts));
    for checked in certificates.into_iter().chain([env_file::correct_all(&directory, &hosts)]) {
        match checked {
            // A leaked token must not stay valid because of another problem.
            Err(error) if matches!(command, InitCommand::Revoke { .. }) => {
                warn(&format!("{error:#}"));
            }
            checked => checked?,
        }
    }
    let mut first_changed = 0;
    let mut steps = String::new();
    let last_step = match command {
        InitCommand::Add { hosts: named } => {
            first_changed = hosts.nodes.len();
            let count = nodes_per_host.unwrap_or(hosts.nodes_per_host());
            let names = named.iter().map(|text| hosts.grow(text, count, &args.dir));
            let names = names.collect::<Result<Vec<_>>>()?;
            let zones =
                Zones::parse(&args.zone, &names, &hosts)?.for_grown_cluster(&hosts, &config);
            hosts.check_joins(&config)?;
            let new = &hosts.nodes[first_changed..];
            Authority::load(&directory)?.issue(new, &hosts, args.days)?;
            let has_groups = config.nodes.iter().any(|it| it.group.is_some());
            if config.sloppy && zones.forbid_sloppy(&hosts, has_groups) {
                warn(&format!(
                    "both copies of a sloppy write can be on one host; first set \"sloppy\": false in {shown}/nodes.json"
                ));
            }
            steps += &steps::services(&hosts, new);
            steps += &steps::open_ports(&hosts, new);
            steps::join(&args.dir, &hosts, new, &zones, &config, "")
        }
        InitCommand::Replace { old, new, running } => {
            return Replacement::new(&directory, &hosts, old, new, *running)?
                .run(hosts, &config, args);
        }
        InitCommand::Renew => {
            Authority::load(&directory)?.issue(&hosts.nodes, &hosts, args.days)?;
            verify_certificates(&directory, &hosts)?;
            String::new()
        }
        InitCommand::Rotate { role } => {
            rotate(&directory, *role)?;
            format!(
                "Then switch to the last token in {shown}/{}, and run `quorate init revoke` for the role.\n\n",
                role.file()
            )
        }
        InitCommand::Revoke { role } => {
            revoke(&directory, *role)?;
            String::new()
        }
        InitCommand::Update => {
            hosts.check_joins(&config)?;
            steps::restart(&hosts)
        }
    };
    steps.insert_str(0, &archive::update(&directory, args)?);
    directory.distribute(&hosts)?;
    directory.remove_former_proxies(&old_proxies, &hosts.proxies)?;
    steps += &(steps::install(&args.dir, &hosts, &hosts.nodes[first_changed..]) + &last_step);
    let sent_headers = old_proxy_files.iter().any(|it| haproxy::sends_headers(it));
    if sent_headers && !config.has_trusted_proxies() {
        // The proxy must stop sending PROXY headers before the nodes reject them.
        steps = steps::proxy(&args.dir, &hosts) + &steps;
    } else if hosts.proxies != old_proxies || proxy_files(&directory, &hosts) != old_proxy_files {
        steps += &steps::proxy(&args.dir, &hosts);
    }
    if hosts.proxies != old_proxies {
        steps += &steps::name_proxies(&hosts);
        steps += &steps::trust_proxy(&args.dir, &hosts, &config);
    }
    Ok(steps.trim_end().to_owned() + "\n")
}

fn verify_certificates(directory: &Directory, hosts: &Hosts) -> Result<()> {
    let mut warnings = BTreeSet::new();
    for node in &hosts.nodes {
        let verified = certificate::verify(&directory.tls_files(node), node, hosts);
        warnings.extend(verified.with_context(|| {
            format!("the certificate of {} is unusable; correct tls/ca.crt, or run `quorate init renew`", node.id)
        })?);
    }
    warnings.iter().for_each(|text| warn(text));
    Ok(())
}

fn rotate(directory: &Directory, role: Role) -> Result<()> {
    // Commands use the first token, which all nodes know already.
    let text = format!("{}\n{}", directory.read(role.file())?.trim_end(), random_token()?);
    credentials_in_file(&text).with_context(|| format!("cannot add a token to {}", role.file()))?;
    directory.write(role.file(), text)
}

fn revoke(directory: &Directory, role: Role) -> Result<()> {
    let [_, .., newest] = &directory.tokens(role)?[..] else {
        bail!(
            "{} has only one token, which stays valid; run `quorate init rotate` first",
            role.file()
        );
    };
    directory.write(role.file(), format!("{newest}\n"))
}

fn proxy_files(directory: &Directory, Hosts { proxies, .. }: &Hosts) -> Vec<String> {
    let names = proxies.hosts.iter().flat_map(|host| proxies.files(host));
    names.filter_map(|name| directory.read(&name).ok()).collect()
}

fn warn(text: &str) {
    note(&format!("warning: {text}\n"));
}
