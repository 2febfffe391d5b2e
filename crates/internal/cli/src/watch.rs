//! `watch`: prints the changes to the keys with a prefix.

use std::{
    future::pending,
    io::{self, IsTerminal},
    os::{fd::AsFd, unix::ffi::OsStrExt},
    process::ExitCode,
    thread,
};

use anyhow::{Context, Result, bail};
use quorate_client::{Position, WatchError, WatchEvent};
use quorate_record::Version;
use serde_json::Value;
use tokio::{
    io::Interest,
    net::unix::pipe,
    signal::unix::SignalKind,
    sync::{oneshot, watch},
};

use crate::{
    Usage,
    args::WatchArgs,
    escape,
    nodes::{Nodes, block_on},
    signals::signal,
    terminal::{note, write},
};

/// Runs `quorate watch`.
pub(crate) fn run(args: WatchArgs) -> Result<ExitCode> {
    if args.list && args.after.is_some() {
        bail!(Usage("--list cannot be used with --after".to_owned()));
    }
    let nodes = Nodes::for_clients(&args.client)?;
    block_on(async {
        let mut interrupted = signal(SignalKind::interrupt())?;
        let mut terminated = signal(SignalKind::terminate())?;
        let (printed, position) = watch::channel(None);
        let (finish, finished) = oneshot::channel();
        // Print on another thread: a write to a full pipe blocks, and must not delay Ctrl-C.
        let print = move || drop(finish.send(block_on(print_changes(&nodes, &args, &printed))));
        thread::Builder::new().name("watch".into()).spawn(print)?;
        // After a closed pipe, the position is useless: the reader may have left lines unread.
        let outcome = tokio::select! {
            _ = interrupted.recv() => Ok(ExitCode::SUCCESS),
            _ = terminated.recv() => Ok(ExitCode::SUCCESS),
            () = stdout_closed() => return Ok(ExitCode::SUCCESS),
            outcome = finished => match outcome.expect("the watch thread does not panic") {
                Ok(()) => return Ok(ExitCode::SUCCESS),
                Err(error) => Err(error),
            },
        };
        let position = position.borrow().clone();
        if let Some(position) = position {
            note(&format!("to resume, use --after {position}\n"));
        }
        outcome
    })
}

/// Prints changes until stdout is closed. Keeps `printed` at the position after the last printed line.
async fn print_changes(
    nodes: &Nodes,
    args: &WatchArgs,
    printed: &watch::Sender<Option<Position>>,
) -> Result<()> {
    const GONE: &str = "cannot continue without missing changes; start again with --list";
    let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
    let opened = match &args.after {
        Some(position) => nodes.client.watch_after(prefix, position).await,
        None if args.list => nodes.client.list_and_watch(prefix).await,
        None => nodes.client.watch(prefix).await,
    };
    let mut events = match opened {
        Err(WatchError::Failed(error)) => nodes.explain(Err(error)).await?,
        opened => opened.context(GONE)?,
    };
    printed.send_replace(events.position().cloned());
    if !args.list {
        note("watching for changes\n");
    }
    let is_terminal = io::stdout().is_terminal();
    let mut is_retrying = false;
    while let Some(event) = events.next().await {
        let event = match event {
            Err(gone @ WatchError::Gone) => {
                printed.send_replace(None);
                return Err(gone).context(GONE);
            }
            event => event?,
        };
        if let Some(mut change) = Change::of(&event) {
            change.key = args.db.unwrap_or_default().name_of(change.key);
            let line = if args.json {
                change.json(events.position())
            } else {
                change.text(args, is_terminal)
            };
            if !write(&line)? {
                break;
            }
        }
        printed.send_replace(events.position().cloned());
        match &event {
            WatchEvent::Retrying { detail, .. } if !is_retrying => {
                note(&format!("retrying: {}\n", escape::bytes(detail.as_bytes())));
            }
            WatchEvent::Retrying { .. } => {}
            WatchEvent::Synced => note("listed all keys; watching for changes\n"),
            _ if is_retrying => note("reconnected\n"),
            _ => {}
        }
        is_retrying = matches!(event, WatchEvent::Retrying { .. });
    }
    Ok(())
}

