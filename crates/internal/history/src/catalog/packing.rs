//! Decides which change files are concatenated into a pack, and when the originals may be deleted.

use super::Catalog;

/// A week has about 470 packs of this size.
const FILES_PER_PACK: usize = 256;
/// The newest files are not packed.
const UNPACKED_FILES: usize = 32;
/// The newest files remain beside their pack, so that a reader or an `rsync` that has listed them has ten minutes to read them.
const KEPT_FILES: usize = 160;

impl Catalog {
    /// The groups of files that are due to be packed, oldest first. Each has the successive files of one cluster, because
    /// retention deletes only whole packs, and never those of another cluster.
    #[must_use]
    pub fn due_packs(&self, is_packed: impl Fn(u64) -> bool) -> Vec<Vec<u64>> {
        let mut due = Vec::new();
        let mut group = Vec::new();
        let mut cluster = None;
        for file in self.files.values().take(self.files.len().saturating_sub(UNPACKED_FILES)) {
            let is_packed = is_packed(file.number);
            if cluster.replace(file.cluster) != Some(file.cluster) || is_packed {
                due.extend(Some(std::mem::take(&mut group)).filter(|it| it.len() > 1));
            }
            group.extend((!is_packed).then_some(file.number));
            if group.len() == FILES_PER_PACK {
                due.push(std::mem::take(&mut group));
            }
        }
        due
    }

    /// The originals of a pack may be deleted if its last file has a lower number than this.
    #[must_use]
    pub fn first_recent_file(&self) -> u64 {
        self.files.keys().nth_back(KEPT_FILES - 1).copied().unwrap_or(0)
    }
}
