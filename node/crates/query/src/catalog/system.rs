//! System tables and `SHOW STREAMS`, built from the rows that the host reports.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::foreign::ForeignObject;
use alluvium_core::meta::DroppedStream;
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::schema::UnknownFields;
use alluvium_core::stream::{Stream, StreamCatalog, StreamDefinition};
use alluvium_core::time::Time;
use alluvium_core::view::ViewCatalog;
use alluvium_formats::sql::ddl::{locality_text, retention_text, unknown_fields_text};
use alluvium_formats::suggest;
use alluvium_sql::error::{SqlError, type_names};
use arrow::array::{
    ArrayRef, BooleanArray, Int32Array, Int64Array, ListBuilder, RecordBatch, StringArray,
    StringBuilder, TimestampMicrosecondArray,
};
use arrow::datatypes::{Field, Schema};

use super::{access_tables, consumer_table, foreign_tables, transaction_table};
use crate::host::{
    Host, MoveRow, NodeRow, PartitionRow, ProducerRow, QuarantineRow, QueryRow, SegmentRow,
    ViewRow, outdated_notice,
};
use crate::integers::{to_i32, to_i64};
use crate::rights::Rights;

/// The tables of schema `system`. A table's position determines its oid, so new ones go last.
pub(crate) const TABLES: [&str; 22] = [
    "grants",
    "moves",
    "nodes",
    "partitions",
    "policies",
    "producers",
    "quarantine",
    "queries",
    "segments",
    "streams",
    "users",
    "views",
    "dropped_streams",
    "secrets",
    "servers",
    "foreign_tables",
    "sources",
    "sinks",
    "consumers",
    "transactions",
    "source_tables",
    "functions",
];

/// Reads a table of schema `system`. Tables about streams and views are filtered to those that the
/// caller may read. Tables about the cluster require the `OPERATE` privilege.
pub(crate) async fn table(
    host: &dyn Host,
    catalog: &StreamCatalog,
    rights: &Rights,
    name: &str,
) -> Result<RecordBatch, SqlError> {
    if let Some(kind) = foreign_tables::kind_in(name) {
        let runner = |link: &ForeignObject| host.link_runner(link);
        return foreign_tables::table(kind, &host.foreign(), rights, host.now(), &runner);
    }
    let operates = || rights.on_cluster(Privilege::Operate);
    let sees = |name: &str| rights.sees(name);
    match name {
        "source_tables" => foreign_tables::source_tables(&host.foreign(), rights),
        "streams" => {
            let seen = catalog.iter().filter(|(name, _)| sees(name));
            let seen = seen.map(|(name, stream)| (name.clone(), Arc::clone(stream))).collect();
            streams(&Arc::new(seen), &host.partitions().await?)
        }
        "dropped_streams" => {
            dropped_streams(&filtered(host.dropped_streams(), |it| sees(&it.key())))
        }
        "partitions" => partitions(&filtered(host.partitions().await?, |row| sees(&row.stream))),
        "nodes" => {
            operates()?;
            nodes(&host.nodes().await?)
        }
        "moves" => {
            operates()?;
            moves(&host.moves().await?)
        }
        "producers" => producers(&filtered(host.producers().await?, |row| sees(&row.stream))),
        "segments" => segments(&filtered(host.segments().await?, |row| sees(&row.stream))),
        "views" => {
            let rows = filtered(host.view_rows().await?, |row| sees(&row.view));
            views(&rows, &host.views())
        }
        // These rows contain event data, which row policies may hide.
        "quarantine" => {
            let rows = host.quarantine_rows().await?;
            // The row of a dataflow lists all its inputs.
            quarantine(&filtered(rows, |row| row.stream.split(", ").all(|it| rights.sees_all(it))))
        }
        // Statement texts can contain data.
        "queries" => {
            let shows_all = operates().is_ok();
            let rows = host.queries().await;
            queries(&filtered(rows, |row| shows_all || row.caller == *rights.caller()))
        }
        "consumers" => consumer_table::table(host.consumers().await?, rights),
        "transactions" => transaction_table::table(&transaction_table::visible(host, rights).await),
        "users" => access_tables::users(rights, false),
        "grants" => access_tables::grants(rights, catalog, &host.views()),
        "policies" => access_tables::policies(rights),
        _ => {
            let hint = suggest::hint(name, TABLES.into_iter());
            let known = TABLES.join(", ");
            Err(SqlError::not_found(format!(
                "table \"system.{name}\" does not exist{hint}; the system tables are {known}"
            )))
        }
    }
}

