//! The input of an import: where it comes from, how it is encoded, and its entries.

mod decode;
mod entries;
mod file;

pub use self::{
    decode::{decrypted, detect_encryption, directory_advice},
    entries::{Entries, InputError, Integrity},
    file::InputFile,
};
