//! Connections that mean harm hold nobody up. The long form is `cargo xtask chaos hostile`.

use std::time::{Duration, Instant};

use alluvium_proto::v1::ingest_client::IngestClient;
use cluster_e2e::client::json_request;
use cluster_e2e::cluster::Cluster;
use cluster_e2e::hostile::{self, HostileOptions};
use cluster_e2e::node::{Node, NodeOptions};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Endpoint;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_connections_are_ended_and_nobody_else_notices() {
    // As long as the node waits for first words, and a little more.
    let attack = Duration::from_secs(12);
    let alone = Duration::from_secs(1);
    let options = HostileOptions { connections: 300, attack, alone, competing: true };
    let mut said = Vec::new();
    let report = hostile::run(&options, &mut |line| said.push(line.to_owned())).await;
    let report = report.unwrap_or_else(|error| panic!("{error:?}\n{said:?}"));
    report.check().unwrap();
}

/// With the log standing still, what is under way stays so.
#[tokio::test]
async fn appends_beyond_the_budget_are_told_when_to_come_again() {
    let cluster = Cluster::start(3, &[("ALLUVIUM_MEMORY_BYTES", "64MB")]).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    client.query("CREATE STREAM texts (text TEXT)").await.unwrap();
    cluster.wait_replicated(ROOM_WAIT_MAX).await.unwrap();
    cluster.pause(1).await.unwrap();
    cluster.pause(2).await.unwrap();
    let event = format!("{{\"text\":\"{}\"}}\n", "x".repeat(1 << 20));
    let append = |_| {
        let (client, request) = (client.clone(), json_request("texts", None, event.clone()));
        async move { client.append(request).await }
    };
    // An eighth of the memory is for appends that are not answered.
    let mut appends: JoinSet<_> = (0..9).map(append).collect();
    let refused = appends.join_next().await.unwrap().unwrap().unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(refused.metadata().contains_key("retry-after-ms"));
}

/// An append that finds no room by then never will.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(30);

#[tokio::test]
async fn a_client_that_takes_no_answers_keeps_no_room_from_others() {
    // An eighth is for appends that are not answered.
    let options = NodeOptions::default().set("ALLUVIUM_MEMORY_BYTES", "64MB");
    let node = Node::start(options.set("ALLUVIUM_MESSAGE_BYTES", "8MB")).await.unwrap();
    let client = node.client().await.unwrap();
    client.query("CREATE STREAM texts (text TEXT)").await.unwrap();
    let events = format!("{{\"text\":\"{}\"}}\n", "x".repeat(1 << 20)).repeat(5);
    let request = || json_request("texts", None, events.clone());
    // The node may send it headers, and not a byte more.
    let endpoint = format!("http://{}", node.addresses().unwrap().client);
    let endpoint = Endpoint::from_shared(endpoint).unwrap().initial_stream_window_size(0);
    let mut silent = IngestClient::new(endpoint.connect().await.unwrap());
    let (requests, sent) = mpsc::channel(1);
    let _answers = silent.append_stream(ReceiverStream::new(sent)).await.unwrap();
    requests.send(request()).await.unwrap();
    let count = async || client.query("SELECT count(*) FROM texts").await.unwrap().single();
    while count().await.unwrap() != 5 {}
    let begun = Instant::now();
    while let Err(status) = client.append(request()).await {
        assert!(begun.elapsed() < ROOM_WAIT_MAX, "{status}");
    }
    assert_eq!(count().await.unwrap(), 10);
}
