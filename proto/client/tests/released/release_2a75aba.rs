//! A program against the crate of release `2a75aba`.
//!
//! It takes `Ack` apart with `..`, because release `6f120a5` added a field to it.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use alluvium_client::appender::{
    ATTEMPTS_MAX, Ack, AppendFailed, Appender, Batch, ProducerLife, WINDOW_BATCHES,
};
use alluvium_client::backup::{BackupFiles, Offered, OfferedPartition, OfferedSegment};
use alluvium_client::cluster::{NodeChange, NodeInfo, NodeStatus, StreamStatus};
use alluvium_client::producer::{BATCH_BYTES_MAX, BATCH_EVENTS_MAX};
use alluvium_client::{
    Answer, Authorization, BadFrontier, Begin, Change, Changes, Client, ClientError, Found,
    Freshness, Frontier, Lookup, Part, Producer, Retry, Rows, Summary, Tls, stays_here,
};
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use bytes::Bytes;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

pub async fn run(addr: &str) -> Outcome {
    let client: Client = Client::connect(addr).await?;
    let login = Authorization::basic("ann", "secret");
    let _: (Option<&str>, bool) = (login.header(), stays_here(client.addr()));
    let tls = Tls::trusting(b"ca").showing(b"certificate", b"key");
    let client = Client::connect_with(addr, Some(tls), login).await?;

    let batch = query(&client).await?;
    let written = produce(&client, &batch).await?;
    append(&client, &batch).await?;
    look_up(&client, written).await?;
    administer(&client).await?;
    // A client and its calls can move to another task.
    let copy = client.clone();
    Ok(tokio::spawn(async move { back_up(&copy).await }).await??)
}

pub fn describe(error: ClientError) -> String {
    let _: Duration = match error.retry() {
        Retry::Never => Duration::MAX,
        Retry::After(wait) => wait,
    };
    match error {
        ClientError::BadAddress { addr } | ClientError::NoNode { addr } => addr,
        ClientError::NotTrusted { addr, reason }
        | ClientError::Unanswered { addr, reason }
        | ClientError::Broken { addr, reason }
        | ClientError::Garbled { addr, reason } => addr + &reason,
        ClientError::Refused { message, retry } => format!("{message} {retry:?}"),
    }
}

async fn query(client: &Client) -> Outcome<RecordBatch> {
    let mut answer: Answer = client.query("SELECT 1", &Freshness::default()).await?;
    while let Some(part) = answer.next().await? {
        match part {
            Part::Schema(schema) => drop::<SchemaRef>(schema),
            Part::Rows(rows) => drop::<RecordBatch>(rows),
            Part::Summary(Summary { as_of, row_count, elapsed, tag }) => {
                let _: (Vec<Frontier>, u64, Duration, String) = (as_of, row_count, elapsed, tag);
            }
        }
    }
    let answer = client.query("SELECT 1", &Freshness::Latest).await?;
    let (mut batches, _): (Vec<RecordBatch>, Summary) = answer.collect().await?;
    Ok(batches.pop().ok_or("no rows")?)
}

async fn produce(client: &Client, batch: &RecordBatch) -> Outcome<Frontier> {
    let _: (u64, usize) = (BATCH_EVENTS_MAX, BATCH_BYTES_MAX);
    let mut producer: Producer = client.producer("loader", "rides").await?;
    let _: u64 = producer.position();
    producer.append(batch).await?;
    producer.append_json("{}").await?;
    let mut written = Frontier::start_of("rides");
    written.merge(&producer.flush().await?);
    let Frontier { stream, offsets, view } =
        written.to_string().parse().map_err(|BadFrontier { reason }| reason)?;
    let _: (String, BTreeMap<u32, u64>, Option<u64>) = (stream, offsets, view);
    Ok(written)
}

async fn append(client: &Client, batch: &RecordBatch) -> Outcome {
    let _: (usize, u32) = (WINDOW_BATCHES, ATTEMPTS_MAX);
    let life = client.open_producer("loader", "rides").await?;
    let ProducerLife { producer_id, epoch, next_sequence, position, next_position } = life;
    let _: (u64, u32, Option<u64>) = (producer_id, epoch, next_position);
    let mut appender = Appender::new(client, "rides", life);
    let _: tokio::sync::watch::Receiver<Option<ClientError>> = appender.trouble();
    let rows = Rows::arrow(batch)?;
    let (Rows::Json(bytes) | Rows::ArrowIpc(bytes)) = &rows;
    let _: &Bytes = bytes;
    let batch = Batch { sequence: next_sequence, position, event_count: 1_u64 };
    let _: Option<Ack> = appender.append(batch, rows).await?;
    match appender.next_ack().await {
        Ok(Some(Ack { batch, frontier, duplicate, .. })) => {
            let _: (Batch, Frontier, bool) = (batch, frontier, duplicate);
        }
        Ok(None) => {}
        Err(AppendFailed { batch, reason }) => drop::<(Batch, ClientError)>((batch, reason)),
    }
    Ok(())
}

