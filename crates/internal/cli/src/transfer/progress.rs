use std::{
    io,
    time::{Duration, Instant},
};

use crate::terminal::{can_rewrite_lines, clear_progress, note};

/// A progress line that is updated in place on the terminal.
pub(crate) struct Progress {
    is_shown: bool,
    next: Instant,
}

impl Progress {
    const EVERY: Duration = Duration::from_millis(500);

    #[expect(clippy::disallowed_methods, reason = "the progress display uses real time")]
    pub(crate) fn new() -> Self {
        Self { is_shown: can_rewrite_lines(&io::stderr()), next: Instant::now() + Self::EVERY }
    }

    #[expect(clippy::disallowed_methods, reason = "the progress display uses real time")]
    pub(crate) fn show(&mut self, text: impl FnOnce() -> String) {
        if self.is_shown && Instant::now() >= self.next {
            note(&format!("\r{}\x1b[K", text()));
            self.next = Instant::now() + Self::EVERY;
        }
    }

    /// Like [`show`](Self::show), but without a terminal it writes a line every few seconds.
    #[expect(clippy::disallowed_methods, reason = "the progress display uses real time")]
    pub(crate) fn show_or_log(&mut self, text: impl FnOnce() -> String) {
        if self.is_shown {
            self.show(text);
        } else if Instant::now() >= self.next {
            note(&(text() + "\n"));
            self.next = Instant::now() + 4 * Self::EVERY;
        }
    }

    /// Removes the line, to make room for a message.
    pub(crate) fn clear(&self) {
        if self.is_shown {
            clear_progress();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
