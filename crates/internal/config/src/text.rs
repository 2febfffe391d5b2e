use std::{
    fs::File,
    io::{self, Read},
};

use quorate_text::decode;

use super::Place;

/// The reason why a file cannot be read as text, with the position of the problem if it is known.
pub(super) struct Unreadable {
    pub(super) place: Option<Place>,
    pub(super) what: String,
}

/// Reads a UTF-8 or UTF-16 file whose text is at most `max_bytes` long in UTF-8.
pub(super) fn read(file: io::Result<File>, max_bytes: usize) -> Result<String, Unreadable> {
    let too_large = || Unreadable::whole(format!("larger than {max_bytes} bytes"));
    // ASCII text is twice as large in UTF-16, plus a byte order mark.
    let limit = 2 * max_bytes + 2;
    let limit = u64::try_from(limit).expect("limits are small");
    let mut bytes = Vec::new();
    let read = file.and_then(|file| file.take(limit + 1).read_to_end(&mut bytes));
    read.map_err(|error| Unreadable::whole(describe(&error)))?;
    if bytes.len() as u64 > limit {
        return Err(too_large());
    }
    let text = decode(&bytes).map_err(|error| {
        let place = error.offset().map(|at| Place::of(&bytes, at));
        Unreadable { place, what: error.to_string() }
    })?;
    if text.len() > max_bytes { Err(too_large()) } else { Ok(text) }
}

fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::IsADirectory => "is a directory, not a file".to_owned(),
        _ => error.to_string(),
    }
}

impl Unreadable {
    fn whole(what: String) -> Self {
        Self { place: None, what }
    }
}
