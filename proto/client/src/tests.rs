//! Tests of the client against a fake node that injects faults.

mod producers;

use std::assert_matches;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use alluvium_proto::v1;
use alluvium_proto::v1::append_stream_response::Answer as WireAnswer;
use alluvium_proto::v1::ingest_server::{Ingest, IngestServer};
use alluvium_proto::v1::query_server::{Query, QueryServer};
use arrow_array::{Int64Array, RecordBatch};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Code, Request, Response, Status, Streaming};

use super::appender::{Ack, AppendFailed, Appender, Batch, ProducerLife, WINDOW_BATCHES};
use super::rows::encode;
use super::*;

/// The fake node's reaction to the next batch.
#[derive(Clone, Copy, Debug)]
enum React {
    /// Appends and acknowledges it.
    Take,
    /// Appends it, then ends the call before the ack.
    TakeAndBreak,
    /// Ends the call without appending it.
    Break,
    /// Rejects it as overloaded.
    Busy,
    /// Rejects it because the node is shutting down.
    Stopping,
    /// Rejects it permanently.
    Refuse,
}

/// A node with one single-partition stream and one producer. It accepts all batches once its script
/// is exhausted.
#[derive(Clone, Debug, Default)]
struct FakeNode {
    script: Arc<Mutex<VecDeque<React>>>,
    /// The source positions of the appended batches, by sequence number.
    held: Arc<Mutex<Vec<u64>>>,
    /// The end position of a batch that reached only some partitions.
    half_held: Option<u64>,
}

/// Returns a single-column batch of the numbers from 0 to `count - 1`.
fn numbers(count: i64) -> RecordBatch {
    let column = Int64Array::from_iter_values(0..count);
    RecordBatch::try_from_iter([("n", Arc::new(column) as arrow_array::ArrayRef)]).unwrap()
}

fn numbers_on_the_wire(count: i64) -> Bytes {
    encode(&[numbers(count)]).unwrap()
}

impl FakeNode {
    fn with(script: &[React]) -> FakeNode {
        let node = FakeNode::default();
        node.script.lock().unwrap().extend(script);
        node
    }

