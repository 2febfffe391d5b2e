//! The small files that a data directory holds beside its logs.

pub(crate) mod dir_lock;
pub(crate) mod layout_file;
pub(crate) mod meta;
pub(crate) mod note;
