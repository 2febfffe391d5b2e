//! The `meta` file, which identifies the node and cluster that own a data directory. It is checked before any other
//! file is opened.

use std::{
    io,
    path::{Path, PathBuf},
};

use quorate_record::NodeId;

use crate::{
    fs::{Fs, create_dir_durably, read_text, write_anew},
    log::frame::checksum,
};

/// The newest data directory version that this code supports.
const FORMAT_VERSION: u32 = 3;
/// The version of a new directory, until its owner [raises](Meta::raise_version) it.
const OLDEST_VERSION: u32 = 1;

/// The node and cluster that a data directory belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    /// The node's id.
    pub node: NodeId,
    /// A fingerprint of the settings that all nodes of the cluster must share.
    pub cluster: u64,
    /// The node's incarnation number. It is chosen when the directory is created, so a node that
    /// has lost its data writes new versions under a different incarnation.
    pub incarnation: u64,
}

/// An error from checking or writing the `meta` file of a data directory.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// The directory belongs to another node.
    #[error(
        "{dir} holds the data of node {found}, not of {wanted}; start {found} on it, or give {wanted} its own directory"
    )]
    OtherNode {
        /// The directory.
        dir: PathBuf,
        /// The node that the directory belongs to.
        found: NodeId,
        /// The node that tried to use it.
        wanted: NodeId,
    },
    /// The directory belongs to another cluster, or was created with different key placement settings.
    #[error(
        "{dir} belongs to cluster {found:016x}, but the configuration describes cluster {wanted:016x}; restore \
         the settings that it was created with, or start with an empty directory"
    )]
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// The fingerprint stored in the directory.
        found: u64,
        /// The fingerprint of the configuration.
        wanted: u64,
    },
    /// The file has an unsupported format version.
    #[error(
        "{path} has format version {found}, but this binary supports version {supported}; use the version of \
         Quorate that wrote it, or start with an empty directory"
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// The version in the file.
        found: u32,
        /// The newest version that this code supports.
        supported: u32,
    },
    /// The file is damaged.
    #[error(
        "{path} is damaged; restore it, or remove the whole directory so that the node is rebuilt from the other replicas"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
    },
    /// The directory has data, but no `meta` file.
    #[error(
        "{path} is missing although the directory has data; restore it, or remove the whole directory"
    )]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// A file system operation failed.
    #[error("cannot read or write {path}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

impl Meta {
    /// The newest format version of a data directory.
    pub const NEWEST_VERSION: u32 = FORMAT_VERSION;

    /// Reads the `meta` file in `dir`, and checks that it names the same node and cluster as
    /// `wanted`. Returns the stored metadata, including its incarnation number. If the directory is
    /// new, this creates it and writes `wanted` to the file.
    ///
    /// # Errors
    /// [`MetaError`]. Nothing has been changed, except possibly after [`MetaError::Io`].
    pub fn open(fs: &dyn Fs, dir: &Path, wanted: Meta) -> Result<Meta, MetaError> {
        let path = dir.join("meta");
        let failed = |source| MetaError::Io { path: path.clone(), source };
        create_dir_durably(fs, dir).map_err(failed)?;
        let Some(text) = read_text(fs, &path).map_err(failed)? else {
            if fs.list(&dir.join("log")).is_ok_and(|names| !names.is_empty()) {
                return Err(MetaError::Missing { path });
            }
            write_anew(fs, &path, &wanted.encode(OLDEST_VERSION)).map_err(failed)?;
            return Ok(wanted);
        };
        let (found, _) = Meta::decode(&text).map_err(|bad| bad.at(path))?;
        let dir = || dir.to_path_buf();
        if found.node != wanted.node {
            return Err(MetaError::OtherNode {
                dir: dir(),
                found: found.node,
                wanted: wanted.node,
            });
        }
        if found.cluster != wanted.cluster {
            return Err(MetaError::OtherCluster {
                dir: dir(),
                found: found.cluster,
                wanted: wanted.cluster,
            });
        }
        Ok(found)
    }

    /// Reads the `meta` file in `dir`, or returns `None` if it does not exist.
    ///
    /// # Errors
    /// [`MetaError::Damaged`], [`MetaError::Version`] or [`MetaError::Io`].
    pub fn read(fs: &dyn Fs, dir: &Path) -> Result<Option<Meta>, MetaError> {
        let path = dir.join("meta");
        let text = match read_text(fs, &path) {
            Ok(text) => text,
            Err(source) => return Err(MetaError::Io { path, source }),
        };
        text.map(|text| Meta::decode(&text).map(|(meta, _)| meta).map_err(|bad| bad.at(path)))
            .transpose()
    }

