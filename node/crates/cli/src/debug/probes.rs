//! The requests that collect diagnostics from a node. Each has its own timeout, so a partly failed
//! node still yields some results.

use std::fmt;
use std::time::Duration;

use alluvium_client::cluster::NodeStatus;
use alluvium_client::{Client, ClientError, Freshness};
use alluvium_formats::print::Format;
use alluvium_net::http_client::fetch;
use futures::future::join_all;
use hyper::header::AUTHORIZATION;
use hyper::{Request, StatusCode};

use crate::connect::Contact;
use crate::error::CliError;
use crate::sql::print::print_result;
use crate::sql::session::Reply;
use crate::status::as_json;

/// Timeout of one probe. A healthy node responds within a second.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Name of the file that lists the cluster's nodes.
pub const NODES: &str = "nodes.ndjson";

/// System tables that contain no event data.
const TABLES: [(&str, &str); 4] = [
    (NODES, "SELECT * FROM system.nodes ORDER BY node"),
    ("partitions.ndjson", "SELECT * FROM system.partitions ORDER BY stream, partition"),
    ("streams.ndjson", "SELECT * FROM system.streams ORDER BY name"),
    ("moves.ndjson", "SELECT * FROM system.moves ORDER BY group_id"),
];

/// System tables whose text may quote events: statements, and the reason why a view is parked.
const WITH_TEXTS: [(&str, &str); 2] = [
    ("views.ndjson", "SELECT * FROM system.views ORDER BY view, partition"),
    ("queries.ndjson", "SELECT * FROM system.queries ORDER BY started_at"),
];

/// The same tables without that text.
const WITHOUT_TEXTS: [(&str, &str); 2] = [
    (
        "views.ndjson",
        "SELECT view, id, stream, partition, split_part(state, ':', 1) AS state, next_offset, \
         lag_events, lag_ms, groups, state_bytes, folded, filtered, expired, quarantined, \
         watermark FROM system.views ORDER BY view, partition",
    ),
    (
        "queries.ndjson",
        "SELECT id, door, role, client, state, started_at, elapsed_ms, \"rows\" \
         FROM system.queries ORDER BY started_at",
    ),
];

/// HTTP endpoints to fetch.
const PAGES: [(&str, &str); 4] = [
    ("readyz.txt", "/readyz"),
    ("restart-risk.json", "/restart-risk"),
    ("metrics.txt", "/metrics"),
    ("actors.json", "/debug/actors"),
];

/// The default client port.
const CLIENT_PORT: &str = "7400";

/// The default HTTP port.
const HTTP_PORT: &str = "7402";

/// Controls the collection of text that may quote events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Texts {
    /// Collect the text.
    Included,
    /// Omit the text.
    Omitted,
}

/// The outcome of one probe.
#[derive(Debug)]
pub struct ProbeResult {
    /// Name of the file in the bundle.
    pub file: &'static str,
    /// The file's contents, or the reason for the failure.
    pub found: Result<Vec<u8>, String>,
}

/// The outcomes of all probes of one node.
#[derive(Debug)]
pub struct NodeProbes {
    /// The node's id, if it reported one.
    pub node_id: Option<u64>,
    /// One outcome per probe.
    pub results: Vec<ProbeResult>,
}

impl NodeProbes {
    /// Returns the first error if every probe failed.
    pub fn total_failure(&self) -> Option<&str> {
        let mut reasons = self.results.iter().map(|result| result.found.as_ref().err());
        let first = reasons.next()??;
        reasons.all(|reason| reason.is_some()).then_some(first.as_str())
    }
}

/// Connects to a node. A timeout is reported as [`ClientError::NoNode`].
pub async fn connect(contact: &Contact, timeout: Duration) -> Result<Client, ClientError> {
    let connected = tokio::time::timeout(timeout, Box::pin(contact.connect())).await;
    connected.unwrap_or_else(|_| Err(ClientError::NoNode { addr: contact.addr.clone() }))
}

/// Runs all probes against a node. The HTTP probes do not use `client`, so they run even if it
/// failed to connect.
pub async fn probe(
    contact: &Contact,
    client: &Result<Client, ClientError>,
    http_addr: Option<&str>,
    texts: Texts,
    timeout: Duration,
) -> NodeProbes {
    let status = with_timeout(timeout, Box::pin(status_of(client))).await;
    let reported = status.as_ref().ok();
    let node_id = reported.map(|status| status.node_id);
    let beside = http_address(&contact.addr, reported.map(|status| status.http_addr.as_str()));
    let http_addr = http_addr.or(beside.as_deref());
    let status = status.map(|status| as_json(&status).into_bytes());
    let mut results = vec![ProbeResult { file: "status.json", found: status }];

    let with_texts = match texts {
        Texts::Included => WITH_TEXTS,
        Texts::Omitted => WITHOUT_TEXTS,
    };
    let tables = TABLES.into_iter().chain(with_texts).map(|(file, sql)| async move {
        ProbeResult { file, found: with_timeout(timeout, Box::pin(table(client, sql))).await }
    });
    let pages = PAGES.into_iter().map(|(file, path)| async move {
        ProbeResult {
            file,
            found: with_timeout(timeout, Box::pin(page(http_addr, contact, path))).await,
        }
    });
    let (tables, pages) = tokio::join!(join_all(tables), join_all(pages));
    results.extend(tables);
    results.extend(pages);
    NodeProbes { node_id, results }
}