/// Returns an empty table of schema `system`, without calling the host.
pub(crate) fn empty_table(name: &str) -> Result<RecordBatch, SqlError> {
    if let Some(kind) = foreign_tables::kind_in(name) {
        return foreign_tables::table(kind, &Arc::default(), &no_rights(), Time(0), &|_| None);
    }
    match name {
        "source_tables" => foreign_tables::source_tables(&Arc::default(), &no_rights()),
        "streams" => streams(&StreamCatalog::default(), &[]),
        "dropped_streams" => dropped_streams(&[]),
        "partitions" => partitions(&[]),
        "nodes" => nodes(&[]),
        "moves" => moves(&[]),
        "producers" => producers(&[]),
        "segments" => segments(&[]),
        "views" => views(&[], &ViewCatalog::default()),
        "quarantine" => quarantine(&[]),
        "queries" => queries(&[]),
        "transactions" => transaction_table::table(&[]),
        "consumers" => consumer_table::table(Vec::new(), &no_rights()),
        "users" => access_tables::users(&no_rights(), false),
        "grants" => {
            access_tables::grants(&no_rights(), &StreamCatalog::default(), &ViewCatalog::default())
        }
        "policies" => access_tables::policies(&no_rights()),
        _ => Err(SqlError::not_found(format!("table \"system.{name}\" does not exist"))),
    }
}

fn filtered<T>(rows: Vec<T>, is_seen: impl Fn(&T) -> bool) -> Vec<T> {
    rows.into_iter().filter(is_seen).collect()
}

/// Returns the rights of a caller that holds no role and therefore sees none.
fn no_rights() -> Rights {
    Rights::new(Caller::Role("".into()), Arc::default())
}

/// Totals over the partitions of a stream.
#[derive(Default)]
struct Totals {
    events: i64,
    segment_count: i64,
    segment_bytes: i64,
    tail_bytes: i64,
}