    /// The format version of the directory; `None` if its `meta` file is missing or unreadable.
    #[must_use]
    pub fn version(fs: &dyn Fs, dir: &Path) -> Option<u32> {
        let text = read_text(fs, &dir.join("meta")).ok()??;
        Meta::decode(&text).ok().map(|(_, version)| version)
    }

    /// Raises the directory's format version to the newest, so that older binaries refuse to open it.
    ///
    /// # Errors
    /// [`MetaError`]. The file then has either its old or its new version.
    pub fn raise_version(fs: &dyn Fs, dir: &Path) -> Result<(), MetaError> {
        let path = dir.join("meta");
        let failed = |source| MetaError::Io { path: path.clone(), source };
        let Some(text) = read_text(fs, &path).map_err(failed)? else { return Ok(()) };
        match Meta::decode(&text) {
            Ok((meta, version)) if version < FORMAT_VERSION => {
                write_anew(fs, &path, &meta.encode(FORMAT_VERSION)).map_err(failed)
            }
            Ok(_) => Ok(()),
            Err(bad) => Err(bad.at(path)),
        }
    }

    /// Gives the node a new incarnation number, and saves it in the `meta` file in `dir`. The new
    /// number is the current time `wall_ms`, or the old number plus one if that is greater.
    ///
    /// Every version that a node issues includes its incarnation number. Call this whenever the
    /// node may have lost track of the timestamps that it has used, so that it never issues the
    /// same version twice.
    ///
    /// # Errors
    /// [`MetaError::Io`]. The file then has either the old or the new incarnation.
    pub fn renew(&self, fs: &dyn Fs, dir: &Path, wall_ms: u64) -> Result<Meta, MetaError> {
        let path = dir.join("meta");
        let next = self.renewed(wall_ms);
        let before = read_text(fs, &path).ok().flatten();
        let version = before.and_then(|text| Meta::decode(&text).ok());
        let version = version.map_or(OLDEST_VERSION, |(_, version)| version);
        match write_anew(fs, &path, &next.encode(version)) {
            Ok(()) => Ok(next),
            Err(source) => Err(MetaError::Io { path, source }),
        }
    }

    /// The result of [`renew`](Self::renew), without writing it.
    pub(crate) fn renewed(&self, wall_ms: u64) -> Meta {
        Meta { incarnation: wall_ms.max(self.incarnation.saturating_add(1)), ..*self }
    }

    fn encode(&self, version: u32) -> String {
        let Meta { node, cluster, incarnation } = self;
        let text = format!(
            "quorate data {version}\nnode {node}\ncluster {cluster:016x}\nincarnation {incarnation:016x}\n"
        );
        let crc = checksum(0, text.as_bytes());
        format!("{text}crc32 {crc:08x}\n")
    }

    /// Parses the file. Also returns the directory's format version.
    fn decode(text: &str) -> Result<(Self, u32), Bad> {
        let (body, last) = text.trim_end_matches('\n').rsplit_once('\n').ok_or(Bad::Damaged)?;
        let crc = checksum(checksum(0, body.as_bytes()), b"\n");
        if last != format!("crc32 {crc:08x}") {
            return Err(Bad::Damaged);
        }
        let (first, fields) = body.split_once('\n').ok_or(Bad::Damaged)?;
        let version = first.strip_prefix("quorate data ").and_then(|version| version.parse().ok());
        let version = version.ok_or(Bad::Damaged)?;
        if !(OLDEST_VERSION..=FORMAT_VERSION).contains(&version) {
            return Err(Bad::Version(version));
        }
        let parse = || {
            let mut lines = fields.lines();
            let mut field = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
            let hex = |digits: &str| u64::from_str_radix(digits, 16).ok();
            let node = NodeId::new(field("node")?).ok()?;
            let meta = Meta {
                node,
                cluster: hex(field("cluster")?)?,
                incarnation: hex(field("incarnation")?)?,
            };
            lines.next().is_none().then_some((meta, version))
        };
        parse().ok_or(Bad::Damaged)
    }
}

enum Bad {
    Damaged,
    Version(u32),
}