    async fn serve(&self) -> Client {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let server = tonic::transport::Server::builder()
            .add_service(IngestServer::new(self.clone()).max_decoding_message_size(16 << 20))
            .add_service(QueryServer::new(self.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        Client::connect(&addr).await.unwrap()
    }

    /// Returns the response to one batch, or `None` to end the call.
    fn react(&self, request: &v1::AppendRequest) -> Option<WireAnswer> {
        let stamp = request.producer.unwrap();
        let next = self.script.lock().unwrap().pop_front().unwrap_or(React::Take);
        match next {
            React::Take => Some(self.take(stamp)),
            React::TakeAndBreak => {
                self.take(stamp);
                None
            }
            React::Break => None,
            React::Busy => Some(failure(Code::ResourceExhausted, "no room", Some(1))),
            React::Stopping => Some(failure(Code::Unavailable, "stopping", Some(1))),
            React::Refuse => Some(failure(Code::InvalidArgument, "row 3: no", None)),
        }
    }

    fn take(&self, stamp: v1::ProducerStamp) -> WireAnswer {
        let mut held = self.held.lock().unwrap();
        let expected = held.len() as u64;
        if expected < stamp.sequence {
            return failure(Code::OutOfRange, "a batch is missing", None);
        }
        let duplicate = stamp.sequence < expected;
        if duplicate {
            assert_eq!(held[stamp.sequence as usize], stamp.position, "another batch was resent");
        } else {
            held.push(stamp.position);
        }
        let offsets = [(0, held.len() as u64)].into();
        let frontier = Some(v1::Frontier { stream: "s".into(), offsets, view: None });
        WireAnswer::Ack(v1::AppendResponse {
            frontier,
            duplicate,
            notices: vec!["old".into()],
            ..Default::default()
        })
    }
}

fn failure(code: Code, message: &str, retry_after_ms: Option<u32>) -> WireAnswer {
    let (code, message) = (code as u32, message.to_owned());
    WireAnswer::Failure(v1::AppendFailure { code, message, retry_after_ms })
}

#[tonic::async_trait]
impl Ingest for FakeNode {
    async fn open_producer(
        &self,
        request: Request<v1::OpenProducerRequest>,
    ) -> Result<Response<v1::OpenProducerResponse>, Status> {
        let stream = request.into_inner().stream;
        if stream != "s" {
            return Err(Status::not_found(format!("stream \"{stream}\" does not exist")));
        }
        let held = self.held.lock().unwrap();
        Ok(Response::new(v1::OpenProducerResponse {
            producer_id: 1,
            epoch: 1,
            next_sequence: held.len() as u64,
            position: held.last().copied().unwrap_or(0),
            next_position: self.half_held,
        }))
    }

    async fn append(
        &self,
        _request: Request<v1::AppendRequest>,
    ) -> Result<Response<v1::AppendResponse>, Status> {
        Err(Status::unimplemented("the client streams"))
    }

    type AppendStreamStream = ReceiverStream<Result<v1::AppendStreamResponse, Status>>;

    async fn append_stream(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        let (responses, stream) = mpsc::channel(WINDOW_BATCHES);
        let node = self.clone();
        let mut requests = request.into_inner();
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let Some(answer) = node.react(&request) else { return };
                let is_over = matches!(answer, WireAnswer::Failure(_));
                let response = v1::AppendStreamResponse { answer: Some(answer) };
                if responses.send(Ok(response)).await.is_err() || is_over {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

#[tonic::async_trait]
impl Query for FakeNode {
    type QueryStream = ReceiverStream<Result<v1::QueryResponse, Status>>;
    type SubscribeStream = ReceiverStream<Result<v1::SubscribeResponse, Status>>;

    /// Echoes the request for a JSON lookup, and returns one number otherwise.
    async fn lookup(
        &self,
        request: Request<v1::LookupRequest>,
    ) -> Result<Response<v1::LookupResponse>, Status> {
        let request = request.into_inner();
        let rows = match request.json_rows {
            true => v1::lookup_response::Rows::Json(format!("{request:?}").into()),
            false => v1::lookup_response::Rows::ArrowIpc(numbers_on_the_wire(1)),
        };
        let offsets = [(0, 7)].into_iter().collect();
        let frontier = Some(v1::Frontier { stream: "s".into(), offsets, view: None });
        Ok(Response::new(v1::LookupResponse {
            rows: Some(rows),
            frontier,
            notices: vec!["partial".into()],
        }))
    }

    /// Sends the schema and one change in two messages, then ends the stream.
    async fn subscribe(
        &self,
        request: Request<v1::SubscribeRequest>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        use v1::subscribe_response::Part as Wire;
        let stream = request.into_inner().view;
        let (parts, answer) = mpsc::channel(3);
        let send = async |part| parts.send(Ok(v1::SubscribeResponse { part: Some(part) })).await;
        let changes =
            |batch, frontier| Wire::Changes(v1::Changes { batch, frontier, missed: None });
        let offsets = [(1, 9)].into_iter().collect();
        let frontier = v1::Frontier { stream, offsets, view: Some(17) };
        send(Wire::Schema(numbers_on_the_wire(0))).await.unwrap();
        send(changes(numbers_on_the_wire(2), None)).await.unwrap();
        send(changes(Bytes::new(), Some(frontier))).await.unwrap();
        Ok(Response::new(ReceiverStream::new(answer)))
    }

    /// Returns a truncated result for `half` and a complete one for `full`, and rejects anything
    /// else.
    async fn query(
        &self,
        request: Request<v1::QueryRequest>,
    ) -> Result<Response<Self::QueryStream>, Status> {
        use v1::query_response::Part as Wire;
        let sql = request.into_inner().sql;
        if !["half", "full"].contains(&sql.as_str()) {
            return Err(Status::invalid_argument("no such statement"));
        }
        let (parts, stream) = mpsc::channel(3);
        let send = async |part| parts.send(Ok(v1::QueryResponse { part: Some(part) })).await;
        send(Wire::Schema(numbers_on_the_wire(0))).await.unwrap();
        if sql == "full" {
            send(Wire::Batch(numbers_on_the_wire(7))).await.unwrap();
            let summary = v1::QuerySummary {
                row_count: 7,
                notices: vec!["partial".into()],
                ..Default::default()
            };
            send(Wire::Summary(summary)).await.unwrap();
        }
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

const SESSION: ProducerLife =
    ProducerLife { producer_id: 1, epoch: 1, next_sequence: 0, position: 0, next_position: None };

fn batch(sequence: u64) -> Batch {
    Batch { sequence, position: 10 * (sequence + 1), event_count: 10 }
}

/// Sends `count` batches and returns the acks up to the first failure.
async fn send(client: &Client, count: u64) -> (Vec<Ack>, Option<AppendFailed>) {
    let mut appender = Appender::new(client, "s", SESSION);
    let mut acks = Vec::new();
    for sequence in 0..count {
        match appender.append(batch(sequence), Rows::json("rows")).await {
            Ok(ack) => acks.extend(ack),
            Err(failed) => return (acks, Some(failed)),
        }
    }
    loop {
        match appender.next_ack().await {
            Ok(Some(ack)) => acks.push(ack),
            Ok(None) => return (acks, None),
            Err(failed) => return (acks, Some(failed)),
        }
    }
}

#[tokio::test]
async fn every_batch_arrives_once_whatever_the_node_does() {
    use React::{Break, Busy, Stopping, Take, TakeAndBreak};
    let scripts: [&[React]; 8] = [
        &[],
        &[Busy],
        &[Break],
        &[TakeAndBreak],
        &[Take, Take, Busy, Busy, Take, Stopping],
        &[Take, TakeAndBreak, TakeAndBreak, Take, Break, Busy],
        &[Take, Take, Take, Take, Take, Take, Take, Take, Take, TakeAndBreak],
        &[Break, Stopping, TakeAndBreak, Busy],
    ];
    for script in scripts {
        let node = FakeNode::with(script);
        let client = node.serve().await;
        let (acks, failed) = send(&client, 25).await;
        assert!(failed.is_none(), "{script:?}: {failed:?}");
        let positions: Vec<u64> = (1..=25).map(|batch| 10 * batch).collect();
        assert_eq!(*node.held.lock().unwrap(), positions, "{script:?}");
        let acked: Vec<u64> = acks.iter().map(|ack| ack.batch.position).collect();
        assert_eq!(acked, positions, "{script:?}");
        let mut frontier = Frontier::start_of("s");
        acks.iter().for_each(|ack| frontier.merge(&ack.frontier));
        assert_eq!(frontier.to_string(), "s=0:25");
    }
}

#[tokio::test]
async fn a_permanent_rejection_stops_the_appender_and_names_the_batch() {
    let node = FakeNode::with(&[React::Take, React::Take, React::Refuse]);
    let client = node.serve().await;
    let (acks, failed) = send(&client, 25).await;
    let failed = failed.unwrap();
    assert_eq!(acks.len(), 2);
    assert_eq!(failed.batch.position, 30);
    assert_eq!(failed.to_string(), "row 3: no");
    assert_eq!(failed.reason.retry(), Retry::Never);
    assert_eq!(*node.held.lock().unwrap(), [10, 20]);
}

#[tokio::test]
async fn the_retried_error_is_visible_until_the_ack() {
    let node = FakeNode::with(&[React::Busy, React::Busy]);
    let client = node.serve().await;
    let mut appender = Appender::new(&client, "s", SESSION);
    let mut trouble = appender.trouble();
    assert!(trouble.borrow().is_none());
    let known = async {
        let known = trouble.wait_for(Option::is_some).await.unwrap();
        known.as_ref().map(ClientError::to_string)
    };
    let appended = async {
        appender.append(batch(0), Rows::json("rows")).await.unwrap();
        appender.next_ack().await.unwrap()
    };
    let (known, ack) = tokio::join!(known, appended);
    assert_eq!(known.as_deref(), Some("no room"));
    assert_eq!(ack.unwrap().batch.position, 10);
    assert!(appender.trouble().borrow().is_none());
}

#[tokio::test]
async fn a_result_without_a_summary_is_an_error() {
    let client = FakeNode::default().serve().await;
    let mut half = client.query("half", &Freshness::Latest).await.unwrap();
    assert_matches!(half.next().await, Ok(Some(Part::Schema(_))));
    let error = half.next().await.unwrap_err();
    assert_matches!(error, ClientError::Broken { .. }, "{error}");

    let full = client.query("full", &Freshness::Latest).await.unwrap();
    let (batches, summary) = full.collect().await.unwrap();
    assert_eq!((batches, summary.row_count), (vec![numbers(7)], 7));
}

#[tokio::test]
async fn notices_reach_the_caller_once() {
    let client = FakeNode::default().serve().await;
    let mut answer = client.query("full", &Freshness::Latest).await.unwrap();
    while answer.next().await.unwrap().is_some() {}
    assert_eq!(answer.notices(), ["partial"]);
    let lookup = crate::Lookup::of("v", Rows::json("{}"));
    assert_eq!(client.lookup_with_notices(lookup).await.unwrap().1, ["partial"]);
    let mut appender = Appender::new(&client, "s", SESSION);
    for sequence in 0..3 {
        appender.append(batch(sequence), Rows::json("rows")).await.unwrap();
    }
    while appender.next_ack().await.unwrap().is_some() {}
    assert_eq!(appender.notices(), ["old"]);
}

#[tokio::test]
async fn rejections_carry_the_message_of_the_node() {
    let client = FakeNode::default().serve().await;
    let error = client.query("nonsense", &Freshness::Latest).await.unwrap_err();
    assert_eq!(error.to_string(), "no such statement");
    let error = client.producer("p", "x").await.unwrap_err();
    assert_eq!(error.to_string(), "stream \"x\" does not exist");
}

#[tokio::test]
async fn a_lookup_sends_its_options() {
    let client = FakeNode::default().serve().await;
    let lookup = Lookup {
        columns: vec!["n".into()],
        limit: 3,
        freshness: Freshness::AtLeast(vec!["s=2:5".parse().unwrap()]),
        ..Lookup::of("v", Rows::json(r#"{"k":1}"#))
    };
    let found = client.lookup_json(lookup.clone()).await.unwrap();
    let asked = String::from_utf8(found.rows.to_vec()).unwrap();
    for expected in ["view: \"v\"", r#"Json(b"{\"k\":1}")"#, "limit: 3", "[\"n\"]", "{2: 5}"] {
        assert!(asked.contains(expected), "{expected} in {asked}");
    }
    assert_eq!(found.frontier.to_string(), "s=0:7");
    assert_eq!(client.lookup(lookup).await.unwrap().rows, numbers(1));
}

#[tokio::test]
async fn a_lookup_rejects_as_of() {
    let client = FakeNode::default().serve().await;
    let past = Freshness::AsOf(Vec::new());
    let lookup = Lookup { freshness: past, ..Lookup::of("v", Rows::json("{}")) };
    let error = client.lookup(lookup).await.unwrap_err();
    assert_eq!(error.retry(), Retry::Never);
    assert!(error.to_string().contains("as of"), "{error}");
}

#[tokio::test]
async fn changes_carry_the_frontier_to_resume_from() {
    let client = FakeNode::default().serve().await;
    let mut changes = client.subscribe("v", "n > 1", &Begin::Snapshot).await.unwrap();
    let Change::Schema(schema) = changes.next().await.unwrap() else {
        panic!("the schema comes first");
    };
    assert_eq!(schema, numbers(0).schema());
    let Change::Rows { rows: Some(rows), frontier: None } = changes.next().await.unwrap() else {
        panic!("there are rows, and more of the same change follow");
    };
    assert_eq!(rows, numbers(2));
    let Change::Rows { rows: None, frontier: Some(at) } = changes.next().await.unwrap() else {
        panic!("the last piece says where it stands");
    };
    assert_eq!(at.to_string(), "v=1:9@17");
    // A subscription never ends normally.
    let error = changes.next().await.unwrap_err();
    assert_matches!(error, ClientError::Broken { .. }, "{error}");
}

/// The fake node is like a release without parts whose `message_bytes` was raised.
#[tokio::test]
async fn a_large_batch_goes_whole_to_a_node_that_takes_no_parts() {
    let node = FakeNode::with(&[React::Take, React::Break]);
    let client = node.serve().await;
    let life = client.open_producer("p", "s").await.unwrap();
    let mut appender = Appender::new(&client, "s", life).sending_parts();
    for (sequence, count) in (0..).zip([1, 700_000, 1]) {
        let batch = Batch { sequence, position: sequence + 1, event_count: count as u64 };
        let rows = Rows::ArrowIpc(numbers_on_the_wire(count));
        appender.append(batch, rows).await.unwrap();
    }
    while appender.next_ack().await.unwrap().is_some() {}
    assert_eq!(*node.held.lock().unwrap(), [1, 2, 3]);
}
