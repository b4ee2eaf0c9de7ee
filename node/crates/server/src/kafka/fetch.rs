//! Fetch and ListOffsets.
//!
//! A raw stream returns the bytes that it was given, and any other its rows as JSON. A record's
//! offset is its `_offset`. Events that a row policy hides leave gaps, as compaction does.
//! A view returns the changes in its log.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_connectors::kafka::{Record, raw};
use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::schema::ColumnType::{Date, Timestamp, TimestampTz};
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::columns::{APPENDED_AT, OFFSET, UTC};
use alluvium_formats::print::to_record_values;
use alluvium_formats::sql::ddl;
use alluvium_query::SqlError;
use alluvium_query::host::Freshness;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_service::change_log;
use alluvium_service::connector::is_mirror;
use alluvium_service::subscription::reader::{PartitionReader, Read, held_offsets};
use arrow::array::{AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type, TimeUnit, TimestampMicrosecondType};
use bytes::Bytes;
use futures::future::select_all;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{
    FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse,
};

use super::compression::Codec;
use super::refusal::{Refusal, Result, code};
use super::topics::{self, Topics};
use super::{delete_records, records};

/// The most bytes of records in a response, besides its last record.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The longest wait for a first record, and the longest time for which a Fetch reads nothing. A
/// read also notices that a partition has moved or that the node is cut off.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// The longest wait for `min_bytes`.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// A Fetch that has too few bytes pauses for this multiple of the time that it took to read them.
const REREAD_PAUSE_FACTOR: u32 = 20;

/// The size that is assumed for a record besides its key, value and headers.
const RECORD_BYTES: usize = 16;

/// The times with which ListOffsets asks for the ends of a partition.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// The time with which it asks for the record with the greatest timestamp.
const NEWEST: i64 = -3;

/// The times with which it asks about Kafka's tiered storage. All records count as local.
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// The readers of the partitions in a connection's latest Fetch, which the next one continues.
#[derive(Default)]
pub(super) struct Cursors(BTreeMap<(StreamId, PartitionNumber), Cursor>);

struct Cursor {
    reader: PartitionReader,
    is_view: bool,
    /// The records that were read and did not fit the last response, and the offsets they cover.
    left: (Range<Offset>, Vec<Record>),
    /// The end that the partition's owner last reported. This node may not have reached it.
    confirmed: Option<Offset>,
    /// True if the last read took all records that the partition had.
    is_at_end: bool,
}

