//! The accept loop, which applies the connection limits and performs TLS handshakes.
//!
//! Each handshake runs in its own task, so a slow or hostile client delays no other. A connection
//! beyond the [limits](crate::connection::limits) is closed at once without a response, because
//! responding would give an attacker more work to cause. Accepted connections are subject to the
//! timeouts of [`Conn`].

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::process::open_file_limit;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::connection::identity::ConnectionInfo;
use crate::connection::limits::{ConnectionLimits, ConnectionPermit};
use crate::connection::{Conn, ListenerKind};
use crate::tls::Tls;

/// The number of ready connections that may wait for the server.
const WAITING_MAX: usize = 64;

/// The pause after a local accept error, such as running out of file descriptors.
const PAUSE: Duration = Duration::from_millis(100);

/// A listener that yields connections that are ready to be served. It listens until dropped.
#[derive(Debug)]
pub struct Acceptor {
    ready: mpsc::Receiver<Conn>,
}

impl Acceptor {
    /// Starts accepting. Must be called on the runtime that will serve the connections.
    pub fn open(listener: TcpListener, kind: ListenerKind, tls: Arc<Tls>) -> Acceptor {
        Acceptor::with_limits(listener, kind, tls, ConnectionLimits::DEFAULT)
    }

    /// Like [`Acceptor::open`], with other limits than the default ones.
    pub fn with_limits(
        listener: TcpListener,
        kind: ListenerKind,
        tls: Arc<Tls>,
        limits: ConnectionLimits,
    ) -> Acceptor {
        let count_max = limits.within(open_file_limit()).total;
        if count_max < limits.total {
            tracing::warn!(
                listener = kind.as_str(),
                connections_max = count_max,
                "the limit of open files restricts connections; raise it with ulimit -Hn"
            );
        }
        let (out, ready) = mpsc::channel(WAITING_MAX);
        tokio::spawn(accept(listener, kind, tls, limits, out));
        Acceptor { ready }
    }

    /// Returns the next connection, or `None` if the runtime is shutting down.
    pub async fn accept(&mut self) -> Option<Conn> {
        self.ready.recv().await
    }
}

async fn accept(
    listener: TcpListener,
    kind: ListenerKind,
    tls: Arc<Tls>,
    limits: ConnectionLimits,
    out: mpsc::Sender<Conn>,
) {
    let limiter = tls.limiter(kind).clone();
    let mut is_failing = false;
    loop {
        let accepted = tokio::select! {
            () = out.closed() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, remote) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if is_connection_error(&error) => continue,
            Err(error) => {
                // Logged once, because the error repeats until a file is closed.
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(%error, "failed to accept a connection; trying again");
                }
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        is_failing = false;
        // A socket that is bound to `[::]` reports an IPv4 client as `::ffff:a.b.c.d`.
        let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
        // The limit is read each time, because an operator can change it while the node runs.
        let Some(permit) = limiter.take(remote.ip(), limits.within(open_file_limit())) else {
            tracing::debug!(%remote, door = ?kind, "too many connections");
            continue;
        };
        let (tls, out) = (tls.clone(), out.clone());
        tokio::spawn(async move {
            match receive(stream, remote, permit, kind, &tls).await {
                // Sending fails only if the server has stopped.
                Ok(conn) => drop(out.send(conn).await),
                Err(error) => tracing::debug!(%remote, door = ?kind, %error, "connection rejected"),
            }
        });
        // Let an evicted connection close its file before the next one is opened.
        tokio::task::yield_now().await;
    }
}

/// Returns true if the error concerns only a connection that failed before it was accepted.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
    )
}

/// Makes the kernel probe an idle connection, so that load balancers keep it and so that it ends
/// within two minutes if the client's host is gone. The PostgreSQL protocol has no pings.
fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    let probes = TcpKeepalive::new()
        .with_time(Duration::from_secs(60))
        .with_interval(Duration::from_secs(10))
        .with_retries(6);
    SockRef::from(stream).set_tcp_keepalive(&probes)
}

async fn receive(
    stream: TcpStream,
    remote: SocketAddr,
    permit: ConnectionPermit,
    kind: ListenerKind,
    tls: &Tls,
) -> io::Result<Conn> {
    // Disable Nagle's algorithm, which would hold a short response until the client's delayed ACK.
    stream.set_nodelay(true)?;
    keep_alive(&stream)?;
    // The PostgreSQL protocol negotiates TLS later, at the client's request.
    if kind != ListenerKind::Postgres && tls.encrypts(kind) {
        return tls.encrypt(stream, remote, Some(permit), kind).await;
    }
    let caller = ConnectionInfo::new(remote, false, None);
    Ok(Conn::plain(stream, caller, Some(permit)).with_preface_timeout(kind))
}
