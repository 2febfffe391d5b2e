//! A socket that follows its connection to another thread.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

use super::Placement;

/// Registers the socket of the stream `T` with the runtime that its connection has moved to. Otherwise the first thread would
/// still poll it, and wake the other for each request.
pub struct MovableSocket<T, S> {
    stream: T,
    socket_of: fn(&mut T) -> &mut TcpStream,
    /// Empty once the socket has moved.
    placement: Placement<S>,
}

impl<S> MovableSocket<TcpStream, S> {
    pub fn plain(socket: TcpStream, placement: &Placement<S>) -> Self {
        Self::new(socket, |it| it, placement)
    }
}

impl<T: Unpin, S> MovableSocket<T, S> {
    pub fn new(
        stream: T,
        socket_of: fn(&mut T) -> &mut TcpStream,
        placement: &Placement<S>,
    ) -> Self {
        Self { stream, socket_of, placement: placement.clone() }
    }

    pub fn into_inner(self) -> T {
        self.stream
    }

    #[inline]
    fn stream(&mut self, cx: &Context<'_>) -> Pin<&mut T> {
        if self.placement.moved_to().is_some() {
            self.register_here(cx);
        }
        Pin::new(&mut self.stream)
    }

    #[cold]
    fn register_here(&mut self, cx: &Context<'_>) {
        self.placement = Placement::new(None);
        // A TLS stream only lends its socket, so that is replaced with a duplicate.
        let socket = (self.socket_of)(&mut self.stream);
        let duplicate = SockRef::from(&*socket).try_clone();
        match duplicate.and_then(|it| TcpStream::from_std(it.into())) {
            Ok(registered) => *socket = registered,
            Err(error) => tracing::debug!(%error, "a socket stays with its first thread"),
        }
        // The waker of the other direction is gone with the old registration.
        cx.waker().wake_by_ref();
    }
}

impl<T: AsyncRead + Unpin, S> AsyncRead for MovableSocket<T, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream(cx).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin, S> AsyncWrite for MovableSocket<T, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream(cx).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream(cx).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx).poll_shutdown(cx)
    }
}