impl Cursors {
    /// Responds once there are `min_bytes` of records, more than fit, or an error.
    pub async fn fetch(
        &mut self,
        topics: &Topics,
        request: FetchRequest,
        version: i16,
    ) -> FetchResponse {
        let asked = Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0));
        let bytes_min = usize::try_from(request.min_bytes).unwrap_or(0).max(1);
        let watch = Stopwatch::start();
        loop {
            let reading = Stopwatch::start();
            let responses = self.read(topics, &request, version).await;
            let partitions = || responses.iter().flat_map(|topic| &topic.partitions);
            let bytes: usize =
                partitions().filter_map(|it| it.records.as_ref()).map(Bytes::len).sum();
            let is_full = bytes != 0 && self.0.values().any(|cursor| !cursor.is_at_end);
            let has_error = partitions().any(|it| it.error_code != 0);
            let wait = asked.min(if bytes == 0 { IDLE_MAX } else { WAIT_MAX });
            let left = wait.saturating_sub(watch.elapsed());
            if left.is_zero() || bytes_min <= bytes || is_full || has_error {
                return FetchResponse::default().with_responses(responses);
            }

            // The records are read again after the wait, so that they take no memory meanwhile.
            drop(responses);
            let pause = (bytes != 0).then(|| REREAD_PAUSE_FACTOR * reading.elapsed());
            drop(tokio::time::timeout(left.min(IDLE_MAX), self.changed(pause)).await);
        }
    }

    /// Waits until some partition may have more records, and for at least `pause`.
    async fn changed(&mut self, pause: Option<Duration>) {
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
        if self.0.is_empty() {
            return std::future::pending().await;
        }
        select_all(self.0.values_mut().map(|cursor| Box::pin(cursor.reader.changed()))).await;
    }

    async fn read(
        &mut self,
        topics: &Topics,
        request: &FetchRequest,
        version: i16,
    ) -> Vec<FetchableTopicResponse> {
        let mut room = usize::try_from(request.max_bytes).unwrap_or(0).clamp(1, RESPONSE_BYTES_MAX);
        let (mut before, mut responses) = (std::mem::take(&mut self.0), Vec::new());
        for topic in &request.topics {
            let (served, mut partitions) = (topics.open_to_read(&topic.topic).await, Vec::new());
            for asked in &topic.partitions {
                let read = async {
                    let served = served.as_ref().map_err(Refusal::clone)?;
                    let key = (served.stream.id, topics::partition(served, asked.partition)?);
                    let open = before.remove(&key).filter(|it| it.reader.present().is_ok());
                    let mut cursor = open.unwrap_or_else(|| Cursor::new(topics, served, key.1));
                    let data = cursor.read(topics, (served, key.1), asked, &mut room).await?;
                    self.0.insert(key, cursor);
                    compressed(data, Codec::of(served.stream.definition.schema.topic(), version))
                        .await
                };
                let read: Result<PartitionData> = read.await;
                let failed = PartitionData::default().with_error_code(code(&read));
                let failed = failed.with_high_watermark(-1).with_records(Some(Bytes::new()));
                partitions.push(read.unwrap_or(failed).with_partition_index(asked.partition));
            }
            let response = FetchableTopicResponse::default().with_topic(topic.topic.clone());
            responses.push(response.with_partitions(partitions));
        }
        responses
    }
}

impl Cursor {
    fn new(topics: &Topics, served: &Arc<ServedStream>, partition: PartitionNumber) -> Cursor {
        let is_view = topics.is_view(served);
        let reader =
            PartitionReader::new(topics.node(), &topics.reader(is_view), served, partition);
        Cursor { reader, is_view, left: Default::default(), confirmed: None, is_at_end: false }
    }

    async fn read(
        &mut self,
        topics: &Topics,
        (served, partition): (&Arc<ServedStream>, PartitionNumber),
        asked: &FetchPartition,
        room: &mut usize,
    ) -> Result<PartitionData> {
        let out_of_range = || Refusal::new(Code::OffsetOutOfRange, "no such offset");
        let first = Offset(asked.fetch_offset.try_into().map_err(|_| out_of_range())?);
        // The local replica may lag behind the broker from which the client has its offset.
        let known = self.reader.known()?.end;
        let confirmed = match self.confirmed.filter(|end| first <= known.max(*end)) {
            Some(end) => end,
            None => *self.confirmed.insert(held_offsets(served, partition).await?.end),
        };
        // A group can arrive at a mirror before the records that it has read in Kafka.
        let is_beyond = known.max(confirmed) < first && !is_mirror(topics.node(), &served.stream);
        let deleted_end = delete_records::start(topics, served, partition);
        let has_append_times = served.stream.definition.schema.topic().has_append_times();
        if is_beyond || first < deleted_end {
            return Err(out_of_range());
        }
        let limit = usize::try_from(asked.partition_max_bytes).unwrap_or(0).max(1).min(*room);
        let (mut next, mut bytes) = (first, Vec::new());
        self.is_at_end = false;
        while bytes.len() < limit {
            if self.left.0.start != next || self.left.0.is_empty() {
                self.left = match self.reader.read(next).await? {
                    Read::Events { rows, next: end } if self.is_view => {
                        let log = &served.stream.definition.name;
                        let records =
                            change_log::topic::records(topics.node(), &topics.by, log, &rows);
                        (next..end, Box::pin(records).await?)
                    }
                    Read::Events { rows, next: end } => {
                        (next..end, records_of(&served.stream.definition, &rows)?)
                    }
                    Read::Deleted { .. } if next == first => return Err(out_of_range()),
                    Read::Deleted { .. } => break,
                    Read::Pending => {
                        self.is_at_end = true;
                        break;
                    }
                };
            }
            let is_hidden = self.left.1.is_empty();
            next = self.encode(&mut bytes, limit, has_append_times);
            // A long run of hidden events must not hold up the response.
            let is_full = self
                .left
                .1
                .first()
                .is_some_and(|record| limit < bytes.len() + RECORD_BYTES + record.byte_count());
            if is_hidden || is_full {
                break;
            }
        }
        if bytes.is_empty() {
            let cut_off = |reason| Refusal::new(Code::NotLeaderOrFollower, reason);
            topics.node().availability().map_err(cut_off)?;
        }
        *room = room.saturating_sub(bytes.len());
        let held = self.reader.peek();
        let end = held.end.max(confirmed).max(next).0.cast_signed();
        let data = PartitionData::default().with_high_watermark(end).with_last_stable_offset(end);
        Ok(data
            .with_log_start_offset(held.start.max(deleted_end).0.cast_signed())
            .with_records(Some(bytes.into())))
    }

