//! The directory of `quorate init`. Its top level has the files that all nodes share, and each host has a directory with copies.

use std::{
    env,
    fs::{self, DirBuilder, Permissions},
    io::{ErrorKind, Write},
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::PathBuf,
};

use anyhow::{Context, Result, anyhow, ensure};
use quorate_server::{
    TlsFiles,
    config::{ClusterConfig, credentials_in_file},
};
use tempfile::NamedTempFile;

use super::{
    archive,
    certificate::Certificate,
    haproxy,
    hosts::{Host, Hosts, Node},
    proxies::Proxies,
    services,
};
use crate::args::init::Role;

const FIXED_FILES: [(&str, &str); 7] = [
    ("install", include_str!("files/install")),
    ("quorate@.service", services::TEMPLATE),
    ("quorate-archive.service", include_str!("files/quorate-archive.service")),
    ("quorate-backup.service", include_str!("files/quorate-backup.service")),
    ("quorate-backup.timer", include_str!("files/quorate-backup.timer")),
    ("quorate-verify.service", include_str!("files/quorate-verify.service")),
    ("quorate-verify.timer", include_str!("files/quorate-verify.timer")),
];

pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    /// Reads a text file in any encoding that nodes accept.
    pub(super) fn read(&self, name: &str) -> Result<String> {
        let text = quorate_text::decode(&self.read_bytes(name)?);
        text.with_context(|| format!("cannot read {}", self.0.join(name).display()))
    }

    pub(super) fn read_bytes(&self, name: &str) -> Result<Vec<u8>> {
        let path = self.0.join(name);
        fs::read(&path).with_context(|| format!("cannot read {}", path.display()))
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

    /// Creates or changes a text file. If its text stays the same, so does its encoding.
    pub(super) fn update(
        &self,
        name: &str,
        change: impl FnOnce(Option<&str>) -> String,
    ) -> Result<()> {
        let old = self.0.join(name).exists().then(|| self.read(name)).transpose()?;
        let new = change(old.as_deref());
        if old.as_ref() == Some(&new) { Ok(()) } else { self.write(name, new) }
    }

    /// Keeps the whole directory out of an enclosing repository, unless the operator has written other rules.
    pub(super) fn hide_from_git(&self) -> Result<()> {
        if self.0.join(".gitignore").exists() {
            return Ok(());
        }
        self.write(".gitignore", "# This directory has private keys and tokens.\n*\n")
    }

    pub(super) fn remove(&self, name: &str) -> Result<()> {
        let path = self.0.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("cannot delete {}", path.display())),
        }
    }

    /// Deletes the files that only the `former` proxies had, so that no outdated configuration gets installed.
    pub(super) fn remove_former_proxies(&self, former: &Proxies, current: &Proxies) -> Result<()> {
        for host in &former.hosts {
            if current.hosts.iter().all(|it| current.directory(it) != former.directory(host)) {
                former.files(host).iter().try_for_each(|name| self.remove(name))?;
                let _ = fs::remove_dir(self.0.join(former.directory(host))); // it may have other files
            }
        }
        Ok(())
    }

    pub(super) fn hosts(&self) -> Result<Hosts> {
        let path = self.0.join("hosts.json");
        ensure!(
            path.exists(),
            "there is no {}; --dir must be a directory that `quorate init HOST...` has written",
            path.display()
        );
        Hosts::read(&path)
    }

    /// Fails if a node would reject `nodes.json` or the credentials.
    pub(super) fn config(&self) -> Result<ClusterConfig> {
        Ok(ClusterConfig::load(self.0.join("nodes.json"))?)
    }

    /// The certificates of the authorities that nodes and clients trust.
    pub(super) fn trusted_path(&self) -> PathBuf {
        self.0.join("tls/ca.crt")
    }

    /// The files that `node` gets.
    pub(super) fn tls_files(&self, node: &Node) -> TlsFiles {
        let [cert, key] = ["crt", "key"].map(|it| self.0.join(node.tls_file(it)));
        TlsFiles { cert, key, ca: self.trusted_path() }
    }

    /// The tokens of a role, oldest first.
    pub(super) fn tokens(&self, role: Role) -> Result<Vec<String>> {
        let text = self.read(role.file())?;
        let tokens = credentials_in_file(&text).with_context(|| role.file())?;
        Ok(tokens.into_iter().map(str::to_owned).collect())
    }

    /// Writes the directories of the hosts, the clients and the proxies, apart from the nodes' certificates.
    pub(super) fn distribute(&self, hosts: &Hosts) -> Result<()> {
        // Rewriting the file drops its comments.
        if !self.hosts().is_ok_and(|listed| listed == *hosts) {
            self.write("hosts.json", serde_json::to_string_pretty(hosts)? + "\n")?;
        }
        // Other programs do not read all the forms that nodes accept.
        let trusted: String =
            Certificate::read_all(&self.trusted_path())?.iter().map(Certificate::pem).collect();
        let mut shared = ["nodes.json", "secret"].map(str::to_owned).to_vec();
        for entry in fs::read_dir(&self.0)? {
            shared.extend(
                entry?.file_name().into_string().ok().filter(|name| name.ends_with(".token")),
            );
        }
        let archive_options = archive::for_hosts(self)?;
        let binary = fs::read(env::current_exe()?)?;
        let settings = ClusterConfig::fields_of(self.0.join("nodes.json"))?;
        for host in hosts.by_host() {
            let Host { directory, nodes, .. } = &host;
            let own = |name: &str| format!("{directory}/{name}");
            shared.iter().try_for_each(|name| self.write(&own(name), self.read_bytes(name)?))?;
            archive_options.iter().try_for_each(|text| self.write(&own(archive::FILE), text))?;
            self.write(&own("tls/ca.crt"), &trusted)?;
            FIXED_FILES.iter().try_for_each(|(name, text)| self.write(&own(name), text))?;
            services::write(self, &host, hosts, &settings)?;
            self.write(
                &own("ids"),
                nodes.iter().map(|it| it.id.clone() + "\n").collect::<String>(),
            )?;
            self.write(&own("origin"), format!("{} {directory}\n", hosts.origin))?;
            if !fs::read(self.0.join(own("quorate"))).is_ok_and(|old| old == binary) {
                self.write(&own("quorate"), &binary)?;
            }
            Self(self.0.join(directory))
                .config()
                .context("nodes get only the file secret, and files that are named NAME.token")?;
        }
        self.write("client/ca.crt", &trusted)?;
        let token = self.tokens(Role::Client)?.pop();
        let token = token.context("client.token has no token; run `quorate init rotate client`")?;
        self.write("client/profile", hosts.client_profile(&token))?;
        self.write("client/token", token + "\n")?;
        let config = self.config()?;
        for proxy in &hosts.proxies.hosts {
            let [config_file, ca_file] = hosts.proxies.files(proxy);
            self.write(&ca_file, &trusted)?;
            self.write(&config_file, haproxy::config(proxy, hosts, &config))?;
        }
        Ok(())
    }
}

/// A line with 256 random bits.
pub(super) fn random_token() -> Result<String> {
    Ok(random_bytes::<32>()?.map(|byte| format!("{byte:02x}")).concat() + "\n")
}

pub(super) fn random_bytes<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|_| anyhow!("the system has no random numbers"))?;
    Ok(bytes)
}
