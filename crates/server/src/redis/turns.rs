//! Lets connections plan one command with many arguments per pass of the event loop.
//!
//! Each takes milliseconds. If a hundred arrive together, small requests would otherwise wait for all of them.

use quorate_redis::Command;
use tokio::{sync::Mutex, task::yield_now};

/// A command with at most this many arguments needs no turn.
const MAX_QUICK_ARGS: usize = 2_048;

/// The queue of the connections that wait for a turn.
#[derive(Default)]
pub(super) struct Turns(Mutex<()>);

/// The place of one connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Unneeded,
    Needed,
    Granted,
}

impl Turns {
    /// Waits until the sockets have been polled since the previous turn.
    pub(super) async fn wait(&self) -> Turn {
        let _first = self.0.lock().await;
        yield_now().await;
        Turn::Granted
    }
}

impl Turn {
    /// Whether a command may be planned now. Otherwise the connection must [wait](Turns::wait).
    pub(super) fn allows(&mut self, command: &Command) -> bool {
        let is_allowed = command.args().len() <= MAX_QUICK_ARGS || *self == Self::Granted;
        *self = if is_allowed { Self::Unneeded } else { Self::Needed };
        is_allowed
    }
}