/// Awaits a probe with a timeout and converts any failure to text.
async fn with_timeout<T>(
    timeout: Duration,
    probed: impl Future<Output = Result<T, CliError>>,
) -> Result<T, String> {
    match tokio::time::timeout(timeout, probed).await {
        Ok(Ok(result)) => Ok(result),
        // Omit the command-line hint, because other people read the bundle later.
        Ok(Err(CliError::Client(error))) => Err(error.to_string()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no response within {timeout:?}")),
    }
}

fn connected(client: &Result<Client, ClientError>) -> Result<&Client, ClientError> {
    client.as_ref().map_err(ClientError::clone)
}

async fn status_of(client: &Result<Client, ClientError>) -> Result<NodeStatus, CliError> {
    Ok(connected(client)?.status().await?)
}

/// Runs a statement and returns its rows as NDJSON.
async fn table(client: &Result<Client, ClientError>, sql: &str) -> Result<Vec<u8>, CliError> {
    let result = connected(client)?.query(sql, &Freshness::Latest).await?;
    let mut rows = Vec::new();
    print_result(Reply::Answer(result), Format::NdJson, &mut rows).await?;
    Ok(rows)
}

/// Fetches a path from a node's HTTP listener.
pub async fn page(addr: Option<&str>, contact: &Contact, path: &str) -> Result<Vec<u8>, CliError> {
    let addr = addr.ok_or_else(|| failed("the node's HTTP address is unknown"))?;
    let ca = contact.ca.as_deref();
    let scheme = if ca.is_some() { "https" } else { "http" };
    let mut request = Request::get(format!("{scheme}://{addr}{path}"));
    if let Some(who) = contact.http_authorization(addr) {
        request = request.header(AUTHORIZATION, who);
    }
    let request = request.body(String::new());
    let (status, text) = fetch(request.map_err(failed)?, ca).await.map_err(failed)?;
    // A node that is not ready, or not safe to stop, gives the reason in the body.
    let is_answer = status.is_success()
        || status == StatusCode::SERVICE_UNAVAILABLE
        || status == StatusCode::CONFLICT;
    if !is_answer {
        return Err(failed(format!("{path} returned {status}")));
    }
    if text.is_empty() {
        return Err(failed("empty response: the node is not ready"));
    }
    Ok(text.into_bytes())
}

/// Converts an error, including its chain of causes.
fn failed(error: impl fmt::Display) -> CliError {
    CliError::Failed(format!("{error:#}"))
}

/// Returns a node's HTTP address. The host is taken from the client address, because the reported
/// one may be a wildcard.
pub fn http_address(addr: &str, reported: Option<&str>) -> Option<String> {
    let (host, port) = addr.rsplit_once(':')?;
    let reported = reported.and_then(|reported| reported.rsplit_once(':')).map(|(_, port)| port);
    let http = reported.or_else(|| (port == CLIENT_PORT).then_some(HTTP_PORT))?;
    Some(format!("{host}:{http}"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use tokio::net::TcpListener;

    use super::*;
    use crate::command::{Cli, ClientCommand, Command};

    fn contact(addr: &str) -> Contact {
        let cli = Cli::try_parse_from(["alluvium", "status", "--addr", addr]).unwrap();
        let Command::Client(ClientCommand::Status(status)) = cli.command else { panic!("{cli:?}") };
        status.connect.contact().unwrap()
    }

    #[tokio::test]
    async fn probes_of_an_unresponsive_node_time_out() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = silent.local_addr().unwrap().to_string();
        let (contact, timeout) = (contact(&addr), Duration::from_millis(20));
        let client = connect(&contact, timeout).await;
        let probed = probe(&contact, &client, Some(&addr), Texts::Omitted, timeout).await;
        assert_eq!(probed.results.len(), 1 + TABLES.len() + WITHOUT_TEXTS.len() + PAGES.len());
        assert!(probed.total_failure().is_some(), "{probed:?}");
        assert_eq!(probed.node_id, None);
    }

    #[test]
    fn one_success_is_not_a_total_failure() {
        let result = |found| ProbeResult { file: "a", found };
        let (no, yes) = (|| result(Err("no".into())), || result(Ok(Vec::new())));
        let total_failure =
            |results| NodeProbes { node_id: None, results }.total_failure().map(str::to_owned);
        assert_eq!(total_failure(vec![no(), no()]).as_deref(), Some("no"));
        assert_eq!(total_failure(vec![no(), yes()]), None);
        assert_eq!(total_failure(vec![yes(), no()]), None);
    }

    #[test]
    fn the_http_address_uses_the_client_host() {
        let cases = [
            ("h:1", Some("0.0.0.0:2"), Some("h:2")),
            ("[::1]:1", Some("[::]:2"), Some("[::1]:2")),
            ("h:7400", None, Some("h:7402")),
            ("h:1", None, None),
        ];
        for (addr, reported, expected) in cases {
            assert_eq!(http_address(addr, reported).as_deref(), expected, "{addr} {reported:?}");
        }
    }
}
