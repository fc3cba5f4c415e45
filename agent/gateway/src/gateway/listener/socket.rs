//! A TCP connection that fails if its peer accepts no bytes, and that closes without losing the last response.

use super::activity::Activity;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Sleep, sleep, timeout};

/// How long a peer may accept no bytes of a response.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit on unsent bytes in the kernel. Without it, a stalled peer costs megabytes, and a slow one seems stalled
/// until it has read a third of them.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 64 << 10;
/// How long a closing connection discards what its peer sends, and how long it waits for more.
const LINGER_TIME_MAX: Duration = Duration::from_secs(30);
const LINGER_SILENCE_MAX: Duration = Duration::from_secs(2);
/// The wait for more while the listener stops. A client that pools its connections does not notice the close.
const LINGER_SILENCE_AT_STOP: Duration = Duration::from_millis(50);

/// An accepted connection.
pub(in crate::gateway) struct Socket {
    stream: TcpStream,
    /// Runs while a write is blocked.
    stall: Option<Pin<Box<Sleep>>>,
}

impl Socket {
    pub(super) fn new(stream: TcpStream) -> Self {
        // The connection works without these options, so errors are ignored.
        let _ = stream.set_nodelay(true);
        #[cfg(target_os = "linux")]
        {
            let socket = socket2::SockRef::from(&stream);
            let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
            // Detects a peer that has vanished, even if the responses are too small to block a write.
            let _ = socket.set_tcp_user_timeout(Some(STALL_TIMEOUT));
        }
        Self { stream, stall: None }
    }

    #[cfg(feature = "kafka")]
    pub(in crate::gateway) fn peer_addr(&self) -> io::Result<std::net::SocketAddr> {
        self.stream.peer_addr()
    }

    /// Waits for the first byte, and returns it without consuming it.
    pub(super) async fn peek(&self) -> Option<u8> {
        let mut first = [0];
        self.stream.peek(&mut first).await.ok().filter(|count| *count > 0).map(|_| first[0])
    }

    /// Closes the connection once the peer has stopped sending (RFC 9112, section 9.6).
    ///
    /// Closing it with unread bytes would send a reset. A client that is still sending a refused request would then
    /// report that instead of the response.
    pub(super) async fn close(mut self, mut stop: watch::Receiver<bool>) {
        if self.stall.is_some() {
            // Reset the connection, so that the kernel discards the unsent bytes.
            let _ = socket2::SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
            return;
        }
        let _ = self.stream.shutdown().await;
        let mut discarded = vec![0; 16 << 10];
        let discard = async {
            loop {
                let silent_at_stop = async {
                    let _ = stop.wait_for(|stop| *stop).await;
                    sleep(LINGER_SILENCE_AT_STOP).await;
                };
                tokio::select! {
                    read = timeout(LINGER_SILENCE_MAX, self.stream.read(&mut discarded)) => {
                        if !matches!(read, Ok(Ok(1..))) {
                            return;
                        }
                    }
                    () = silent_at_stop => return,
                }
            }
        };
        let _ = timeout(LINGER_TIME_MAX, discard).await;
    }

    fn check_stall(&mut self, context: &mut Context<'_>, write: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if write.is_ready() {
            self.stall = None;
            return write;
        }
        ready!(self.stall.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT))).as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, to)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check_stall(context, write)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.check_stall(context, write)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// A reader that reports to an [`Activity`] when bytes arrive.
pub(super) struct ReportedReads<R>(pub(super) R, pub(super) Activity);

impl<R: AsyncRead + Unpin> AsyncRead for ReportedReads<R> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.0).poll_read(context, to))?;
        self.1.on_read();
        Poll::Ready(Ok(()))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for ReportedReads<W> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
