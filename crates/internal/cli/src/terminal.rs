use std::{
    env,
    ffi::OsString,
    io::{self, ErrorKind, IsTerminal, Write},
};

use anyhow::{Context, Result};

/// Whether colors may be used on a stream: it is a terminal, and neither `NO_COLOR` nor `TERM=dumb` is set.
pub(crate) fn has_colours(stream: &impl IsTerminal) -> bool {
    can_rewrite_lines(stream) && variable("NO_COLOR").is_none()
}

/// Whether a stream is a terminal that supports updating a line in place.
pub(crate) fn can_rewrite_lines(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && !is_dumb()
}

/// Whether `TERM=dumb` is set, which means that the terminal does not interpret escape codes.
pub(crate) fn is_dumb() -> bool {
    variable("TERM").is_some_and(|term| term == "dumb")
}

/// Reads an environment variable. An empty one is treated as unset.
pub(crate) fn variable(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

/// Writes a command's result to stdout. A closed pipe, as with `| head`, is not an error.
pub(crate) fn print(text: impl AsRef<[u8]>) -> Result<()> {
    write(text.as_ref()).map(drop)
}

/// Writes to stdout, and returns whether it is still open.
pub(crate) fn write(bytes: &[u8]) -> Result<bool> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true).context("cannot write to stdout"),
    }
}

/// Writes an informational message to stderr, ignoring errors.
pub(crate) fn note(text: &str) {
    let mut stderr = io::stderr().lock();
    drop(stderr.write_all(text.as_bytes()).and_then(|()| stderr.flush()));
}

/// Erases a line of progress on a terminal, so that a message can take its place.
pub(crate) fn clear_progress() {
    if can_rewrite_lines(&io::stderr()) {
        note("\r\x1b[K");
    }
}

/// Reads a line from stdin, and returns whether it is `y`, `Y` or `yes`.
pub(crate) fn reads_yes() -> Result<bool> {
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).context("stdin")?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