    /// Encodes the records that fit, and at least one. Returns the offset after them.
    fn encode(&mut self, out: &mut Vec<u8>, limit: usize, has_append_times: bool) -> Offset {
        let ((offsets, records), mut byte_count) = (&mut self.left, out.len());
        // A batch has one append time, and its offsets lie within 31 bits. Clients skip to its
        // first.
        let time = records.first().and_then(|record| record.timestamp);
        offsets.start = Offset(
            records.first().map_or(offsets.end.0 - 1, |record| record.offset.cast_unsigned()),
        );
        let end_max = offsets.start.advance(i32::MAX as u64);
        let fits = |record: &&Record| {
            byte_count += RECORD_BYTES + record.byte_count();
            byte_count <= limit
                && record.offset.cast_unsigned() < end_max.0
                && (!has_append_times || record.timestamp == time)
        };
        let count = records.iter().take_while(fits).count().max(1).min(records.len());
        let end =
            records.get(count).map_or(offsets.end, |next| Offset(next.offset.cast_unsigned()));
        let end = end.min(end_max);
        let batch_start = out.len();
        records::encode(
            out,
            (offsets.start.0.cast_signed(), end.0.cast_signed()),
            &records[..count],
        );
        if has_append_times {
            records::mark_append_time(&mut out[batch_start..]);
        }
        records.drain(..count);
        offsets.start = end;
        end
    }
}

/// Compresses the records of a partition, on a thread that may block.
async fn compressed(data: PartitionData, codec: Option<Codec>) -> Result<PartitionData> {
    let batches = data.records.clone().filter(|batches| !batches.is_empty());
    let Some((codec, batches)) = codec.zip(batches) else { return Ok(data) };
    let packed = tokio::task::spawn_blocking(move || records::compress(&batches, codec)).await;
    let packed = packed.map_err(SqlError::unavailable)?.map_err(SqlError::unavailable)?;
    Ok(data.with_records(Some(packed.into())))
}

/// Returns the column that holds the timestamps of records, where it is not null.
fn time_column(definition: &StreamDefinition) -> &str {
    let schema = &definition.schema;
    let index = if schema.is_raw() {
        schema.position("timestamp")
    } else {
        definition.event_time.filter(|_| !schema.topic().has_append_times())
    };
    let column = index.map(|index| &schema.columns()[index]);
    let column =
        column.filter(|column| matches!(column.column_type, Date | Timestamp | TimestampTz));
    column.map_or(APPENDED_AT, |column| &column.name)
}