async fn look_up(client: &Client, written: Frontier) -> Outcome {
    let Lookup { view, keys, limit, columns, freshness, as_it_is } =
        Lookup::of("costs", Rows::json("{}"));
    let _: (&String, u32, &Vec<String>, bool) = (&view, limit, &columns, as_it_is);
    let freshness = match freshness {
        Freshness::Latest => Freshness::AtLeast(vec![written]),
        Freshness::AtLeast(frontiers) | Freshness::AsOf(frontiers) => Freshness::AsOf(frontiers),
        Freshness::MaxStaleness(age) => Freshness::MaxStaleness(age + Duration::from_secs(1)),
    };
    let lookup = Lookup { view, keys, limit, columns, freshness, as_it_is };
    let _: Found<Bytes> = client.lookup_json(lookup.clone()).await?;
    let Found { rows, frontier } = client.lookup(lookup).await?;
    drop::<RecordBatch>(rows);
    let from = Begin::After(frontier);
    let (Begin::Now | Begin::Snapshot | Begin::After(_)) = from;
    let mut changes: Changes = client.subscribe("costs", "cost > 1", &from).await?;
    match changes.next().await? {
        Change::Schema(schema) => drop::<SchemaRef>(schema),
        Change::Rows { rows, frontier } => {
            let _: (Option<RecordBatch>, Option<Frontier>) = (rows, frontier);
        }
    }
    Ok(())
}

async fn administer(client: &Client) -> Outcome {
    let NodeStatus {
        version,
        node_id,
        cluster_id,
        name,
        client_addr,
        peer_addr,
        http_addr,
        uptime,
        streams,
        memory_bytes,
        disk_bytes,
        warnings,
        nodes,
        partitions_at_risk,
    } = client.status().await?;
    let _: [String; 6] = [version, cluster_id, name, client_addr, peer_addr, http_addr];
    let _: [u64; 4] = [node_id, memory_bytes, disk_bytes, partitions_at_risk];
    let _: (Duration, Vec<String>, Vec<NodeInfo>) = (uptime, warnings, nodes);
    for stream in streams {
        let StreamStatus {
            name,
            partitions,
            event_count,
            segment_count,
            segment_bytes,
            tail_bytes,
        } = stream;
        let _: (String, u32) = (name, partitions);
        let _: [u64; 4] = [event_count, segment_count, segment_bytes, tail_bytes];
    }
    for node in client.nodes().await? {
        let NodeInfo {
            node_id,
            name,
            state,
            alive,
            client_addr,
            peer_addr,
            locality,
            replicas,
            owned,
            leads_meta,
            keeps,
        } = node;
        let _: ([u64; 3], [bool; 2]) = ([node_id, replicas, owned], [alive, leads_meta]);
        let _: [String; 5] = [state, client_addr, peer_addr, locality, keeps];
        let change = NodeChange::Drain;
        let (NodeChange::Drain | NodeChange::Decommission | NodeChange::Activate) = change;
        let _: Option<NodeInfo> = client.change_node(&name, change).await?;
    }
    Ok(())
}

async fn back_up(client: &Client) -> Result<(), ClientError> {
    let (offered, mut files): (Offered, BackupFiles) = client.back_up().await?;
    let Offered { cluster_id, catalogue, partitions } = offered;
    let _: (String, Bytes) = (cluster_id, catalogue);
    for (group, OfferedPartition { index, term, state, start, end, segments }) in partitions {
        let _: ([u64; 4], Bytes) = ([index, term, start, end], state);
        for OfferedSegment { id, first, end, file_bytes, file_crc, row } in segments {
            let _: ([u64; 3], u32, Bytes) = ([first, end, file_bytes], file_crc, row);
            files.ask(group, id).await?;
            let _: Bytes = files.read().await?;
        }
    }
    Ok(())
}
