//! The PostgreSQL wire protocol, version 3: simple and extended queries, portals with row limits,
//! cursors, `COPY` in both directions, and cancel requests.
//!
//! `message` encodes and decodes messages, `connection` buffers them, `session` holds a client's
//! state, `command` parses statements about the session itself, and `values` encodes rows.
//! All other statements go to the engine through [`alluvium_service::statement`].
//!
//! If authentication is required, `login` performs it. If the node has a certificate, unencrypted
//! connections are rejected.
//!
//! The protocol is implemented here because the available libraries enable otherwise unneeded
//! features in the engine's dependencies, and bring a catalog that allows writes and file access
//! and has no limits.

mod command;
mod connection;
#[cfg(test)]
mod fuzz;
mod login;
mod message;
mod session;

mod startup;
mod style;
mod values;

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_net::connection::limits::CloseReason;
use alluvium_net::connection::{Conn, ListenerKind};
use alluvium_net::listener::Acceptor;
use alluvium_service::auth::Origin;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use self::connection::Wire;
use self::message::Fault;
use self::session::Session;
use self::startup::Startup;
use crate::state::ServerState;

/// The maximum sessions per node. Each holds its prepared statements and a message of up to 16 MiB.
pub const SESSIONS_MAX: usize = 500;

/// The time limit for startup, and again for authentication.
const STARTUP_MAX: Duration = Duration::from_secs(10);

/// The cancellation channels of all sessions, by cancel key.
#[derive(Debug, Default)]
struct CancelKeys(Mutex<BTreeMap<(i32, i32), watch::Sender<()>>>);

impl CancelKeys {
    /// Registers a new session and returns its cancel key and channel.
    fn give(&self) -> ((i32, i32), watch::Receiver<()>) {
        let [a, b, c, d, e, f, g, h] = clock::random_id().to_be_bytes();
        let key = (i32::from_be_bytes([a, b, c, d]), i32::from_be_bytes([e, f, g, h]));
        let (cancel, cancelled) = watch::channel(());
        self.0.lock().insert(key, cancel);
        (key, cancelled)
    }

    /// Cancels a session's current statement, if any. The session is usually busy writing rows, so
    /// the request stays pending until it checks.
    fn cancel(&self, key: (i32, i32)) {
        if let Some(cancel) = self.0.lock().get(&key) {
            cancel.send_replace(());
        }
    }
}

/// Serves connections from `acceptor` until `stop` completes, then finishes the running statements.
pub async fn serve(
    state: Arc<ServerState>,
    mut acceptor: Acceptor,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let keys = Arc::new(CancelKeys::default());
    let sessions = Arc::new(Semaphore::new(SESSIONS_MAX));
    let (stopping, stopped) = watch::channel(false);
    tokio::pin!(stop);
    loop {
        tokio::select! {
            biased;
            () = &mut stop => break,
            accepted = acceptor.accept() => {
                // The runtime is shutting down.
                let Some(conn) = accepted else { return Ok(()) };
                let client = Client {
                    state: state.clone(),
                    keys: keys.clone(),
                    stopped: stopped.clone(),
                    sessions: sessions.clone(),
                };
                let served = client.serve(conn);
                match state.node() {
                    // Encode rows on the query runtime, away from the runtime that receives
                    // appends.
                    Some(node) => drop(node.query_runtime.spawn(served)),
                    None => drop(tokio::spawn(served)),
                }
            }
        }
    }
    // Each connection has a receiver, and the node stops its partitions once this returns.
    drop((acceptor, stopped));
    stopping.send_replace(true);
    stopping.closed().await;
    Ok(())
}

/// A connection that has not completed startup.
struct Client {
    state: Arc<ServerState>,
    keys: Arc<CancelKeys>,
    stopped: watch::Receiver<bool>,
    /// The permits that limit the number of sessions.
    sessions: Arc<Semaphore>,
}

impl Client {
    /// Serves one connection. I/O errors are dropped, since there is no client left to report to.
    async fn serve(self, conn: Conn) {
        let Ok(conn) = conn.on_current_runtime() else { return };
        let connection = conn.caller().clone();
        let begun = startup::begin(Wire::new(conn), self.state.tls());
        let mut stopped = self.stopped.clone();
        let begun = tokio::select! {
            begun = tokio::time::timeout(STARTUP_MAX, begun) => begun,
            // A silent connection must not delay the shutdown.
            _ = stopped.changed() => return,
        };
        match begun {
            Ok(Ok(Startup::Session(wire, hello))) => {
                let _ = self.session(*wire, hello).await;
            }
            // Clients send cancel requests unencrypted even if they use TLS. The secret key
            // authorizes the request.
            Ok(Ok(Startup::Cancel(key))) => self.keys.cancel(key),
            Ok(Ok(Startup::Invalid) | Err(_)) => {}
            Err(_) => connection.record_rejection(CloseReason::Slow),
        }
    }

    async fn session(self, mut wire: Wire, hello: startup::StartupMessage) -> io::Result<()> {
        let extensions = hello.extensions();
        if hello.is_newer || !extensions.is_empty() {
            wire.out.negotiate(&extensions);
        }
        let refused = match self.state.node() {
            _ if !wire.is_encrypted() && self.state.tls().encrypts(ListenerKind::Postgres) => {
                let reason = "this node accepts encrypted connections only: use sslmode=require, \
                              or verify-full with sslrootcert";
                Fault::fatal("28000", reason)
            }
            None => {
                let reason = self.state.readiness().err().unwrap_or_default();
                Fault::fatal("57P03", format!("the node is not ready: it {reason}"))
            }
            Some(node) => {
                let origin = Origin::of(wire.caller());
                let proved = login::login(&mut wire, &node.guard, &hello, &origin);
                let caller = match tokio::time::timeout(STARTUP_MAX, proved).await {
                    Ok(Ok(Ok(caller))) => caller,
                    Ok(Ok(Err(fault))) => {
                        wire.out.error(&fault);
                        return wire.flush().await;
                    }
                    Ok(Err(error)) => return Err(error),
                    Err(_) => {
                        wire.caller().record_rejection(CloseReason::Slow);
                        return Ok(());
                    }
                };
                wire.caller().mark_authenticated();
                if let Ok(_room) = self.sessions.try_acquire() {
                    let (key, cancelled) = self.keys.give();
                    let session =
                        Session::new(node.clone(), caller, wire, cancelled, self.stopped.clone());
                    let ended = session.serve(&hello, key).boxed().await;
                    self.keys.0.lock().remove(&key);
                    return ended;
                }
                let reason = format!("too many sessions; the limit is {SESSIONS_MAX}");
                Fault::fatal("53300", reason)
            }
        };
        wire.out.error(&refused);
        wire.flush().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cancel_request_waits_for_a_busy_session() {
        let keys = CancelKeys::default();
        let (key, mut cancelled) = keys.give();
        let (_, others) = keys.give();
        keys.cancel(key);
        cancelled.changed().await.unwrap();
        assert!(!cancelled.has_changed().unwrap(), "the signal is delivered once");
        assert!(!others.has_changed().unwrap(), "other sessions are unaffected");
    }
}
