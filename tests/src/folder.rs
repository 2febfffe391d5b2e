//! Copies and removes data folders.

use std::{fs, io::ErrorKind, path::Path};

/// Copies a folder recursively.
///
/// # Panics
/// If the folder cannot be read, or the copy cannot be written.
pub fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder can be created");
    for entry in fs::read_dir(from).expect("a folder can be read") {
        let entry = entry.expect("a folder can be read");
        let (path, copied) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type().expect("a file has a type").is_dir() {
            copy_folder(&path, &copied);
        } else if let Err(error) = fs::copy(&path, &copied) {
            // A running node renames its temporary files.
            assert_eq!(error.kind(), ErrorKind::NotFound, "{}: {error}", path.display());
        }
    }
}

/// Removes a folder if it exists.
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
