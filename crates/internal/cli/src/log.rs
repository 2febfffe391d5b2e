//! Writes log lines and fatal errors to stderr without blocking.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    fs::File,
    io::{self, Write},
    os::fd::AsFd,
    panic,
    process::exit,
    sync::OnceLock,
    time::Duration,
};

use quorate_server::log::{LogQueue, MAX_QUEUED_BYTES};
use tokio::runtime;
use tracing_subscriber::filter::LevelFilter;

use crate::terminal;

/// How long to wait at exit for a blocked stderr.
const PATIENCE: Duration = Duration::from_secs(1);

/// The exit code of Rust programs after a panic.
const PANICKED: i32 = 101;

static QUEUE: OnceLock<LogQueue> = OnceLock::new();

/// A guard that flushes the log queue when it is dropped.
pub(crate) struct Log;

impl Drop for Log {
    fn drop(&mut self) {
        flush();
    }
}

/// Starts logging events of `level` and above, and installs the panic hook. With several nodes, each line has the name of its
/// thread, which includes the id of the node.
pub(crate) fn start(level: LevelFilter, has_several_nodes: bool) -> io::Result<Log> {
    // Duplicate the descriptor, because a blocked write would hold the lock of `io::stderr` indefinitely.
    let stderr = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let queue = LogQueue::start(stderr, MAX_QUEUED_BYTES)?;
    let queue = QUEUE.get_or_init(|| queue);
    tracing_subscriber::fmt()
        .with_max_level(level)
        .with_thread_names(has_several_nodes)
        .with_writer(|| queue.clone())
        .with_ansi(terminal::has_colours(&io::stderr()))
        .log_internal_errors(false)
        .init();
    panic::set_hook(Box::new(|panic| {
        let backtrace = Backtrace::capture();
        let (open, close) = match backtrace.status() {
            BacktraceStatus::Captured => ("\n", backtrace.to_string()),
            _ => ("; set RUST_BACKTRACE=1 for a backtrace", String::new()),
        };
        say(&format!("quorate: this is a bug: {panic}{open}{close}"));
        // A panic on a runtime ends one task, which other tasks detect. A panic on any other thread would go
        // unnoticed, so exit.
        if runtime::Handle::try_current().is_err() {
            flush();
            exit(PANICKED);
        }
    }));
    Ok(Log)
}

/// Writes a plain line to stderr through the log queue, regardless of the log level.
pub(crate) fn say(line: &str) {
    if let Some(mut queue) = QUEUE.get().cloned() {
        // Writing to the queue never fails, and each call enqueues one whole line.
        let _ = queue.write(format!("{line}\n").as_bytes());
    }
}

/// Waits until the queue has been written, for at most `PATIENCE`.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(PATIENCE);
    }
}