/// Completes when the reader of stdout has closed the pipe, so that `| head -1` does not wait for another change.
/// Where that cannot be detected, the next write fails instead.
async fn stdout_closed() {
    // The unchecked constructor leaves stdout in blocking mode. Nothing is written through this handle.
    let stdout = io::stdout().as_fd().try_clone_to_owned();
    if let Ok(stdout) = stdout.and_then(pipe::Sender::from_owned_fd_unchecked)
        && stdout.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    pending().await
}

/// An event that is printed.
struct Change<'a> {
    key: &'a [u8],
    version: Option<Version>,
    is_deleted: bool,
    expires_ms: Option<u64>,
}

impl<'a> Change<'a> {
    fn of(event: &'a WatchEvent) -> Option<Self> {
        match *event {
            WatchEvent::Put { ref key, version, expires_ms, .. } => Some(Self {
                key: key.as_bytes(),
                version: Some(version),
                is_deleted: false,
                expires_ms,
            }),
            WatchEvent::Deleted { ref key, version, .. } => {
                Some(Self { key: key.as_bytes(), version, is_deleted: true, expires_ms: None })
            }
            _ => None,
        }
    }

    fn text(&self, args: &WatchArgs, is_terminal: bool) -> Vec<u8> {
        let mut line = Vec::from(if self.is_deleted { "delete\t" } else { "put\t" });
        if is_terminal {
            line.extend(escape::bytes(self.key).bytes())
        } else {
            line.extend(self.key)
        }
        if args.versions {
            line.push(b'\t');
            line.extend(self.version.map_or("-".to_owned(), |it| it.to_string()).bytes());
        }
        line.push(if args.null { 0 } else { b'\n' });
        line
    }

    fn json(&self, position: Option<&Position>) -> Vec<u8> {
        let (field, key) = escape::key_field(self.key);
        let fields = [
            Some(format!("\"{field}\":{}", Value::from(key))),
            self.version.map(|version| format!("\"version\":\"{version}\"")),
            Some(format!("\"deleted\":{}", self.is_deleted)),
            self.expires_ms.map(|ms| format!("\"expires_ms\":{ms}")),
            position.map(|position| format!("\"position\":\"{position}\"")),
        ];
        let fields: Vec<_> = fields.into_iter().flatten().collect();
        escape::json(&format!("{{{}}}\n", fields.join(","))).into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use quorate_record::Key;

    use super::*;
    use crate::args::{Cli, Command};

    const VERSION: &str = "0000000000000001-n1.1";

    fn args(options: &[&str]) -> WatchArgs {
        let cli = Cli::try_parse_from([&["quorate", "watch"], options].concat()).unwrap();
        let Command::Watch(args) = cli.command else { panic!("{cli:?}") };
        args
    }

    fn put(key: &Key) -> Change<'_> {
        Change {
            key: key.as_bytes(),
            version: VERSION.parse().ok(),
            is_deleted: false,
            expires_ms: Some(7),
        }
    }

    #[test]
    fn keys_are_escaped_only_on_a_terminal() {
        let key = Key::new(&b"\x1b\n\xff"[..]).unwrap();
        assert_eq!(put(&key).text(&args(&[]), true), b"put\t\\x1b\\n\\xff\n");
        assert_eq!(put(&key).text(&args(&["-0"]), false), b"put\t\x1b\n\xff\0");
    }

    #[test]
    fn a_vanished_key_has_no_version() {
        let key = Key::new("k").unwrap();
        let vanished =
            Change { key: key.as_bytes(), version: None, is_deleted: true, expires_ms: None };
        assert_eq!(vanished.text(&args(&["--versions"]), false), b"delete\tk\t-\n");
        assert_eq!(vanished.json(None), b"{\"key\":\"k\",\"deleted\":true}\n");
    }

    #[test]
    fn json_has_keys_of_any_bytes_and_a_position_that_after_accepts() {
        let key = Key::new(&b"\xff"[..]).unwrap();
        let position = args(&["--after", "-p"]).after;
        let expected = format!(
            r#"{{"key_base64":"/w==","version":"{VERSION}","deleted":false,"expires_ms":7,"position":"-p"}}"#
        );
        assert_eq!(put(&key).json(position.as_ref()), format!("{expected}\n").as_bytes());
        let key = Key::new("\"\u{9b}").unwrap();
        assert!(put(&key).json(None).starts_with(br#"{"key":"\"\u009b","#));
    }
}
