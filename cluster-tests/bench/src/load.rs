//! Sends prepared batches from several producers and waits for every ack.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use alluvium_proto::v1;
use anyhow::{Context, Result, bail};
use arrow::array::RecordBatch;
use cluster_e2e::client::{self, AppendStream, Client};
use cluster_e2e::events::{self, Events};
use cluster_e2e::measure::{self, Latencies};
use cluster_e2e::node::Node;
use tokio::task::JoinSet;

/// A prepared batch. Encoding it is part of the measured load.
#[derive(Clone)]
pub enum Rows {
    /// Encoded as an Arrow IPC stream when sent.
    Arrow(RecordBatch),
    /// Lines of JSON, joined when sent.
    Json(Vec<String>),
}

/// Measurements of one load.
pub struct Loaded {
    pub rows: u64,
    pub wire_bytes: u64,
    pub wall: Duration,
    pub latencies: Latencies,
    pub client_cpu: f64,
    pub server_cpu: f64,
}

/// Returns the `CREATE STREAM` statement for the benchmark events.
pub fn create_stream(name: &str, partitions: u32) -> String {
    format!(
        "CREATE STREAM {name} ({}) PARTITION BY (host) \
         WITH (event_time = 'ts', partitions = {partitions})",
        events::COLUMNS
    )
}

/// Distributes the table's blocks round-robin among the producers.
pub fn deal_arrow(total: u64, producers: usize) -> Vec<Vec<Rows>> {
    let events = Events::new(total);
    let mut dealt = vec![Vec::new(); producers];
    for number in 0..events.blocks() {
        dealt[number as usize % producers].push(Rows::Arrow(events.block(number)));
    }
    dealt
}

/// Distributes the table round-robin as batches of `batch_rows` JSON lines.
pub fn deal_json(total: u64, producers: usize, batch_rows: usize) -> Vec<Vec<Rows>> {
    let events = Events::new(total);
    let mut dealt = vec![Vec::new(); producers];
    let mut index = 0;
    for number in 0..events.blocks() {
        let lines = events::lines(&events.block(number), events::TextFormat::Json);
        for batch in lines.chunks(batch_rows) {
            dealt[index % producers].push(Rows::Json(batch.to_vec()));
            index += 1;
        }
    }
    dealt
}

/// Sends all batches. Each producer has its own connection and up to `window` unacknowledged
/// batches.
pub async fn send(
    node: &Node,
    stream: &str,
    dealt: Vec<Vec<Rows>>,
    window: usize,
) -> Result<Loaded> {
    let mut tasks = JoinSet::new();
    let mut clients = Vec::new();
    for number in 0..dealt.len() {
        let client = node.client().await?;
        let opened = client.open_producer(&format!("bench-{number}"), stream).await?;
        clients.push((client, opened));
    }
    let (pid, this) = (node.pid()?, std::process::id());
    let (server_cpu, client_cpu) = (measure::cpu_seconds(pid)?, measure::cpu_seconds(this)?);
    let begun = Instant::now();
    for ((client, opened), batches) in clients.into_iter().zip(dealt) {
        tasks.spawn(send_one(client, opened, stream.to_owned(), batches, window));
    }
    let mut loaded = Loaded {
        rows: 0,
        wire_bytes: 0,
        wall: Duration::ZERO,
        latencies: Latencies::default(),
        client_cpu: 0.0,
        server_cpu: 0.0,
    };
    while let Some(done) = tasks.join_next().await {
        let (rows, wire_bytes, latencies) = done??;
        loaded.rows += rows;
        loaded.wire_bytes += wire_bytes;
        loaded.latencies.append(latencies);
    }
    loaded.wall = begun.elapsed();
    loaded.server_cpu = measure::cpu_seconds(pid)? - server_cpu;
    loaded.client_cpu = measure::cpu_seconds(this)? - client_cpu;
    Ok(loaded)
}

async fn send_one(
    client: Client,
    opened: v1::OpenProducerResponse,
    stream: String,
    batches: Vec<Rows>,
    window: usize,
) -> Result<(u64, u64, Latencies)> {
    let mut call = client.append_stream(window).await?;
    let mut waiting: VecDeque<Instant> = VecDeque::new();
    let mut latencies = Latencies::default();
    let (mut rows, mut wire_bytes) = (0, 0);
    for (sequence, batch) in (opened.next_sequence..).zip(&batches) {
        if waiting.len() == window {
            rows += await_ack(&mut call, &mut waiting, &mut latencies).await?;
        }
        let sent_at = Instant::now();
        let stamp = v1::ProducerStamp {
            producer_id: opened.producer_id,
            epoch: opened.epoch,
            sequence,
            position: 0,
        };
        let request = request(&stream, Some(stamp), batch)?;
        wire_bytes += row_bytes(&request);
        if call.requests.send(request).await.is_err() {
            // The node has ended the call. The reason is in its responses.
            break;
        }
        waiting.push_back(sent_at);
    }
    while !waiting.is_empty() {
        rows += await_ack(&mut call, &mut waiting, &mut latencies).await?;
    }
    Ok((rows, wire_bytes, latencies))
}

/// Encodes a batch as an append request.
pub fn request(
    stream: &str,
    stamp: Option<v1::ProducerStamp>,
    rows: &Rows,
) -> Result<v1::AppendRequest> {
    match rows {
        Rows::Arrow(batch) => client::arrow_request(stream, stamp, batch),
        Rows::Json(lines) => Ok(client::json_request(stream, stamp, lines.concat())),
    }
}

fn row_bytes(request: &v1::AppendRequest) -> u64 {
    match &request.rows {
        Some(v1::append_request::Rows::ArrowIpc(bytes) | v1::append_request::Rows::Json(bytes)) => {
            bytes.len() as u64
        }
        None => 0,
    }
}

async fn await_ack(
    call: &mut AppendStream,
    waiting: &mut VecDeque<Instant>,
    latencies: &mut Latencies,
) -> Result<u64> {
    let ack = read_ack(call).await?;
    let sent_at = waiting.pop_front().context("received an ack without a request")?;
    latencies.add(sent_at.elapsed());
    Ok(ack.event_count)
}

/// Reads the next ack of a call.
pub async fn read_ack(call: &mut AppendStream) -> Result<v1::AppendResponse> {
    let response = call.responses.message().await?.context("the node closed the call")?;
    match response.answer {
        Some(v1::append_stream_response::Answer::Ack(ack)) => Ok(ack),
        Some(v1::append_stream_response::Answer::Failure(failure)) => {
            bail!("code {}: {}", failure.code, failure.message)
        }
        None => bail!("empty response"),
    }
}

/// Waits up to `wait_max` until all events of a stream are sealed. Returns the sealed fraction.
pub async fn wait_sealed(client: &Client, stream: &str, wait_max: Duration) -> Result<f64> {
    let sql = format!("SELECT * FROM system.partitions WHERE stream = '{stream}'");
    let deadline = Instant::now() + wait_max;
    let mut poll = tokio::time::interval(Duration::from_millis(250));
    loop {
        poll.tick().await;
        let result = client.query(&sql).await?;
        let ends: i64 = result.integers(result.column("end_offset")?)?.iter().sum();
        let sealed: i64 = result.integers(result.column("sealed_end")?)?.iter().sum();
        if sealed == ends || deadline < Instant::now() {
            return Ok(sealed as f64 / ends.max(1) as f64);
        }
    }
}
