//! The default connection limits, tested with clients that ignore the protocol's rules.

use std::assert_matches;
use std::time::{Duration, Instant};

use alluvium_proto::peer::v1::ChangeRequest;
use alluvium_proto::peer::v1::peer_client::PeerClient;
use cluster_e2e::client::CALL_WAIT_MAX;
use cluster_e2e::hostile::{self, read_until_closed};
use cluster_e2e::http2::{
    HEADERS, PING, PREFACE, RST_STREAM, SETTINGS, WINDOW_UPDATE, frame, headers, next, resets,
};
use cluster_e2e::node::Node;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Code;

use crate::limits::node_with;

/// Opens a connection and sends the HTTP/2 preface followed by `bytes`.
async fn connect_and_send(node: &Node, bytes: &[u8]) -> TcpStream {
    let mut connection = TcpStream::connect(&node.addresses().unwrap().client).await.unwrap();
    connection.write_all(&[PREFACE, bytes].concat()).await.unwrap();
    connection
}

#[tokio::test]
async fn idle_connections_are_closed_at_each_timeout() {
    let certificates = tempfile::tempdir().unwrap();
    let node = hostile::node(certificates.path()).await.unwrap();
    let (addresses, begun) = (node.addresses().unwrap(), Instant::now());
    let ended = async |address: &str| {
        read_until_closed(TcpStream::connect(address).await.unwrap()).await.unwrap();
        begun.elapsed()
    };
    let deaf = async {
        let mut connection = connect_and_send(&node, &[]).await;
        next(&mut connection, PING).await.expect("the node pings first");
        let pinged = begun.elapsed();
        assert_eq!(next(&mut connection, PING).await, None);
        (pinged, begun.elapsed())
    };
    let all = async { tokio::join!(ended(&addresses.peer), ended(&addresses.client), deaf) };
    let (handshake, first_words, (pinged, given_up)) =
        timeout(Duration::from_secs(60), all).await.unwrap();
    let times = [handshake, first_words, pinged, given_up].map(|time| time.as_secs());
    assert_matches!(times, [5..10, 10..20, 20..30, (30..)]);
}

#[tokio::test]
async fn a_connection_admits_128_calls_and_serves_64_at_a_time() {
    let (node, _) = node_with(&[("call_timeout", "4s"), ("query_timeout", "1s")]).await;
    let begun = Instant::now();
    // None of these calls ever sends a request message.
    let calls: Vec<u8> = (0..129).flat_map(|call| headers(2 * call + 1)).collect();
    let mut connection = connect_and_send(&node, &calls).await;
    let refused_stream = vec![0, 0, 0, 7];
    assert_eq!(next(&mut connection, RST_STREAM).await, Some(refused_stream));
    let mut waves = Vec::new();
    for _ in 0..128 {
        next(&mut connection, HEADERS).await.expect("each call gets a response");
        waves.push(begun.elapsed().as_secs() / 4);
    }
    assert_eq!(waves, [[1; 64], [2; 64]].concat());
}

#[tokio::test]
async fn a_flood_of_client_resets_closes_the_connection() {
    let (node, _) = node_with(&[]).await;
    for (count, goes_on) in [(20, true), (100, false)] {
        let frames = [resets(count), frame(8, PING, 0, 0, b"there?  ")].concat();
        let mut connection = connect_and_send(&node, &frames).await;
        assert_eq!(next(&mut connection, PING).await.is_some(), goes_on, "after {count}");
    }
}

#[tokio::test]
async fn a_flood_of_stream_errors_closes_the_connection() {
    let (node, _) = node_with(&[]).await;
    let mut connection = connect_and_send(&node, &[]).await;
    next(&mut connection, SETTINGS).await.unwrap();
    let mut ended = 0;
    while ended < 2_000 {
        let call = 2 * ended + 1;
        let overflow = frame(4, WINDOW_UPDATE, 0, call, &i32::MAX.to_be_bytes());
        connection.write_all(&[headers(call), overflow].concat()).await.unwrap();
        match timeout(CALL_WAIT_MAX, next(&mut connection, RST_STREAM)).await.unwrap() {
            Some(_) => ended += 1,
            None => break,
        }
    }
    // The node may reset the last stream before it closes the connection.
    assert_matches!(ended, 1_024 | 1_025, "{ended}");
}

#[tokio::test]
async fn peer_messages_are_limited_to_40_mib() {
    let (node, _) = node_with(&[]).await;
    let address = format!("http://{}", node.addresses().unwrap().peer);
    for (mib, expected) in [(39, Code::InvalidArgument), (41, Code::OutOfRange)] {
        let mut peer = PeerClient::connect(address.clone()).await.unwrap();
        // A message within the limit is decoded, and then rejected for having no recipient.
        let request = ChangeRequest { to: None, command: vec![0; mib << 20].into() };
        assert_eq!(peer.change(request).await.unwrap_err().code(), expected);
    }
}
