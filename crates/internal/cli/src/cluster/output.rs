use std::{
    collections::VecDeque,
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use quorate_record::NodeId;
use quorate_server::log::{LogQueue, MAX_QUEUED_BYTES};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};

use crate::{log, terminal::has_colours};

/// An unfinished line is split once it exceeds this length.
const MAX_LINE_BYTES: usize = 16 * 1024;
/// The size at which a log file is rotated.
const MAX_FILE_BYTES: u64 = 8 << 20;
/// How many of a node's last log lines are printed if it fails to start.
const MAX_LAST_LINES: usize = 10;
/// How long to wait at exit for a blocked stdout.
const PATIENCE: Duration = Duration::from_secs(1);

const COLOURS: [u8; 6] = [36, 33, 32, 35, 34, 31];

/// The stdout of `quorate cluster`. Writes are queued, so a slow reader never blocks the supervisor.
#[derive(Clone)]
pub(super) struct Screen(LogQueue);

impl Screen {
    pub(super) fn new() -> io::Result<Self> {
        LogQueue::start(io::stdout(), MAX_QUEUED_BYTES).map(Self)
    }

    /// Prints a line from the supervisor itself, without a node prefix.
    pub(super) fn say(&self, line: &str) {
        self.print(format!("{line}\n").as_bytes());
    }

    pub(super) fn flush(&self) {
        self.0.flush(PATIENCE);
    }

    fn print(&self, line: &[u8]) {
        // Writing to the queue never fails.
        let _ = self.0.clone().write(line);
    }
}

/// The stream of a child process that a line was read from.
#[derive(Clone, Copy)]
pub(super) enum Stream {
    Stdout,
    Stderr,
}

/// The destination of a node's output: a log file in its data directory, or the terminal, with the node's id before
/// each line.
#[derive(Clone)]
pub(super) struct Output {
    prefix: String,
    screen: Screen,
    shared: Arc<Mutex<Shared>>,
}

struct Shared {
    file: Option<LogFile>,
    last_lines: VecDeque<Vec<u8>>,
}

impl Output {
    /// Creates one output per node. If a log file cannot be opened, that node's output goes to the terminal.
    pub(super) fn of_nodes(
        nodes: &[NodeId],
        data_dir: &Path,
        are_shown: bool,
        screen: &Screen,
    ) -> Vec<Self> {
        let ids = nodes.iter().map(NodeId::as_str);
        let prefixes = prefixes(ids.clone(), has_colours(&io::stdout()));
        let output = |(id, prefix)| {
            let path = log_path(data_dir, id);
            let file = if are_shown { None } else { LogFile::open(path).ok() };
            let shared = Arc::new(Mutex::new(Shared { file, last_lines: VecDeque::new() }));
            Self { prefix, screen: screen.clone(), shared }
        };
        ids.zip(prefixes).map(output).collect()
    }

    /// Returns the output for the node's next process. The log file is opened again, in case it has been deleted.
    pub(super) fn reopened(&self) -> Self {
        let shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        let file = shared.file.as_ref().and_then(|file| LogFile::open(file.path.clone()).ok());
        let shared = Arc::new(Mutex::new(Shared { file, last_lines: VecDeque::new() }));
        Self { shared, ..self.clone() }
    }

    /// Forwards a node's stream line by line until it is closed.
    pub(super) async fn forward(self, from: impl AsyncRead + Unpin, stream: Stream) {
        let mut lines = BufReader::with_capacity(MAX_LINE_BYTES, from);
        let mut line = Vec::new();
        loop {
            let Ok(available) = lines.fill_buf().await else { return };
            if available.is_empty() {
                if !line.is_empty() {
                    line.push(b'\n');
                    self.take(&line, stream);
                }
                return;
            }
            let end = available.iter().position(|&byte| byte == b'\n').map(|at| at + 1);
            let taken = end.unwrap_or(available.len());
            line.extend_from_slice(&available[..taken]);
            lines.consume(taken);
            if end.is_none() && line.len() > MAX_LINE_BYTES {
                line.push(b'\n');
            }
            if line.ends_with(b"\n") {
                self.take(&line, stream);
                line.clear();
            }
        }
    }

    /// Prints the last lines of a node that failed to start, unless its output already goes to the terminal.
    pub(super) fn show_last_lines(&self) {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        if shared.file.is_some() {
            shared.last_lines.drain(..).for_each(|line| self.show(&line, Stream::Stderr));
        }
    }

    /// Returns the node's last lines.
    pub(super) fn last_lines(&self) -> String {
        let shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        let lines = shared.last_lines.iter().map(|line| String::from_utf8_lossy(line));
        lines.collect()
    }

    fn take(&self, line: &[u8], stream: Stream) {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut shared.file {
            // On a full disk, drop the line rather than stop the cluster.
            Some(file) => drop(file.write(line)),
            None => self.show(line, stream),
        }
        if shared.last_lines.len() == MAX_LAST_LINES {
            shared.last_lines.pop_front();
        }
        shared.last_lines.push_back(line.to_vec());
    }

    fn show(&self, line: &[u8], stream: Stream) {
        let line = [self.prefix.as_bytes(), line].concat();
        match stream {
            Stream::Stdout => self.screen.print(&line),
            Stream::Stderr => log::say(String::from_utf8_lossy(&line).trim_end_matches('\n')),
        }
    }
}

/// Returns the path of a node's log file.
pub(super) fn log_path(data_dir: &Path, id: &str) -> PathBuf {
    data_dir.join(id).join("quorate.log")
}

/// A log file that is rotated at [`MAX_FILE_BYTES`]. One previous file is kept, as `quorate.log.old`.
struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl LogFile {
    fn open(path: PathBuf) -> io::Result<Self> {
        if let Some(dir) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        let file = File::options().create(true).append(true).open(&path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path, file, bytes })
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.bytes > 0 && self.bytes + line.len() as u64 > MAX_FILE_BYTES {
            fs::rename(&self.path, self.path.with_extension("log.old"))?;
            *self = Self::open(self.path.clone())?;
        }
        self.bytes += line.len() as u64;
        self.file.write_all(line)
    }
}

fn prefixes<'a>(ids: impl Iterator<Item = &'a str> + Clone, coloured: bool) -> Vec<String> {
    let width = ids.clone().map(str::len).max().unwrap_or(0);
    let colours = COLOURS.iter().cycle();
    ids.zip(colours)
        .map(|(id, colour)| {
            if coloured {
                format!("\x1b[{colour}m{id:width$} |\x1b[0m ")
            } else {
                format!("{id:width$} | ")
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_are_equally_wide() {
        assert_eq!(prefixes(["n1", "n10"].into_iter(), false), ["n1  | ", "n10 | "]);
        assert_eq!(prefixes(["n1"].into_iter(), true), ["\x1b[36mn1 |\x1b[0m "]);
    }

    #[test]
    fn a_log_file_does_not_grow_for_ever() {
        let folder = tempfile::tempdir().unwrap();
        let path = log_path(folder.path(), "n1");
        let mut file = LogFile::open(path.clone()).unwrap();
        let line = vec![b'x'; 1 << 20];
        (0..20).for_each(|_| file.write(&line).unwrap());
        drop(file);
        let len = |path: &Path| fs::metadata(path).unwrap().len();
        assert_eq!((len(&path), len(&path.with_extension("log.old"))), (4 << 20, 8 << 20));
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 2);
        assert_eq!(LogFile::open(path).unwrap().bytes, 4 << 20, "a restart goes on with it");
    }
}
