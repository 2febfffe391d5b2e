//! `quorate init`: writes and maintains the files of a production cluster.

mod authority;
mod certificate;
mod directory;
mod haproxy;
mod hosts;

use std::{collections::BTreeSet, fs, path::Path, process::ExitCode};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use quorate_server::config::{ClusterConfig, credentials_in_file};

use self::{
    authority::Authority,
    directory::{Directory, random_token},
    hosts::Hosts,
};
use crate::{
    Usage,
    args::init::{InitArgs, InitCommand, Role},
    terminal::{note, print},
};

pub(crate) fn run(args: &InitArgs) -> Result<ExitCode> {
    print(match &args.command {
        None => create(args)?,
        Some(command) => change(command, args)?,
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Writes a new directory, whole or not at all. Returns the remaining steps.
fn create(args: &InitArgs) -> Result<String> {
    let (hosts, shown) = (Hosts::new(args)?, quoted(&args.dir));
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
    directory.write("nodes.json", hosts.config())?;
    for file in Role::value_variants().iter().map(|role| role.file()).chain(["secret"]) {
        directory.write(file, random_token()?)?;
    }
    Authority::create(&directory)?;
    let config = directory.config()?;
    Authority::load(&directory)?.issue(&hosts.nodes, &hosts, args.days)?;
    directory.distribute(&hosts)?;
    fs::rename(&directory.0, &target).with_context(|| format!("cannot create {shown}"))?;

    let mut steps = format!(
        "Wrote {shown}. Keep it private and off the nodes: it has the key of the certificate authority.\n\n"
    );
    if hosts.nodes.len() < 3 {
        steps += "With fewer than three nodes, the cluster does not tolerate a failure.\n\n";
    }
    steps += &format!(
        "Open the ports {} and {}. {}",
        hosts.port,
        hosts.redis_port,
        install_steps(&args.dir, &hosts.nodes)
    );
    steps += &proxy_steps(&args.dir, &hosts);
    steps += &trust_step(&args.dir, &hosts, &config);
    steps += &format!("Check the cluster:\n  quorate status --config {shown}/nodes.json\n\n");
    steps += &format!(
        "Turn on daily backups:\n  ssh root@{} systemctl enable --now quorate-backup.timer\n\n",
        hosts.nodes[0].host
    );
    Ok(steps + &format!("Give {shown}/client to your applications.\n"))
}

/// Changes an existing directory. Returns the remaining steps.
fn change(command: &InitCommand, args: &InitArgs) -> Result<String> {
    let (directory, shown) = (Directory(args.dir.clone()), quoted(&args.dir));
    let mut hosts = directory.hosts()?;
    let config = directory.config()?;
    let (had_proxy, old_proxy_files) = (hosts.proxy.clone(), proxy_files(&directory));
    hosts.set_proxy(args.proxy.as_deref())?;
    ensure!(
        hosts.proxy == had_proxy || matches!(command, InitCommand::Renew),
        Usage("a new --proxy needs `quorate init renew`".into())
    );
    if config.tls.is_some() && !matches!(command, InitCommand::Renew) {
        match verify_certificates(&directory, &hosts) {
            // A leaked token must not stay valid because of another problem.
            Err(error) if matches!(command, InitCommand::Revoke { .. }) => {
                warn(&format!("{error:#}"));
            }
            verified => verified?,
        }
    }
    let mut first_changed = 0;
    let last_step = match command {
        InitCommand::Add { host } => {
            first_changed = hosts.nodes.len();
            let id = hosts.add(host, true)?;
            ensure!(!args.dir.join(&id).exists(), "{shown}/{id} exists, and is not overwritten");
            Authority::load(&directory)?.issue(&hosts.nodes[first_changed..], &hosts, args.days)?;
            join_steps(&shown, &id)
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
            "`quorate status` then shows whether the nodes need a restart. If so, run this on one host after the other, and stop if it fails:
  quorate ok-to-stop ID --wait && systemctl restart quorate@ID\n\n".to_owned()
        }
    };
    directory.distribute(&hosts)?;
    let mut steps = install_steps(&args.dir, &hosts.nodes[first_changed..]) + &last_step;
    let sent_headers = old_proxy_files[0].as_deref().is_some_and(haproxy::sends_headers);
    if sent_headers && !config.has_trusted_proxies() {
        // The proxy must stop sending PROXY headers before the nodes reject them.
        steps = proxy_steps(&args.dir, &hosts) + &steps;
    } else if hosts.proxy != had_proxy || proxy_files(&directory) != old_proxy_files {
        steps += &proxy_steps(&args.dir, &hosts);
    }
    if hosts.proxy != had_proxy {
        steps += &trust_step(&args.dir, &hosts, &config);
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
    ensure!(
        credentials_in_file(&text).len() == directory.tokens(role)?.len() + 1,
        "the token in {} starts with #, and would become a comment beside a second one; list the new token in nodes.json instead",
        role.file()
    );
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

fn proxy_files(directory: &Directory) -> [Option<String>; 2] {
    ["proxy/haproxy.cfg", "proxy/quorate-ca.crt"].map(|name| directory.read(name).ok())
}

fn warn(text: &str) {
    note(&format!("warning: {text}\n"));
}

fn install_steps(directory: &Path, nodes: &[hosts::Node]) -> String {
    let line = |node: &hosts::Node| {
        let (path, target) = (quoted(&directory.join(&node.id)), hosts::bracketed(&node.host));
        format!("  scp -r {path} root@{target}: && ssh root@{} {}/install\n", node.host, node.id)
    };
    format!("Copy and install the files:\n{}\n", nodes.iter().map(line).collect::<String>())
}

fn join_steps(directory: &str, id: &str) -> String {
    let (config, new) = (format!("{directory}/nodes.json"), format!("{directory}/new.json"));
    format!(
        "Add it to the layout:
  until quorate layout --config {config} | grep 'ready to join'; do sleep 1; done
  quorate layout change --add {id} --yes --config {config}
  quorate layout wait --config {config}

Update the list of members:
  quorate layout --print-config --config {config} > {new} && mv {new} {config}
  quorate init update --dir {directory}

"
    )
}

fn proxy_steps(directory: &Path, hosts: &Hosts) -> String {
    let Some(host) = &hosts.proxy else { return String::new() };
    let copy =
        format!("scp {}/proxy/* root@{}:/etc/haproxy/", quoted(directory), hosts::bracketed(host));
    format!(
        "Replace the configuration of HAProxy:\n  {copy} && ssh root@{host} systemctl reload-or-restart haproxy\n\n"
    )
}

/// The step that lets the nodes see the addresses of the proxy's clients, unless they do already.
fn trust_step(directory: &Path, hosts: &Hosts, config: &ClusterConfig) -> String {
    let is_trusted = |host: &String| {
        host.parse().map_or(config.has_trusted_proxies(), |ip| config.trusts_proxy(ip))
    };
    if hosts.proxy.as_ref().is_none_or(is_trusted) {
        return String::new();
    }
    let shown = quoted(directory);
    format!(
        "To let the nodes see the addresses of its clients, add its IP address to trusted_proxies in {shown}/nodes.json,\n\
         and run `quorate init update`.\n\n"
    )
}

/// Formats a path as one word of a shell command.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    match text.chars().all(|it| it.is_ascii_alphanumeric() || "/._-".contains(it)) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
