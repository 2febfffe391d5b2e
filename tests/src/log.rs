use std::{
    io::{BufRead, BufReader},
    process::Stdio,
    thread,
};

/// Prints the last 20 lines of a process's log, to help diagnose a failing test. `of` names the
/// process.
pub fn show_last_lines(of: &str, log: &str) {
    let lines: Vec<_> = log.lines().collect();
    let last = &lines[lines.len().saturating_sub(20)..];
    eprintln!("--- the last lines of {of}:\n{}", last.join("\n"));
}

/// An output for a child process that the test harness shows only if the test fails. An inherited one would bypass the harness.
#[must_use]
pub fn captured_output() -> Stdio {
    let (reader, writer) = std::io::pipe().expect("a pipe can be created");
    // A thread that a test starts shares the test's captured output.
    thread::spawn(move || {
        for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
            eprintln!("{}", String::from_utf8_lossy(&line));
        }
    });
    writer.into()
}
