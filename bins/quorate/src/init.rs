//! `quorate init`: writes and maintains the files of a production cluster.

mod authority;
mod directory;
mod hosts;

use std::{fs, path::Path, process::ExitCode};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use self::{
    authority::Authority,
    directory::{Directory, random_token},
    hosts::Hosts,
};
use crate::{
    Usage,
    args::init::{InitArgs, InitCommand, Role},
    terminal::print,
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
    directory.check()?;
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
    directory.check()?;
    let had_proxy = hosts.proxy.clone();
    hosts.set_proxy(args.proxy.as_deref())?;
    ensure!(
        hosts.proxy == had_proxy || matches!(command, InitCommand::Renew),
        Usage("a new --proxy needs `quorate init renew`".into())
    );
    let mut first_changed = 0;
    let last_step = match command {
        InitCommand::Add { host } => {
            first_changed = hosts.nodes.len();
            let id = hosts.add(host, true)?;
            ensure!(!args.dir.join(&id).exists(), "{shown}/{id} exists, and is not overwritten");
            Authority::load(&directory)?.issue(&hosts.nodes[first_changed..], &hosts, args.days)?;
            join_steps(&shown, &id) + &proxy_steps(&args.dir, &hosts)
        }
        InitCommand::Renew => {
            Authority::load(&directory)?.issue(&hosts.nodes, &hosts, args.days)?;
            if hosts.proxy == had_proxy { String::new() } else { proxy_steps(&args.dir, &hosts) }
        }
        InitCommand::Rotate { role } => {
            // Commands use the first token, which all nodes know already.
            directory.write(
                role.file(),
                format!("{}\n{}", directory.read(role.file())?.trim_end(), random_token()?),
            )?;
            format!(
                "Then switch to the last token in {shown}/{}, and run `quorate init revoke` for the role.\n",
                role.file()
            )
        }
        InitCommand::Revoke { role } => {
            let newest = directory.newest_token(*role)?;
            ensure!(
                directory.read(role.file())?.trim() != newest,
                "{} has only one token, which stays valid; run `quorate init rotate` first",
                role.file()
            );
            directory.write(role.file(), newest + "\n")?;
            String::new()
        }
        InitCommand::Update => {
            "`quorate status` then shows whether the nodes need a restart. If so, run this on one host after the other, and stop if it fails:
  quorate ok-to-stop ID --wait && systemctl restart quorate@ID\n".to_owned()
        }
    };
    directory.distribute(&hosts)?;
    Ok((install_steps(&args.dir, &hosts.nodes[first_changed..]) + &last_step).trim_end().to_owned()
        + "\n")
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

/// Formats a path as one word of a shell command.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    match text.chars().all(|it| it.is_ascii_alphanumeric() || "/._-".contains(it)) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
