//! Connecting to a node.

use std::net::IpAddr;
use std::time::Duration;

use alluvium_proto::v1::admin_client::AdminClient;
use alluvium_proto::v1::ingest_client::IngestClient;
use alluvium_proto::v1::query_client::QueryClient;
use alluvium_proto::v1::transactions_client::TransactionsClient;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

use crate::error::{Node, root};
use crate::{Authorization, ClientError, Tls};

/// The timeout for connecting, and separately for the TLS handshake. A nearby node responds within
/// milliseconds, and a distant one within a second or two.
const CONNECT_MAX: Duration = Duration::from_secs(5);

/// Maximum size of a response message, which allows a record batch of a few thousand wide rows.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// The HTTP/2 flow-control window. The default of 64 KiB stalls large results.
const WINDOW_BYTES: u32 = 4 << 20;

/// A channel that adds credentials to each call.
pub(crate) type Calls = InterceptedService<Channel, Authorization>;

/// A connection to one node. It is cheap to clone and reconnects automatically.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) node: Node,
    channel: Calls,
}

impl Client {
    /// Connects to `HOST:PORT` without TLS or credentials.
    ///
    /// # Errors
    /// Fails if the address is invalid or no node is reachable there.
    pub async fn connect(addr: &str) -> Result<Client, ClientError> {
        Client::connect_with(addr, None, Authorization::default()).await
    }

    /// Connects to `HOST:PORT` with optional TLS and credentials.
    ///
    /// # Errors
    /// Fails if no node is reachable, if its certificate is not trusted, or if a password would be
    /// sent to another machine unencrypted.
    pub async fn connect_with(
        addr: &str,
        tls: Option<Tls>,
        authorization: Authorization,
    ) -> Result<Client, ClientError> {
        let bad = || ClientError::BadAddress { addr: addr.to_owned() };
        if !is_address(addr) {
            return Err(bad());
        }
        let not_trusted = |error: &(dyn std::error::Error + 'static)| ClientError::NotTrusted {
            addr: addr.to_owned(),
            reason: root(error).to_string(),
        };
        if tls.is_none() && !authorization.is_anonymous() && !stays_here(addr) {
            let reason = "a password can only be sent to another machine over TLS".to_owned();
            return Err(ClientError::NotTrusted { addr: addr.to_owned(), reason });
        }
        let node = Node { addr: addr.into(), is_encrypted: tls.is_some() };
        let scheme = if tls.is_some() { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{addr}")).map_err(|_| bad())?;
        let mut endpoint = endpoint
            .connect_timeout(CONNECT_MAX)
            .tcp_nodelay(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .http2_keep_alive_interval(Duration::from_secs(10))
            .keep_alive_timeout(Duration::from_secs(20));
        if let Some(tls) = tls {
            let encrypted = endpoint.tls_config(tls.config(CONNECT_MAX));
            endpoint = encrypted.map_err(|error| not_trusted(&error))?;
        }
        let channel = endpoint.connect().await.map_err(|error| {
            if node.is_encrypted && !is_unreachable(&error) {
                not_trusted(&error)
            } else {
                ClientError::NoNode { addr: addr.to_owned() }
            }
        })?;
        Ok(Client { node, channel: InterceptedService::new(channel, authorization) })
    }

    /// Returns the address that was passed when connecting.
    pub fn addr(&self) -> &str {
        &self.node.addr
    }

    pub(crate) fn admin(&self) -> AdminClient<Calls> {
        AdminClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub(crate) fn ingest(&self) -> IngestClient<Calls> {
        IngestClient::new(self.channel.clone())
    }

    pub(crate) fn transactions(&self) -> TransactionsClient<Calls> {
        TransactionsClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub(crate) fn query_client(&self) -> QueryClient<Calls> {
        QueryClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }
}

/// Returns true if `HOST:PORT` is `localhost` or a loopback address.
pub fn stays_here(addr: &str) -> bool {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns true for `HOST:PORT` or `[IPV6]:PORT`.
fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_bracketed = host.starts_with('[') && host.ends_with(']');
    let is_host = !host.is_empty()
        && !host.contains(['/', '@', ' '])
        && (is_bracketed || !host.contains(':'));
    is_host && port.parse::<u16>().is_ok()
}

/// Returns true if the TCP connection failed, as opposed to the TLS handshake.
fn is_unreachable(error: &tonic::transport::Error) -> bool {
    use std::io::ErrorKind;
    let kind = root(error).downcast_ref::<std::io::Error>().map(std::io::Error::kind);
    matches!(
        kind,
        Some(
            ErrorKind::ConnectionRefused
                | ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
        )
    )
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn an_unreachable_node_is_distinguished_from_a_bad_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        drop(listener);
        let tls = Tls::trusting(b"");
        for tls in [None, Some(tls)] {
            let error = Client::connect_with(&addr, tls, Authorization::default()).await;
            assert_eq!(error.unwrap_err().to_string(), format!("no node answers at {addr}"));
        }
        for addr in ["", "localhost", "localhost:x", "http://localhost:1", "::1:7400", "a@b:1"] {
            let error = Client::connect(addr).await.unwrap_err();
            assert_matches!(error, ClientError::BadAddress { .. }, "{addr}: {error}");
        }
    }

    #[tokio::test]
    async fn a_password_leaves_the_machine_encrypted_or_not_at_all() {
        for here in ["127.0.0.1:7400", "[::1]:7400", "localhost:1"] {
            assert!(stays_here(here), "{here}");
        }
        let ann = Authorization::basic("ann", "a long sentence");
        for far in ["192.0.2.1:7400", "node.example:7400", "localhost.example:1"] {
            let refused = Client::connect_with(far, None, ann.clone()).await.unwrap_err();
            assert_matches!(refused, ClientError::NotTrusted { .. }, "{far}: {refused}");
        }
    }

    #[tokio::test]
    async fn a_server_without_tls_is_not_trusted() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let closes = tokio::spawn(async move { drop(listener.accept().await) });
        let tls = Some(Tls::trusting(b""));
        let refused = Client::connect_with(&addr, tls, Authorization::default()).await.unwrap_err();
        closes.await.unwrap();
        assert!(refused.to_string().starts_with("no encrypted connection to"), "{refused}");
    }
}
