//! Ends process 1 of a container on SIGTERM and SIGINT. The kernel discards the signals for which that process has no handler.

use std::{
    io, process,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    thread,
    time::Duration,
};

use tokio::{
    runtime,
    signal::unix::{self, Signal, SignalKind},
};

use crate::log;

/// The time that a command gets for removing its temporary files.
const CLEANUP_TIME: Duration = Duration::from_secs(5);

/// The signals that the command handles itself. Bit N is signal N.
static HANDLED: AtomicU64 = AtomicU64::new(0);
static IS_CLEANUP_LIMITED: AtomicBool = AtomicBool::new(false);

/// If this is process 1, exits with 128 plus the signal's number on a signal that the command does not [handle](signal).
pub(crate) fn emulate_default_actions() -> io::Result<()> {
    if process::id() != 1 {
        return Ok(());
    }
    let runtime = runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut terminated, mut interrupted) = {
        let _inside = runtime.enter();
        (unix::signal(SignalKind::terminate())?, unix::signal(SignalKind::interrupt())?)
    };
    let listen = async move {
        loop {
            let number = tokio::select! {
                _ = terminated.recv() => SignalKind::terminate().as_raw_value(),
                _ = interrupted.recv() => SignalKind::interrupt().as_raw_value(),
            };
            if IS_CLEANUP_LIMITED.load(SeqCst) {
                thread::sleep(CLEANUP_TIME);
            } else if HANDLED.load(SeqCst) & (1 << number) != 0 {
                continue;
            }
            log::flush();
            process::exit(128 + number);
        }
    };
    thread::Builder::new().name("process-one".into()).spawn(move || runtime.block_on(listen))?;
    Ok(())
}

/// Handles a signal for the rest of the process. Use this instead of tokio's function, or process 1 still exits on the signal.
pub fn signal(kind: SignalKind) -> io::Result<Signal> {
    let signal = unix::signal(kind)?;
    HANDLED.fetch_or(1 << kind.as_raw_value(), SeqCst);
    Ok(signal)
}

/// Declares that the command handles signals only to clean up. Process 1 then exits even if the command is blocked.
pub(crate) fn limit_cleanup() {
    IS_CLEANUP_LIMITED.store(true, SeqCst);
}
