//! A TCP or TLS connection with its remote identity, limits and timeouts.

mod cork;
pub mod identity;
pub mod limits;
pub(crate) mod timeouts;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use self::cork::Cork;
use self::identity::ConnectionInfo;
use self::limits::ConnectionPermit;
use self::timeouts::{PREFACE_TIMEOUT, Timeouts, WRITE_TIMEOUT};

/// A TCP or TLS connection.
///
/// Reads fail once the remote certificate is revoked: requests already received may still get
/// responses, but no more are read. I/O also fails after a timeout or an eviction.
#[derive(Debug)]
pub struct Conn {
    io: Io,
    caller: ConnectionInfo,
    permit: Option<ConnectionPermit>,
    timeouts: Timeouts,
    cork: Option<Cork>,
}

#[derive(Debug)]
enum Io {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Conn {
    /// Wraps a plaintext stream.
    pub fn plain(
        stream: TcpStream,
        caller: ConnectionInfo,
        permit: Option<ConnectionPermit>,
    ) -> Conn {
        Conn::new(Io::Plain(stream), caller, permit)
    }

    /// Wraps a TLS stream.
    pub fn tls(
        stream: TlsStream<TcpStream>,
        caller: ConnectionInfo,
        permit: Option<ConnectionPermit>,
    ) -> Conn {
        Conn::new(Io::Tls(Box::new(stream)), caller, permit)
    }

    fn new(io: Io, caller: ConnectionInfo, permit: Option<ConnectionPermit>) -> Conn {
        let slot = permit.as_ref().map(|permit| permit.slot().clone());
        let timeouts = Timeouts::with(slot.clone());
        Conn { io, caller: caller.with_slot(slot), permit, timeouts, cork: None }
    }

    /// Starts the timeout within which the client must send the protocol's preface.
    #[must_use]
    pub fn with_preface_timeout(mut self, kind: ListenerKind) -> Conn {
        self.timeouts.expect_preface(kind, PREFACE_TIMEOUT);
        self
    }

    /// Enables write coalescing. This suits a protocol that multiplexes calls and adds frames to a
    /// pending write.
    #[must_use]
    pub fn corked(self) -> Conn {
        Conn { cork: Some(Cork::default()), ..self }
    }

    /// Registers a plaintext socket with the caller's runtime, so that input wakes no other.
    pub fn on_current_runtime(mut self) -> io::Result<Conn> {
        if let Io::Plain(stream) = self.io {
            self.io = Io::Plain(TcpStream::from_std(stream.into_std()?)?);
        }
        Ok(self)
    }

    /// Returns the remote end.
    pub fn caller(&self) -> &ConnectionInfo {
        &self.caller
    }

    /// Unwraps a plaintext connection so that it can be upgraded. Returns `None` for TLS.
    pub fn into_plain(self) -> Option<(TcpStream, ConnectionInfo, Option<ConnectionPermit>)> {
        let Conn { io, caller, permit, timeouts: _, cork: _ } = self;
        match io {
            Io::Plain(stream) => Some((stream, caller, permit)),
            Io::Tls(_) => None,
        }
    }

    /// Peeks at the first byte of a plaintext connection. Returns `None` for TLS or at the end of
    /// the stream.
    pub async fn first_byte(&self) -> io::Result<Option<u8>> {
        match &self.io {
            Io::Plain(stream) => {
                let mut first = [0];
                let count = stream.peek(&mut first).await?;
                Ok((0 < count).then_some(first[0]))
            }
            Io::Tls(_) => Ok(None),
        }
    }

    fn poll_cork(&mut self, cx: &mut Context<'_>, bytes: usize) -> Poll<()> {
        self.cork.as_mut().map_or(Poll::Ready(()), |cork| cork.poll_cork(cx, bytes))
    }

    /// Passes on the result of a write, or fails if writes have been blocked for too long.
    fn sent<T>(&mut self, cx: &mut Context<'_>, sent: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if sent.is_pending() {
            return self.timeouts.poll_write_timeout(cx, WRITE_TIMEOUT).map(Err);
        }
        self.timeouts.on_write();
        sent
    }

    fn check(&self) -> io::Result<()> {
        if self.caller.is_revoked() {
            let reason = "the remote certificate was revoked";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        Ok(())
    }
}

impl AsyncRead for Conn {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = match &mut self.io {
            Io::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Io::Tls(stream) => Pin::new(stream).poll_read(cx, buffer),
        };
        // Check after the read, so that no data that arrived after the revocation is passed on.
        if let Err(revoked) = self.check() {
            buffer.set_filled(before);
            return Poll::Ready(Err(revoked));
        }
        match read {
            Poll::Ready(read) => {
                let bytes = buffer.filled().len() - before;
                self.timeouts.on_read(bytes);
                if let Some(cork) = &mut self.cork {
                    cork.on_read(bytes);
                }
                Poll::Ready(read)
            }
            Poll::Pending => self.timeouts.poll_read_timeout(cx).map(Err),
        }
    }
}

impl AsyncWrite for Conn {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_cork(cx, bytes.len()));
        let sent = match &mut self.io {
            Io::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Io::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        };
        self.sent(cx, sent)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_cork(cx, slices.iter().map(|slice| slice.len()).sum()));
        let sent = match &mut self.io {
            Io::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Io::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
        };
        self.sent(cx, sent)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.io {
            Io::Plain(stream) => stream.is_write_vectored(),
            Io::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = match &mut self.io {
            // A TCP stream has no buffer to flush, so success is no sign that the client is
            // reading.
            Io::Plain(stream) => return Pin::new(stream).poll_flush(cx),
            Io::Tls(stream) => Pin::new(stream).poll_flush(cx),
        };
        self.sent(cx, sent)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = match &mut self.io {
            Io::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Io::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        };
        self.sent(cx, sent)
    }
}

/// One of the node's listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// gRPC for clients.
    Clients,
    /// gRPC for nodes.
    Peers,
    /// HTTP.
    Http,
    /// The PostgreSQL protocol.
    Postgres,
    /// Kafka's protocol.
    Kafka,
}

impl ListenerKind {
    /// All listeners, in the order of their discriminants.
    pub const ALL: [ListenerKind; 5] = [
        ListenerKind::Clients,
        ListenerKind::Peers,
        ListenerKind::Http,
        ListenerKind::Postgres,
        ListenerKind::Kafka,
    ];

    /// Returns the listener's name in metrics and in the ready file.
    pub fn as_str(self) -> &'static str {
        match self {
            ListenerKind::Clients => "client",
            ListenerKind::Peers => "peer",
            ListenerKind::Http => "http",
            ListenerKind::Postgres => "pg",
            ListenerKind::Kafka => "kafka",
        }
    }
}