fn streams(catalog: &StreamCatalog, partitions: &[PartitionRow]) -> Result<RecordBatch, SqlError> {
    let mut sums: BTreeMap<&str, Totals> = BTreeMap::new();
    for row in partitions {
        let sum = sums.entry(&row.stream).or_default();
        sum.events += signed(row.end.since(row.start));
        sum.segment_count += signed(row.segment_count);
        sum.segment_bytes += signed(row.segment_bytes);
        sum.tail_bytes += signed(row.tail_bytes);
    }
    let none = Totals::default();
    let of = |stream: &Arc<Stream>, field: fn(&Totals) -> i64| {
        field(sums.get(stream.definition.name.as_str()).unwrap_or(&none))
    };
    let list: Vec<&Arc<Stream>> = catalog.values().collect();
    let definitions = || list.iter().map(|stream| &stream.definition);
    let schemas = || definitions().map(|definition| &definition.schema);
    let policies = || schemas().map(|schema| &schema.input().unknown_fields);
    let keep_columns = policies().map(|policy| match policy {
        UnknownFields::Keep { column } => Some(column.clone()),
        UnknownFields::Refuse | UnknownFields::Ignore | UnknownFields::Add { .. } => None,
    });
    let column_limits = policies().map(|policy| match policy {
        UnknownFields::Add { columns_max } => Some(u64::from(*columns_max)),
        UnknownFields::Refuse | UnknownFields::Ignore | UnknownFields::Keep { .. } => None,
    });
    let big = |field: fn(&Totals) -> i64| big(list.iter().map(|stream| of(stream, field)));
    Rows::default()
        .add("name", text(definitions().map(|definition| definition.name.clone())))
        .add("stream_id", self::big(list.iter().map(|stream| signed(stream.id.0))))
        .add("partitions", small(definitions().map(|definition| definition.partitions)))
        .add("events", big(|sums| sums.events))
        .add("segments", big(|sums| sums.segment_count))
        .add("segment_bytes", big(|sums| sums.segment_bytes))
        .add("tail_bytes", big(|sums| sums.tail_bytes))
        .add("partition_by", maybe_text(definitions().map(partition_by)))
        .add("event_time", maybe_text(definitions().map(event_time)))
        .add(
            "retention",
            text(definitions().map(|definition| retention_text(definition.retention))),
        )
        .add("replicas", small(definitions().map(|definition| definition.replicas)))
        .add("survive", text(definitions().map(|definition| definition.survive.name().to_owned())))
        .add("locality", maybe_text(definitions().map(locality_text)))
        .add("created_at", time(list.iter().map(|stream| Some(stream.created_at))))
        .add("unknown_fields", text(policies().map(|it| unknown_fields_text(it).to_owned())))
        .add("unknown_fields_column", maybe_text(keep_columns))
        .add("columns_max", maybe_big(column_limits))
        .add("dead_letters", maybe_text(definitions().map(|it| dead_letters(it, catalog))))
        .add("dropped_columns", text_lists(schemas().map(|schema| schema.dropped_names())))
        .add("former_names", text_lists(schemas().map(|schema| schema.former_stream_names())))
        .add("topic", maybe_text(schemas().map(|schema| schema.topic().name.clone())))
        .build()
}

/// Returns the present name of a stream's dead-letter table, which may have been renamed.
fn dead_letters(definition: &StreamDefinition, catalog: &StreamCatalog) -> Option<String> {
    let name = definition.schema.input().dead_letters.as_ref()?;
    let renamed = catalog.values().filter(|stream| {
        !catalog.contains_key(name) && stream.definition.schema.former_stream_names().contains(name)
    });
    Some(renamed.max_by_key(|it| it.id).map_or(name, |it| &it.definition.name).clone())
}

fn partition_by(definition: &StreamDefinition) -> Option<String> {
    let columns = definition.schema.columns();
    let names = definition.partition_by.iter().filter_map(|&index| columns.get(index));
    let names: Vec<&str> = names.map(|column| column.name.as_str()).collect();
    if names.is_empty() { None } else { Some(names.join(", ")) }
}

fn event_time(definition: &StreamDefinition) -> Option<String> {
    let column = definition.schema.columns().get(definition.event_time?)?;
    Some(column.name.clone())
}

fn dropped_streams(rows: &[DroppedStream]) -> Result<RecordBatch, SqlError> {
    Rows::default()
        .add("name", text(rows.iter().map(|row| row.stream.definition.name.clone())))
        .add("dropped_at", time(rows.iter().map(|row| Some(row.dropped_at))))
        .add("purge_at", time(rows.iter().map(|row| Some(row.purge_at))))
        .add("partitions", small(rows.iter().map(|row| row.stream.definition.partitions)))
        .build()
}

fn partitions(rows: &[PartitionRow]) -> Result<RecordBatch, SqlError> {
    Rows::default()
        .add("stream", text(rows.iter().map(|row| row.stream.clone())))
        .add("partition", partition(rows.iter().map(|row| row.partition)))
        .add("group_id", big(rows.iter().map(|row| signed(row.group))))
        .add("owner", big(rows.iter().map(|row| signed(row.owner))))
        .add("term", big(rows.iter().map(|row| signed(row.term))))
        .add("state", text(rows.iter().map(|row| row.state.clone())))
        .add("replicas", text(rows.iter().map(|row| list(&row.replicas))))
        .add("lag", maybe_big(rows.iter().map(|row| row.lag)))
        .add("start_offset", big(rows.iter().map(|row| to_i64(row.start))))
        .add("end_offset", big(rows.iter().map(|row| to_i64(row.end))))
        .add("events", big(rows.iter().map(|row| signed(row.end.since(row.start)))))
        .add("sealed_end", big(rows.iter().map(|row| to_i64(row.sealed_end))))
        .add("tail_bytes", big(rows.iter().map(|row| signed(row.tail_bytes))))
        .add("segments", big(rows.iter().map(|row| signed(row.segment_count))))
        .add("segment_bytes", big(rows.iter().map(|row| signed(row.segment_bytes))))
        .add("damaged", text(rows.iter().map(|row| list(&row.damaged))))
        .build()
}

