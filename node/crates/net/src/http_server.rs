//! An HTTP/1 server with header timeouts, which passes each connection's identity to the handlers.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Bytes, HttpBody};
use axum::extract::Request;
use axum::response::Response;
use axum::routing::future::RouteFuture;
use axum::{BoxError, Router};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use tokio::sync::watch;
use tower_service::Service;

use crate::connection::Conn;
use crate::connection::identity::ConnectionInfo;
use crate::connection::limits::CloseReason;
use crate::listener::Acceptor;

/// The time from accepting a connection until the headers of its first request are complete.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The time from a response until the headers of the next request are complete. It is also the idle
/// timeout, and is a little longer than that of common proxies so that they close first.
const NEXT_REQUEST_TIMEOUT: Duration = Duration::from_secs(75);

/// The maximum size of a request's headers. Tokens and cookies take a few kilobytes.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// Serves connections until `stop` completes, then finishes the requests in progress.
pub async fn serve(routes: Router, mut acceptor: Acceptor, stop: impl Future<Output = ()>) {
    let mut http = Builder::new(TokioExecutor::new()).http1_only();
    http.http1()
        .timer(TokioTimer::new())
        .header_read_timeout(NEXT_REQUEST_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX);
    let (stopping, stopped) = watch::channel(false);
    let mut stop = pin!(stop);
    loop {
        tokio::select! {
            biased;
            () = &mut stop => break,
            accepted = acceptor.accept() => {
                // The runtime is shutting down.
                let Some(conn) = accepted else { return };
                tokio::spawn(serve_connection(http.clone(), routes.clone(), conn, stopped.clone()));
            }
        }
    }
    drop((acceptor, stopped));
    stopping.send_replace(true);
    stopping.closed().await;
}

/// Serves one connection until it closes.
async fn serve_connection(
    http: Builder<TokioExecutor>,
    routes: Router,
    conn: Conn,
    mut stopped: watch::Receiver<bool>,
) {
    let (caller, has_request) = (conn.caller().clone(), Arc::new(AtomicBool::new(false)));
    let service =
        ConnectionService { routes, caller: caller.clone(), has_request: has_request.clone() };
    let served = http.serve_connection(TokioIo::new(conn), TowerToHyperService::new(service));
    let (mut served, mut late) = (pin!(served), pin!(tokio::time::sleep(FIRST_REQUEST_TIMEOUT)));
    let (mut is_stopping, mut is_late) = (false, false);
    loop {
        tokio::select! {
            // A connection error cannot be reported to the client.
            _ = served.as_mut() => return,
            _ = stopped.changed(), if !is_stopping => {
                is_stopping = true;
                served.as_mut().graceful_shutdown();
            }
            () = late.as_mut(), if !is_late => {
                is_late = true;
                if !has_request.load(Ordering::Relaxed) {
                    return caller.record_rejection(CloseReason::Slow);
                }
            }
        }
    }
}

/// The service of one connection. It adds the [`ConnectionInfo`] to each request's extensions, as
/// the gRPC server does.
#[derive(Clone)]
struct ConnectionService {
    routes: Router,
    caller: ConnectionInfo,
    has_request: Arc<AtomicBool>,
}

impl<B> Service<Request<B>> for ConnectionService
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response;
    type Error = !;
    type Future = RouteFuture<!>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        // A router is always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        self.has_request.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(self.caller.clone());
        self.routes.call(request)
    }
}
