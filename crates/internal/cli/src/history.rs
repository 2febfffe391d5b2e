//! `quorate history` and `undo`, and the part that `import --as-of` shares with them.

mod archive;
mod show;
mod undo;

pub(crate) use self::{
    archive::{OpenArchive, read_progress},
    show::show,
    undo::undo,
};
