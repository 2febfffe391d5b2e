//! Copies and removes data directories.

use std::{fs, io::ErrorKind, path::Path};

/// Copies a directory recursively.
///
/// # Panics
/// If the directory cannot be read, or the copy cannot be written.
pub fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder can be created");
    for entry in fs::read_dir(from).expect("a folder can be read") {
        let entry = entry.expect("a folder can be read");
        let path = entry.path();
        let copied = to.join(entry.file_name());
        if entry.file_type().expect("a file has a type").is_dir() {
            copy_folder(&path, &copied);
        } else if let Err(error) = fs::copy(&path, &copied) {
            // A running node may rename a temporary file before it is copied.
            assert_eq!(error.kind(), ErrorKind::NotFound, "{}: {error}", path.display());
        }
    }
}

/// Removes a directory and its contents, if it exists.
///
/// # Panics
/// If it cannot be removed.
pub fn remove_folder(folder: &Path) {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            panic!("{}: {error}", folder.display())
        }
        _ => {}
    }
}