impl Bad {
    fn at(self, path: PathBuf) -> MetaError {
        match self {
            Bad::Damaged => MetaError::Damaged { path },
            Bad::Version(found) => MetaError::Version { path, found, supported: FORMAT_VERSION },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::fault::{Crash, Fault, FaultFs, FaultKind};

    const DIR: &str = "/data/n1";

    fn meta(node: &str, cluster: u64, incarnation: u64) -> Meta {
        Meta { node: NodeId::new(node).unwrap(), cluster, incarnation }
    }

    fn open(fs: &FaultFs, wanted: Meta) -> Result<Meta, MetaError> {
        Meta::open(fs, DIR.as_ref(), wanted)
    }

    fn created() -> FaultFs {
        let fs = FaultFs::new();
        open(&fs, meta("n1", 7, 1)).unwrap();
        fs
    }

    fn file() -> PathBuf {
        Path::new(DIR).join("meta")
    }

    #[test]
    fn the_file_is_frozen() {
        let text = String::from_utf8(created().contents(&file()).unwrap()).unwrap();
        let head =
            "quorate data 1\nnode n1\ncluster 0000000000000007\nincarnation 0000000000000001\n";
        assert_eq!(text, format!("{head}crc32 {:08x}\n", checksum(0, head.as_bytes())));
    }

    #[test]
    fn the_first_incarnation_stays() {
        assert_eq!(open(&created(), meta("n1", 7, 2)).unwrap(), meta("n1", 7, 1));
    }

    #[test]
    fn another_life_is_always_a_later_one() {
        let fs = created();
        let first = open(&fs, meta("n1", 7, 100)).unwrap();
        let second = first.renew(&fs, Path::new(DIR), 0).unwrap();
        assert_eq!(second.incarnation, first.incarnation + 1);
        let third = second.renew(&fs, Path::new(DIR), 1_000).unwrap();
        assert_eq!(third.incarnation, 1_000);
        assert_eq!(open(&fs.crash(Crash::Nothing), meta("n1", 7, 2_000)).unwrap(), third);
    }

    #[test]
    fn another_node_and_another_cluster_are_refused_by_both_names() {
        let error = open(&created(), meta("n2", 7, 2)).unwrap_err();
        let text = error.to_string();
        assert!(
            matches!(error, MetaError::OtherNode { .. })
                && text.contains("n1")
                && text.contains("n2"),
            "{text}"
        );
        let error = open(&created(), meta("n1", 8, 2)).unwrap_err();
        let text = error.to_string();
        let both = text.contains("0000000000000007") && text.contains("0000000000000008");
        assert!(matches!(error, MetaError::OtherCluster { .. }) && both, "{text}");
    }

    #[test]
    fn another_version_is_refused_by_both_numbers() {
        let fs = created();
        let text = "quorate data 4\nwhatever\n";
        let crc = checksum(0, text.as_bytes());
        fs.tamper(&file(), |bytes| *bytes = format!("{text}crc32 {crc:08x}\n").into()).unwrap();
        let error = open(&fs, meta("n1", 7, 1)).unwrap_err();
        assert_matches!(error, MetaError::Version { found: 4, supported: 3, .. });
    }

    #[test]
    fn every_flipped_bit_and_every_cut_but_that_of_the_last_line_end_is_seen() {
        let whole = created().contents(&file()).unwrap();
        for bit in 0..(whole.len() - 1) * 8 {
            let fs = created();
            fs.tamper(&file(), |bytes| bytes[bit / 8] ^= 1 << (bit % 8)).unwrap();
            assert_matches!(
                open(&fs, meta("n1", 7, 1)),
                Err(MetaError::Damaged { .. }),
                "bit {bit}"
            );
        }
        for len in 0..whole.len() - 1 {
            let fs = created();
            fs.tamper(&file(), |bytes| bytes.truncate(len)).unwrap();
            assert_matches!(
                open(&fs, meta("n1", 7, 1)),
                Err(MetaError::Damaged { .. }),
                "{len} bytes"
            );
        }
    }

    #[test]
    fn data_without_a_name_is_refused() {
        let fs = FaultFs::new();
        fs.create_dir_all(&Path::new(DIR).join("log")).unwrap();
        fs.create(&Path::new(DIR).join("log/0000000000000001.qlog")).unwrap();
        assert_matches!(open(&fs, meta("n1", 7, 1)), Err(MetaError::Missing { .. }));
    }

    #[test]
    fn a_crash_at_any_operation_leaves_a_folder_that_opens() {
        for at in 0.. {
            let fs = FaultFs::new();
            fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: true, seed: at }));
            let done = open(&fs, meta("n1", 7, 1)).is_ok();
            for crash in [
                Crash::Nothing,
                Crash::Everything,
                Crash::Prefix(1),
                Crash::Prefix(2),
                Crash::Random(at),
            ] {
                let found = open(&fs.crash(crash), meta("n1", 7, 2)).unwrap();
                assert!(
                    found == meta("n1", 7, 1) || (!done && found == meta("n1", 7, 2)),
                    "{at} {crash:?}"
                );
            }
            if done {
                return;
            }
        }
    }
}
