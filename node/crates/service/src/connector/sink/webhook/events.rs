//! Follows a stream from the offsets in the ledger.

use std::collections::BTreeMap;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::stream::Frontier;
use alluvium_core::time::Time;
use alluvium_formats::sql::ddl;
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{Int32Type, Int64Type, TimestampMicrosecondType};
use serde_json::json;

use super::ledger::{Entries, Entry, Place, Updates};
use super::outbox::{Item, Outbox};
use crate::client::ClientContext;
use crate::connector::sink::coverage::kept_offsets;
use crate::connector::sink::files::frontier_text;
use crate::connector::sink::kafka::objects;
use crate::connector::task::{Result, Task};
use crate::subscription::{Message, Missed, Position, StreamRequest, subscribe};
use crate::view::Begin;

type Places = BTreeMap<PartitionNumber, Place>;

pub(super) async fn run(task: &Task, outbox: &mut Outbox<'_>, entries: &Entries) -> Result<()> {
    // The start is stored, so that what retention deletes from here on counts as missed.
    let mut places = Box::pin(start(task, entries)).await?;
    let mut updates = Updates::new();
    for (partition, place) in &places {
        updates.insert(entry_name(*partition), Some(Entry::Partition(*place)));
    }
    outbox.record(updates).await?;

    let stream = task.link.local.clone();
    let served = task.node.appends.stream(&stream).await?;
    let from = Position::Begin(Begin::Frontier { stream, frontier: frontier(&places), view: None });
    let request = StreamRequest { condition: String::new(), from, consumer: None };
    let owner = ClientContext::new(task.caller.clone(), None);
    let mut messages = Box::pin(subscribe(&task.node, &owner, served, request)).await?.messages;
    while let Some(message) = messages.recv().await {
        match message? {
            Message::Events(events, _) => send_events(task, outbox, &events, &mut places).await?,
            Message::Missed(missed) => send_missed(task, outbox, &missed, &mut places).await?,
        }
        if messages.is_empty() {
            task.reached(frontier_text(&frontier(&places)), None);
        }
    }
    Ok(())
}

/// Returns the place in each partition from which the sink goes on.
async fn start(task: &Task, entries: &Entries) -> Result<Places> {
    // A restore clears `is_following`.
    let may_be_restored = !task.status().is_following;
    let mut places = Places::new();
    for (partition, kept) in kept_offsets(task).await? {
        let mut place = Place { next: kept.start.0, appended_at: 0 };
        if let Some(Entry::Partition(stored)) = entries.get(&entry_name(partition)) {
            place = Place { next: stored.next.min(kept.end.0), ..*stored };
            if may_be_restored {
                place.next = first_unsent(task, partition, place).await?;
            }
        }
        places.insert(partition, place);
    }
    Ok(places)
}

/// Returns the offset of the first event that has not been sent. A restore may have given offsets
/// before `place` to new events, which are later than the last one that was sent.
async fn first_unsent(task: &Task, partition: PartitionNumber, place: Place) -> Result<u64> {
    let sql = format!(
        "SELECT min(_offset) FROM {} WHERE _partition = {} AND _offset < {} \
         AND round(extract(epoch FROM _appended_at) * 1000000) > {}",
        ddl::qualified(&task.link.local),
        partition.0,
        place.next,
        place.appended_at
    );
    let batches = task.query(&sql).await?.collect().await?;
    let offsets = batches.iter().flat_map(|rows| rows.column(0).as_primitive::<Int64Type>());
    Ok(offsets.flatten().next().map_or(place.next, i64::cast_unsigned))
}

async fn send_events(
    task: &Task,
    outbox: &mut Outbox<'_>,
    events: &RecordBatch,
    places: &mut Places,
) -> Result<()> {
    if events.num_rows() == 0 {
        return Ok(());
    }
    let column = |name: &str| events.schema().index_of(name).map(|index| events.column(index));
    let partitions = column("_partition")?.as_primitive::<Int32Type>();
    let offsets = column("_offset")?.as_primitive::<Int64Type>();
    let times = column("_appended_at")?.as_primitive::<TimestampMicrosecondType>();
    task.reached(frontier_text(&frontier(places)), Some(Time(times.value(0))));

    let mut items = Vec::new();
    for (row, object) in objects(events)?.iter().enumerate() {
        let partition = PartitionNumber(partitions.value(row).cast_unsigned());
        let next = offsets.value(row).cast_unsigned() + 1;
        let place = Place { next, appended_at: times.value(row) };
        places.insert(partition, place);
        items.push(item(String::from_utf8_lossy(object).into_owned(), partition, place));
    }
    outbox.send("events", &items).await
}

/// Tells the endpoint and the operator about events that retention has deleted.
async fn send_missed(
    task: &Task,
    outbox: &mut Outbox<'_>,
    missed: &Missed,
    places: &mut Places,
) -> Result<()> {
    task.fail(&format!("{missed}; raise the stream's retention"));
    let Missed { partition, offsets } = missed;
    let place = places.entry(*partition).or_default();
    place.next = offsets.end.0;
    let range = json!({
        "partition": partition.0,
        "first_offset": offsets.start.0,
        "count": offsets.end.since(offsets.start),
    });
    outbox.send("missed", &[item(range.to_string(), *partition, *place)]).await
}

fn item(json: String, partition: PartitionNumber, place: Place) -> Item {
    Item { json, name: entry_name(partition), entry: Some(Entry::Partition(place)) }
}

fn entry_name(partition: PartitionNumber) -> String {
    format!("partition {}", partition.0)
}

fn frontier(places: &Places) -> Frontier {
    Frontier(places.iter().map(|(partition, place)| (*partition, Offset(place.next))).collect())
}
