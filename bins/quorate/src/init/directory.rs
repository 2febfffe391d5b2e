//! The directory of `quorate init`. Its top level has the files that all nodes share, and each node has a directory with copies.

use std::{
    env,
    fs::{self, DirBuilder, Permissions},
    io::Write,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::PathBuf,
};

use anyhow::{Context, Result, anyhow, ensure};
use quorate_server::config::{ClusterConfig, Secret};
use ring::rand::{SystemRandom, generate};
use tempfile::NamedTempFile;

use super::hosts::Hosts;
use crate::args::init::Role;

const FIXED_FILES: [(&str, &str); 4] = [
    ("install", include_str!("files/install")),
    ("quorate@.service", include_str!("files/quorate@.service")),
    ("quorate-backup.service", include_str!("files/quorate-backup.service")),
    ("quorate-backup.timer", include_str!("files/quorate-backup.timer")),
];

pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    pub(super) fn read(&self, name: &str) -> Result<String> {
        let path = self.0.join(name);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    }

    /// Replaces a file atomically. Only the owner can enter the directories.
    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
        let path = self.0.join(name);
        let mode = match name.rsplit(['/', '.']).next() {
            Some("install" | "quorate") => 0o755,
            Some("crt" | "cfg") => 0o644,
            _ => 0o600,
        };
        let write = || -> Result<()> {
            let parent = path.parent().unwrap_or(&self.0);
            DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
            let mut file = NamedTempFile::new_in(parent)?;
            file.write_all(content.as_ref())?;
            file.as_file().set_permissions(Permissions::from_mode(mode))?;
            file.as_file().sync_all()?;
            Ok(file.persist(&path).map(drop)?)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }

    pub(super) fn hosts(&self) -> Result<Hosts> {
        let text = self
            .read("hosts.json")
            .context("--dir must be a directory that `quorate init HOST...` has written")?;
        let hosts: Hosts = serde_json::from_str(&text).context("hosts.json is invalid")?;
        ensure!(!hosts.nodes.is_empty(), "hosts.json has no nodes");
        Ok(hosts)
    }

    /// Fails if a node would reject `nodes.json` or the credentials.
    pub(super) fn check(&self) -> Result<()> {
        ClusterConfig::load(self.0.join("nodes.json"))?;
        Ok(())
    }

    pub(super) fn newest_token(&self, role: Role) -> Result<String> {
        let tokens = Secret::new(&self.read(role.file())?);
        tokens
            .credentials()
            .last()
            .map(|it| (*it).to_owned())
            .with_context(|| format!("{} has no token", role.file()))
    }

    /// Writes the directories of the nodes, the clients and the proxy, apart from the nodes' certificates.
    pub(super) fn distribute(&self, hosts: &Hosts) -> Result<()> {
        self.write("hosts.json", serde_json::to_string_pretty(hosts)? + "\n")?;
        let mut shared = ["nodes.json", "secret", "tls/ca.crt"].map(str::to_owned).to_vec();
        for entry in fs::read_dir(&self.0)? {
            shared.extend(
                entry?.file_name().into_string().ok().filter(|name| name.ends_with(".token")),
            );
        }
        let binary = fs::read(env::current_exe()?)?;
        for node in &hosts.nodes {
            let own = |name: &str| format!("{}/{name}", node.id);
            shared.iter().try_for_each(|name| self.write(&own(name), self.read(name)?))?;
            FIXED_FILES.iter().try_for_each(|(name, text)| self.write(&own(name), text))?;
            let options = own(&format!("{}.env", node.id));
            if !self.0.join(&options).exists() {
                self.write(&options, hosts.node_options(node))?;
            }
            self.write(&own("origin"), format!("{} {}\n", hosts.origin, node.id))?;
            if !fs::read(self.0.join(own("quorate"))).is_ok_and(|old| old == binary) {
                self.write(&own("quorate"), &binary)?;
            }
            Self(self.0.join(&node.id))
                .check()
                .context("nodes get only the file secret, and files that are named NAME.token")?;
        }
        let (authority, token) = (self.read("tls/ca.crt")?, self.newest_token(Role::Client)?);
        self.write("client/ca.crt", &authority)?;
        self.write("client/profile", hosts.client_profile(&token))?;
        self.write("client/token", token + "\n")?;
        let Some(config) = hosts.haproxy_config() else { return Ok(()) };
        self.write("proxy/quorate-ca.crt", authority)?;
        self.write("proxy/haproxy.cfg", config)
    }
}

/// A line with 256 random bits.
pub(super) fn random_token() -> Result<String> {
    let bytes = generate::<[u8; 32]>(&SystemRandom::new())
        .map_err(|_| anyhow!("the system has no random numbers"))?;
    Ok(bytes.expose().map(|byte| format!("{byte:02x}")).concat() + "\n")
}
