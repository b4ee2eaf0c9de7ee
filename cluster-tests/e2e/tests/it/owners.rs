//! Clients that find the owners themselves: a call that must not be passed on is taken by the owner
//! and refused by others, who say where the owner is.

use std::time::Duration;

use alluvium_proto::v1::ingest_client::IngestClient;
use cluster_e2e::client::json_request;
use cluster_e2e::cluster::{Cluster, status};
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};

/// What is not there by then is not coming.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Appends a row of `s` at this node, which must not pass it on.
async fn append_here(address: &str) -> anyhow::Result<Result<(), Status>> {
    let channel = Endpoint::from_shared(format!("http://{address}"))?.connect().await?;
    let mut request = Request::new(json_request("s", None, r#"{"n": 1}"#));
    request.metadata_mut().insert("alluvium-only-here", "true".parse()?);
    Ok(IngestClient::new(channel).append(request).await.map(|_| ()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_asks_the_wrong_node_is_told_where_the_owner_is() {
    let cluster = Cluster::start(2, &[]).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    client.query("CREATE STREAM s (n BIGINT) WITH (partitions = 1)").await.unwrap();
    // Ownership may move while nodes have just joined: then both answers are asked for again.
    let refused = status::poll(WAIT_MAX, async || {
        let [first, second] = [0, 1].map(|node| cluster.addresses(node).client.as_str());
        let answers = (append_here(first).await?, append_here(second).await?);
        let (refused, owner) = match answers {
            (Ok(()), Err(refused)) => (refused, first),
            (Err(refused), Ok(())) => (refused, second),
            (Ok(()), Ok(())) | (Err(_), Err(_)) => return Ok(None),
        };
        let said = refused.metadata().get("alluvium-owner-addr").and_then(|it| it.to_str().ok());
        Ok((said == Some(owner)).then_some(refused))
    });
    let refused = refused.await.unwrap();
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    assert!(refused.metadata().contains_key("alluvium-owner"), "{refused}");
}