fn nodes(rows: &[NodeRow]) -> Result<RecordBatch, SqlError> {
    let words = |field: fn(&NodeRow) -> &String| text(rows.iter().map(|row| field(row).clone()));
    Rows::default()
        .add("node", big(rows.iter().map(|row| signed(row.node))))
        .add("name", words(|row| &row.name))
        .add("state", words(|row| &row.state))
        .add("alive", flag(rows.iter().map(|row| row.alive)))
        .add("client", words(|row| &row.client))
        .add("peer", words(|row| &row.peer))
        .add("http", words(|row| &row.http))
        .add("pg", words(|row| &row.pg))
        .add("locality", words(|row| &row.locality))
        .add("replicas", big(rows.iter().map(|row| signed(row.replicas))))
        .add("owned", big(rows.iter().map(|row| signed(row.owned))))
        .add("leads_meta", flag(rows.iter().map(|row| row.leads_meta)))
        .add("cluster_version", big(rows.iter().map(|row| i64::from(row.cluster_version))))
        .add("max_cluster_version", big(rows.iter().map(|row| i64::from(row.max_cluster_version))))
        .build()
}

fn moves(rows: &[MoveRow]) -> Result<RecordBatch, SqlError> {
    Rows::default()
        .add("stream", text(rows.iter().map(|row| row.stream.clone())))
        .add("partition", partition(rows.iter().map(|row| row.partition)))
        .add("group_id", big(rows.iter().map(|row| signed(row.group))))
        .add("replicas", text(rows.iter().map(|row| list(&row.replicas))))
        .add("wanted", text(rows.iter().map(|row| list(&row.wanted))))
        .add("owner_wanted", big(rows.iter().map(|row| signed(row.owner_wanted))))
        .build()
}