fn records_of(
    definition: &StreamDefinition,
    rows: &RecordBatch,
) -> std::result::Result<Vec<Record>, SqlError> {
    let column = |name| rows.schema_ref().index_of(name).map(|index| rows.column(index));
    let times =
        |name| cast(column(name)?, &DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into())));
    let times = [times(time_column(definition))?, times(APPENDED_AT)?];
    let [own, appended] = times.each_ref().map(|it| it.as_primitive::<TimestampMicrosecondType>());
    let offsets = column(OFFSET)?.as_primitive::<Int64Type>().values();
    let records = offsets.iter().zip(own.iter().zip(appended)).map(|(&offset, (own, appended))| {
        let timestamp = own.or(appended).map(|micros| micros.div_euclid(1_000));
        Record { offset, timestamp, ..Record::default() }
    });
    let mut records: Vec<Record> = records.collect();
    if definition.schema.is_raw() {
        raw::fill(&mut records, rows);
        return Ok(records);
    }
    let rows = rows.project(&Vec::from_iter(0..definition.schema.columns().len()))?;
    let text = Bytes::from(to_record_values(&rows)?);
    for (record, line) in records.iter_mut().zip(text.split(|byte| *byte == b'\n')) {
        record.value = Some(text.slice_ref(line));
    }
    Ok(records)
}

pub(super) async fn list_offsets(
    topics: &Topics,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let mut responses = Vec::new();
    for topic in request.topics {
        let (served, mut partitions) = (topics.open_to_read(&topic.name).await, Vec::new());
        for asked in topic.partitions {
            let found = match &served {
                Ok(served) => {
                    offset_at(topics, served, asked.partition_index, asked.timestamp).await
                }
                Err(refusal) => Err(refusal.clone()),
            };
            let response = ListOffsetsPartitionResponse::default().with_error_code(code(&found));
            let (offset, time) = found.unwrap_or((-1, -1));
            let response = response.with_offset(offset).with_timestamp(time);
            partitions.push(response.with_partition_index(asked.partition_index));
        }
        let response = ListOffsetsTopicResponse::default().with_name(topic.name);
        responses.push(response.with_partitions(partitions));
    }
    ListOffsetsResponse::default().with_topics(responses)
}

/// Returns the offset and the timestamp of the first record at or after a time, or -1 for both.
async fn offset_at(
    topics: &Topics,
    served: &ServedStream,
    index: i32,
    time: i64,
) -> Result<(i64, i64)> {
    let (partition, definition) = (topics::partition(served, index)?, &served.stream.definition);
    if time == LATEST_TIERED {
        return Ok((-1, -1));
    }
    let deleted_end = delete_records::start(topics, served, partition);
    if let LATEST | EARLIEST | EARLIEST_LOCAL = time {
        let held = held_offsets(served, partition).await?;
        return Ok((
            if time == LATEST { held.end } else { held.start.max(deleted_end) }.0.cast_signed(),
            -1,
        ));
    }
    let own =
        format!("coalesce({}::timestamptz, _appended_at)", ddl::name(time_column(definition)));
    let order = if time == NEWEST { "ms DESC, _offset" } else { "_offset" };
    let sql = format!(
        "SELECT _offset, ms FROM (SELECT _offset, arrow_cast({own}, 'Int64') / 1000 AS ms FROM {} \
         WHERE _partition = {partition} AND _offset >= {deleted_end}) \
         AS records WHERE ms >= {time} ORDER BY {order} LIMIT 1",
        ddl::qualified(&definition.name)
    );
    let engine = topics.node().statements.engine(&topics.reader(topics.is_view(served)).caller);
    let batches = engine.run(&sql, Freshness::Linearizable).await?.collect().await?;
    let number = |rows: &RecordBatch, at| rows.column(at).as_primitive::<Int64Type>().value(0);
    let found = batches.iter().find(|rows| rows.num_rows() != 0);
    Ok(found.map_or((-1, -1), |rows| (number(rows, 0), number(rows, 1))))
}
