//! A socket that follows its connection to another thread.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

use super::{Placement, task::MovableTask};
use crate::{protocol::Stream, stall::limit_received};

/// Registers the socket of the stream `T` with the runtime that its connection has moved to. Otherwise the first thread would
/// still poll it, and wake the other for each request.
#[doc(hidden)] // its page would copy the docs of `AsyncWrite`, whose links do not work there
pub struct MovableSocket<T> {
    stream: T,
    socket_of: fn(&mut T) -> &mut TcpStream,
    task: Option<Arc<MovableTask>>,
    registered_on: usize,
}

impl MovableSocket<TcpStream> {
    pub(crate) fn plain(socket: TcpStream, placement: &Placement) -> Self {
        Self::new(socket, |it| it, placement)
    }
}

impl<T: Unpin> MovableSocket<T> {
    pub(crate) fn new(
        stream: T,
        socket_of: fn(&mut T) -> &mut TcpStream,
        placement: &Placement,
    ) -> Self {
        let task = placement.task();
        Self {
            stream,
            socket_of,
            registered_on: task.as_ref().map_or(0, |it| it.polled_on()),
            task,
        }
    }

    pub fn into_inner(self) -> T {
        self.stream
    }

    #[inline]
    fn stream(&mut self, cx: &Context<'_>) -> Pin<&mut T> {
        if let Some(task) = self.task.as_ref().filter(|it| it.polled_on() != self.registered_on) {
            self.registered_on = task.polled_on();
            self.register_here(cx);
        }
        Pin::new(&mut self.stream)
    }

    #[cold]
    fn register_here(&mut self, cx: &Context<'_>) {
        // A TLS stream only lends its socket, so that is replaced with a duplicate.
        let socket = (self.socket_of)(&mut self.stream);
        let duplicate = SockRef::from(&*socket).try_clone();
        match duplicate.and_then(|it| TcpStream::from_std(it.into())) {
            Ok(registered) => *socket = registered,
            Err(error) => tracing::debug!(%error, "a socket stays with its previous thread"),
        }
        // The waker of the other direction is gone with the old registration.
        cx.waker().wake_by_ref();
    }
}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for MovableSocket<T> {
    fn limit_received(&mut self, bytes: usize) {
        if let Err(error) = limit_received((self.socket_of)(&mut self.stream), bytes) {
            tracing::debug!(%error, "cannot set socket options");
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for MovableSocket<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream(cx).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for MovableSocket<T> {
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
