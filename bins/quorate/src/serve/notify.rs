//! Reports a completed start to systemd, as described in sd_notify(3).

use std::{env, ffi::OsStr, io, os::unix::net::UnixDatagram};

/// Tells the service manager, if there is one, that all nodes accept requests.
///
/// This does not wait for `/ready`, which may depend on nodes that are only started afterward.
pub(super) fn started() {
    let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|it| !it.is_empty()) else { return };
    if let Err(error) = send(&socket, b"READY=1\n") {
        tracing::warn!(%error, "cannot report the start to the service manager (NOTIFY_SOCKET)");
    }
}

fn send(address: &OsStr, message: &[u8]) -> io::Result<usize> {
    let socket = UnixDatagram::unbound()?;
    #[cfg(target_os = "linux")]
    if let Some(name) = address.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::{linux::net::SocketAddrExt, unix::net::SocketAddr};
        return socket.send_to_addr(message, &SocketAddr::from_abstract_name(name)?);
    }
    socket.send_to(message, address)
}
