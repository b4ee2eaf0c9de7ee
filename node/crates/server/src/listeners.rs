//! Binds a node's ports and starts its servers. Peers and health checks are served immediately,
//! clients once the node is ready.

use std::future::Future;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use alluvium_base::config::Config;
use alluvium_net::connection::ListenerKind;
use alluvium_net::connection::limits::ConnectionLimits;
use alluvium_net::listener::Acceptor;
use alluvium_service::node::Addresses;
use anyhow::Context;
use futures::FutureExt;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::http;
use crate::state::ServerState;

/// A set of running server tasks.
pub type Servers = JoinSet<anyhow::Result<()>>;

/// The listening sockets of a node.
pub struct Listeners {
    client: TcpListener,
    peer: TcpListener,
    http: TcpListener,
    pg: TcpListener,
    kafka: Option<TcpListener>,
    kafka_limits: ConnectionLimits,
    metrics: Option<TcpListener>,
}

impl Listeners {
    async fn bind(config: Config) -> anyhow::Result<Listeners> {
        Ok(Listeners {
            client: bind("listen", config.listen).await?,
            peer: bind("peer_listen", config.peer_listen).await?,
            http: bind("http_listen", config.http_listen).await?,
            pg: bind("pg_listen", config.pg_listen).await?,
            kafka: bind_if_set("kafka_listen", config.kafka_listen).await?,
            kafka_limits: ConnectionLimits {
                total: config.kafka_connections.unwrap_or(ConnectionLimits::DEFAULT.total),
                per_host: config
                    .kafka_host_connections
                    .unwrap_or(ConnectionLimits::DEFAULT.per_host),
            },
            metrics: bind_if_set("metrics_listen", config.metrics_listen).await?,
        })
    }

    /// Returns the addresses that the sockets are bound to.
    pub fn addresses(&self) -> anyhow::Result<Addresses> {
        Ok(Addresses {
            client: self.client.local_addr()?,
            peer: self.peer.local_addr()?,
            http: self.http.local_addr()?,
            pg: self.pg.local_addr()?,
            kafka: self.kafka.as_ref().map(TcpListener::local_addr).transpose()?,
            metrics: self.metrics.as_ref().map(TcpListener::local_addr).transpose()?,
        })
    }
}

/// Binds all ports on the `io` runtime. A socket belongs to the runtime that bound it.
pub async fn bind_on(io: &Runtime, config: &Config) -> anyhow::Result<Listeners> {
    io.spawn(Listeners::bind(config.clone())).await.context("bind the addresses")?
}

async fn bind_if_set(
    key: &str,
    address: Option<SocketAddr>,
) -> anyhow::Result<Option<TcpListener>> {
    match address {
        Some(address) => bind(key, address).await.map(Some),
        None => Ok(None),
    }
}

/// Binds a port. `[::]` stands for all addresses, so it also works on a kernel without IPv6.
async fn bind(key: &str, address: SocketAddr) -> anyhow::Result<TcpListener> {
    /// Linux's error for an address family that the kernel lacks.
    const EAFNOSUPPORT: i32 = 97;
    let mut bound = TcpListener::bind(address).await;
    let lacks_family = bound.as_ref().is_err_and(|it| it.raw_os_error() == Some(EAFNOSUPPORT));
    if lacks_family && address.ip() == Ipv6Addr::UNSPECIFIED {
        bound = TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await;
    }
    bound.with_context(|| format!("listen on {address}; choose another address with the key {key}"))
}

/// Starts all servers. Returns the client-facing servers, which end when `stopped` is set, and the
/// peer server, which runs until the process exits because other nodes may need it until then.
pub fn start(
    state: &Arc<ServerState>,
    listeners: Listeners,
    io: &Runtime,
    stopped: &watch::Receiver<bool>,
) -> (Servers, Servers) {
    let Listeners { client, peer, http, pg, kafka, kafka_limits, metrics } = listeners;
    let (mut servers, mut peer_servers) = (JoinSet::new(), JoinSet::new());
    let io = io.handle();
    // An acceptor runs on the runtime in which it is opened.
    let _on_io = io.enter();
    let open = |listener, kind| Acceptor::open(listener, kind, state.tls.clone());
    let (client, peer) = (open(client, ListenerKind::Clients), open(peer, ListenerKind::Peers));
    let (http, pg) = (open(http, ListenerKind::Http), open(pg, ListenerKind::Postgres));
    servers.spawn_on(serve_clients(state.clone(), client, stopped.clone()), io);
    let peers = crate::peer::serve_peers(state.membership.clone(), peer, std::future::pending());
    peer_servers.spawn_on(async move { Ok(peers.await?) }, io);
    // Both HTTP listeners have the same certificate, and share one limit of connections.
    let metrics =
        metrics.map(|it| (http::metrics_router(state.clone()), open(it, ListenerKind::Http)));
    for (routes, acceptor) in [(http::router(state.clone()), http)].into_iter().chain(metrics) {
        let served = alluvium_net::http_server::serve(routes, acceptor, until(stopped));
        let served = async move {
            served.await;
            Ok(())
        };
        servers.spawn_on(served, io);
    }
    let pg = crate::pgwire::serve(state.clone(), pg, until(stopped));
    servers.spawn_on(async move { pg.await.context("serve the PostgreSQL protocol") }, io);
    if let Some(kafka) = kafka {
        let kafka =
            Acceptor::with_limits(kafka, ListenerKind::Kafka, state.tls.clone(), kafka_limits);
        servers.spawn_on(crate::kafka::serve(state.clone(), kafka, until(stopped)).map(Ok), io);
    }
    (servers, peer_servers)
}

/// Serves the client gRPC port. Until the node is ready, connections are closed immediately instead
/// of being left to wait.
async fn serve_clients(
    state: Arc<ServerState>,
    mut acceptor: Acceptor,
    stopped: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let mut is_open = state.is_open.subscribe();
    let shutdown = until(&stopped);
    tokio::pin!(shutdown);
    while state.node().is_none() {
        tokio::select! {
            biased;
            () = &mut shutdown => return Ok(()),
            _ = is_open.wait_for(|open| *open) => {}
            accepted = acceptor.accept() => drop(accepted),
        }
    }
    let node = state.node().expect("the loop ends only when the node is set").clone();
    Ok(crate::grpc_router::serve_clients(node, acceptor, until(&stopped)).await?)
}

fn until(stopped: &watch::Receiver<bool>) -> impl Future<Output = ()> + Send + use<> {
    let mut stopped = stopped.clone();
    async move {
        // A dropped sender also means stop.
        let _ = stopped.wait_for(|stopped| *stopped).await;
    }
}
