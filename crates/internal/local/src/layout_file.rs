//! The `layout` file, which stores the node's current cluster layout and its vote on the next one.

use std::{io, path::Path, sync::Arc};

use quorate_layout::{Epoch, EpochState, Layout};
use quorate_node::Levels;
use quorate_record::NodeId;
use quorate_storage::{LayoutFile, fs::Fs};

use crate::{StartError, migration};

/// What an existing data directory has in its `layout` file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Stored {
    State(Box<EpochState>),
    /// There is no file, and the node cannot have voted.
    Absent,
    /// The file is damaged, or missing although the directory has had one.
    Lost,
}

/// Reads the `layout` file of a data directory that is not new.
pub(crate) fn read(fs: Arc<dyn Fs>, dir: &Path, levels: Levels) -> Result<Stored, StartError> {
    match LayoutFile::open(Arc::clone(&fs), dir) {
        Ok((_, Some(content))) => Ok(Stored::State(Box::new(decode(&content)?))),
        Ok((_, None)) if migration::has_had_layout(&*fs, dir, levels.reached) => Ok(Stored::Lost),
        Ok((_, None)) => Ok(Stored::Absent),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Stored::Lost),
        Err(error) => Err(error.into()),
    }
}

/// The layout that a node starts with if it has no `layout` file.
pub(crate) enum Initial {
    /// A member has reported this epoch.
    Reported(Epoch),
    /// The cluster was created with this layout.
    Founding(Layout),
    /// The node knows no epoch of its cluster, and asks the nodes of this layout for one.
    Unknown(Layout),
}

/// Opens the `layout` file, and creates it if there is none.
pub(crate) fn open(
    fs: Arc<dyn Fs>,
    dir: &Path,
    id: NodeId,
    initial: Initial,
) -> Result<(LayoutFile, EpochState), StartError> {
    let (mut file, content) = LayoutFile::open(fs, dir).map_err(StartError::Layout)?;
    if let Some(content) = content {
        return Ok((file, decode(&content)?));
    }
    let state = match initial {
        Initial::Reported(epoch) => EpochState::told(id, epoch),
        Initial::Founding(layout) if layout.has(id) => EpochState::new(Epoch::founding(layout)),
        Initial::Founding(layout) => EpochState::untold(Epoch::founding(layout)),
        // This is not saved, so that a corrected configuration applies at the next start.
        Initial::Unknown(layout) => return Ok((file, EpochState::untold(Epoch::founding(layout)))),
    };
    // A failure is safe: the node writes the file again before it votes.
    if let Err(error) = file.write(&state.encode()) {
        tracing::warn!(%error, "cannot write the file `layout`");
    }
    Ok((file, state))
}

fn decode(content: &[u8]) -> Result<EpochState, StartError> {
    EpochState::decode(content).map_err(|error| StartError::Layout(io::Error::other(error)))
}

#[cfg(test)]
mod tests {
    use quorate_layout::LayoutNode;
    use quorate_ring::RingNode;
    use quorate_storage::fault::FaultFs;

    use super::*;

    fn id(text: &str) -> NodeId {
        NodeId::new(text).unwrap()
    }

    fn founding() -> Initial {
        let nodes = ["n1", "n2", "n3"].map(|name| LayoutNode::new(RingNode::new(id(name))));
        Initial::Founding(Layout::new(nodes.into(), 8, 3, 2, 2).unwrap())
    }

    #[test]
    fn a_new_directory_starts_in_the_founding_layout() {
        let fs = FaultFs::new();
        let state = |name: &str| {
            let dir = Path::new("/data").join(name);
            fs.create_dir_all(&dir).unwrap();
            let (_, state) = open(Arc::new(fs.clone()), &dir, id(name), founding()).unwrap();
            (state.is_member(id(name)), state.epoch.number)
        };
        assert_eq!(state("n1"), (true, 0));
        assert_eq!(state("n4"), (false, 0));
    }

    #[test]
    fn a_file_that_was_damaged_or_removed_is_lost_once_nodes_may_have_voted() {
        let fs = FaultFs::new();
        let dir = Path::new("/data");
        let node = id("n1");
        fs.create_dir_all(dir).unwrap();
        let [new, old] =
            [3, 2].map(quorate_node::Level::new).map(|level| Levels::new(level, level));
        let is_lost = |levels| read(Arc::new(fs.clone()), dir, levels).unwrap() == Stored::Lost;
        assert!(is_lost(new) && !is_lost(old));
        open(Arc::new(fs.clone()), dir, node, founding()).unwrap();
        assert!(!is_lost(new));
        fs.tamper(&dir.join("layout"), |bytes| bytes.fill(1)).unwrap();
        assert!(is_lost(new) && is_lost(old));
    }
}