/// Formats ids as `1, 2, 3`.
fn list(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

pub(super) fn maybe_big(values: impl Iterator<Item = Option<u64>>) -> ArrayRef {
    Arc::new(values.map(|value| value.map(signed)).collect::<Int64Array>())
}

fn producers(rows: &[ProducerRow]) -> Result<RecordBatch, SqlError> {
    Rows::default()
        .add("producer", text(rows.iter().map(|row| row.producer.clone())))
        .add("producer_id", big(rows.iter().map(|row| signed(row.producer_id))))
        .add("stream", text(rows.iter().map(|row| row.stream.clone())))
        .add("partition", partition(rows.iter().map(|row| row.partition)))
        .add("epoch", big(rows.iter().map(|row| i64::from(row.epoch))))
        .add("last_sequence", big(rows.iter().map(|row| signed(row.last_sequence))))
        .add("position", big(rows.iter().map(|row| signed(row.position))))
        .add("last_appended_at", time(rows.iter().map(|row| Some(row.last_appended_at))))
        .build()
}

fn segments(rows: &[SegmentRow]) -> Result<RecordBatch, SqlError> {
    Rows::default()
        .add("stream", text(rows.iter().map(|row| row.stream.clone())))
        .add("partition", partition(rows.iter().map(|row| row.partition)))
        .add("segment_id", big(rows.iter().map(|row| signed(row.segment))))
        .add("first_offset", big(rows.iter().map(|row| to_i64(row.first))))
        .add("end_offset", big(rows.iter().map(|row| to_i64(row.end))))
        .add("events", big(rows.iter().map(|row| signed(row.event_count))))
        .add("file_bytes", big(rows.iter().map(|row| signed(row.file_bytes))))
        .add("level", big(rows.iter().map(|row| i64::from(row.level))))
        .add("event_time_min", time(rows.iter().map(|row| row.event_time_min)))
        .add("event_time_max", time(rows.iter().map(|row| row.event_time_max)))
        .add("created_at", time(rows.iter().map(|row| Some(row.created_at))))
        .add("file", text(rows.iter().map(|row| row.file.clone())))
        .add("tiered_file", maybe_text(rows.iter().map(|row| Some(row.tiered.clone()?.0))))
        .add("tiered_bytes", maybe_big(rows.iter().map(|row| Some(row.tiered.as_ref()?.1))))
        .build()
}

/// Says from when the aggregates count that were added to a generation later, if it has any.
fn late_measures_notice(row: &ViewRow, views: &ViewCatalog) -> Option<String> {
    let entry = views.get(&row.view)?;
    let view = entry.next.iter().chain([&entry.current]).find(|view| view.id.0 == row.id)?;
    let since = view.lineage.as_ref()?.late_measures.values().max()?;
    let since = chrono::DateTime::from_timestamp_micros(since.0)?;
    Some(format!(
        "the newest aggregate of view \"{}\" counts from {since}; see EXPLAIN VIEW",
        row.view
    ))
}

fn view_notice(row: &ViewRow, views: &ViewCatalog) -> Option<String> {
    let outdated = row.is_outdated.then(|| outdated_notice(&row.view));
    let suspect = row.is_suspect.then(|| {
        format!(
            "view \"{}\" may read the wrong column, because one has taken over the name of \
             another; check its query, and see docs/SCHEMAS.md, \"Views of older releases\"",
            row.view
        )
    });
    let notices = outdated.into_iter().chain(suspect).chain(late_measures_notice(row, views));
    notices.reduce(|first, second| format!("{first}; {second}"))
}

fn held_by(row: &ViewRow) -> Option<String> {
    let (stream, partition) = row.held_by.as_ref()?;
    Some(format!("partition {} of {stream}", partition.0))
}

fn views(rows: &[ViewRow], catalog: &ViewCatalog) -> Result<RecordBatch, SqlError> {
    let count = |field: fn(&ViewRow) -> u64| big(rows.iter().map(|row| signed(field(row))));
    Rows::default()
        .add("view", text(rows.iter().map(|row| row.view.clone())))
        .add("stream", maybe_text(rows.iter().map(|row| row.stream.clone())))
        .add("partition", partition(rows.iter().map(|row| row.partition)))
        .add("state", text(rows.iter().map(|row| row.state.clone())))
        .add("next_offset", big(rows.iter().map(|row| to_i64(row.next_offset))))
        .add("lag_events", count(|row| row.lag_events))
        .add("lag_ms", count(|row| u64::try_from(row.lag.as_millis()).unwrap_or(u64::MAX)))
        .add("groups", count(|row| row.groups))
        .add("state_bytes", count(|row| row.state_bytes))
        .add("folded", count(|row| row.folded))
        .add("filtered", count(|row| row.filtered))
        .add("expired", count(|row| row.expired))
        .add("quarantined", count(|row| row.quarantined))
        .add("watermark", time(rows.iter().map(|row| row.watermark)))
        .add("last_error", maybe_text(rows.iter().map(|row| row.last_error.clone())))
        .add("id", count(|row| row.id))
        .add("time_zone", text(rows.iter().map(|row| row.time_zone.clone())))
        .add("notice", maybe_text(rows.iter().map(|row| view_notice(row, catalog))))
        .add("held_by", maybe_text(rows.iter().map(held_by)))
        .build()
}

fn quarantine(rows: &[QuarantineRow]) -> Result<RecordBatch, SqlError> {
    Rows::default()
        .add("view", text(rows.iter().map(|row| row.view.clone())))
        .add("stream", text(rows.iter().map(|row| row.stream.clone())))
        .add("partition", partition(rows.iter().map(|row| row.partition)))
        .add("offset", big(rows.iter().map(|row| to_i64(row.offset))))
        .add("reason", text(rows.iter().map(|row| type_names::in_sql(&row.reason))))
        .add("event", text(rows.iter().map(|row| row.event.clone())))
        .build()
}

/// Returns the rows of `system.queries`.
pub fn queries(rows: &[QueryRow]) -> Result<RecordBatch, SqlError> {
    let words = |field: fn(&QueryRow) -> &String| text(rows.iter().map(|row| field(row).clone()));
    let elapsed = |row: &QueryRow| i64::try_from(row.elapsed.as_millis()).unwrap_or(i64::MAX);
    Rows::default()
        .add("id", words(|row| &row.id))
        .add("door", words(|row| &row.protocol))
        .add("role", maybe_text(rows.iter().map(|row| row.caller.owner())))
        .add("client", maybe_text(rows.iter().map(|row| row.client.clone())))
        .add("state", words(|row| &row.state))
        .add("started_at", time(rows.iter().map(|row| Some(row.started_at))))
        .add("elapsed_ms", big(rows.iter().map(elapsed)))
        .add("rows", big(rows.iter().map(|row| signed(row.rows))))
        .add("statement", words(|row| &row.statement))
        // The standard name for `protocol`, which remains for compatibility.
        .add("protocol", words(|row| &row.protocol))
        .build()
}

/// A builder that assembles a batch column by column.
#[derive(Default)]
pub(crate) struct Rows {
    fields: Vec<Field>,
    columns: Vec<ArrayRef>,
}

impl Rows {
    pub(crate) fn add(mut self, name: &str, column: ArrayRef) -> Rows {
        self.fields.push(Field::new(name, column.data_type().clone(), true));
        self.columns.push(column);
        self
    }

    pub(crate) fn build(self) -> Result<RecordBatch, SqlError> {
        RecordBatch::try_new(Arc::new(Schema::new(self.fields)), self.columns)
            .map_err(|error| SqlError::internal(format!("build a system table: {error}")))
    }
}

pub(crate) fn text(values: impl Iterator<Item = String>) -> ArrayRef {
    Arc::new(StringArray::from_iter_values(values))
}

pub(crate) fn maybe_text(values: impl Iterator<Item = Option<String>>) -> ArrayRef {
    Arc::new(StringArray::from_iter(values))
}

/// Returns a column of text lists in which an empty list is null.
pub(crate) fn text_lists<'a>(values: impl Iterator<Item = &'a [String]>) -> ArrayRef {
    let mut lists = ListBuilder::new(StringBuilder::new());
    lists.extend(values.map(|list| (!list.is_empty()).then(|| list.iter().map(Some))));
    Arc::new(lists.finish())
}

pub(crate) fn flag(values: impl Iterator<Item = bool>) -> ArrayRef {
    Arc::new(BooleanArray::from_iter(values.map(Some)))
}

pub(crate) fn big(values: impl Iterator<Item = i64>) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values(values))
}

pub(super) fn small(values: impl Iterator<Item = u32>) -> ArrayRef {
    Arc::new(Int32Array::from_iter_values(
        values.map(|value| i32::try_from(value).unwrap_or(i32::MAX)),
    ))
}

pub(crate) fn partition(
    values: impl Iterator<Item = alluvium_core::ids::PartitionNumber>,
) -> ArrayRef {
    Arc::new(Int32Array::from_iter_values(values.map(to_i32)))
}

pub(crate) fn time(values: impl Iterator<Item = Option<Time>>) -> ArrayRef {
    let micros = values.map(|value| value.map(|Time(micros)| micros));
    Arc::new(TimestampMicrosecondArray::from_iter(micros).with_timezone("UTC"))
}

/// Converts a count to BIGINT. Counts never reach 2^63.
fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
