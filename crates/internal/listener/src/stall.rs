//! Detects a stalled upload or response, and limits the socket buffers that it fills.

use std::{io, time::Duration};

use tokio::{net::TcpStream, time::Instant};

/// A transfer is stalled if it moves fewer than [`MIN_PROGRESS_BYTES`] in this time.
pub const MAX_STALL: Duration = Duration::from_secs(1);
pub const MIN_PROGRESS_BYTES: usize = 64 << 10;
/// What a connection counts in the ledger while its client does not read: its unsent data, and the default receive buffer.
pub const FULL_SOCKET_BYTES: usize = 4 * MIN_PROGRESS_BYTES;

/// The progress of a transfer in the current period.
pub struct Progress {
    pub period_end: Instant,
    pub bytes: usize,
}

impl Progress {
    pub fn start() -> Self {
        Self { period_end: Instant::now() + MAX_STALL, bytes: 0 }
    }

    /// Starts the next period, and returns whether the transfer was stalled in the last one.
    pub fn end_period(&mut self) -> bool {
        std::mem::replace(self, Self::start()).bytes < MIN_PROGRESS_BYTES
    }
}

/// Makes the socket writable whenever its client has taken [`MIN_PROGRESS_BYTES`], which is at half of `TCP_NOTSENT_LOWAT`.
///
/// By default, Linux waits until a third of a buffer of up to 4 MiB is free, so a steady reader would look stalled. Those buffers
/// would also count against the node's cgroup. Data in transit is not limited.
pub(crate) fn limit_unsent(socket: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(socket)
        .set_tcp_notsent_lowat(u32::try_from(2 * MIN_PROGRESS_BYTES).unwrap_or(u32::MAX))?;
    #[cfg(not(target_os = "linux"))]
    let _ = socket;
    Ok(())
}

/// Fixes the size of the receive buffer, which Linux would otherwise grow to many MiB. Call it before much data has arrived.
pub(crate) fn limit_received(socket: &TcpStream, bytes: usize) -> io::Result<()> {
    // Linux doubles the size for its bookkeeping.
    socket2::SockRef::from(socket).set_recv_buffer_size(bytes / 2)
}
