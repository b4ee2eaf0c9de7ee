//! An in-memory host for testing the engine without a node.
//!
//! [`MemHost`] keeps streams in memory, appends immediately and seals only on request, so a test
//! controls whether a query reads a tail, segments or both. Segments are real Parquet files in the
//! node's layout (log columns, `_offset`, `_appended_at`, exact statistics), so the tests exercise
//! the production scan code. The host has no durability, replication or producers.

mod events;
pub mod functions;
pub mod internals;
mod names;
mod pins;
pub mod plan_cache;
mod roles;
mod stores;
mod transactions;
mod view_rows;
mod views;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use alluvium_core::ids::{GroupId, Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::index::IndexChange;
use alluvium_core::lineage::Lineage;
use alluvium_core::meta::access::Access;
use alluvium_core::meta::change_logs::SetChangeLog;
use alluvium_core::meta::rounds::{RoundChange, Runs};
use alluvium_core::meta::{AlterStream, DroppedStream, RenameView, SchemaCatalog, StorePlan};
use alluvium_core::stream::{Frontier, Stream, StreamCatalog, StreamDefinition};
use alluvium_core::time::Time;
use alluvium_core::view::{View, ViewCatalog, ViewDefinition};
use alluvium_dataflow::copies::Dataflows;
use alluvium_dataflow::host::FoldState;
use alluvium_formats::layout::Layout;
use alluvium_formats::{columns, rows};
use alluvium_views::dataflow::Mutant;
use alluvium_views::fold::Selection;
use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::compute::{SortOptions, cast, concat_batches, sort_to_indices, take};
use arrow::datatypes::{DataType, Field, Float64Type, Schema};
use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use tokio::sync::Barrier;
use tokio::sync::watch;

use crate::host::{
    CatalogHost, ColumnStatistics, Freshness, HostError, PartitionRow, ProducerRow, QuarantineRow,
    SegmentPin, SegmentRow, SystemHost, ViewChange, ViewHost, ViewPartition, ViewRead, ViewRow,
};
use crate::session::EngineOptions;
use crate::views::ViewCompiler;

pub use stores::{Contents, MemStore, MemStores};
pub use views::{Fold, FoldSettings};

/// Rows per row group, small enough that test files have several.
const ROW_GROUP_ROWS: usize = 1_024;

/// The time for which a dropped stream is reported as kept. The host never purges one by itself.
const UNDROP_WINDOW_MICROS: i64 = 24 * 3_600 * 1_000_000;

/// A [`Host`](crate::host::Host) that keeps its streams and views in memory.
#[derive(Debug)]
pub struct MemHost {
    dir: PathBuf,
    /// The heirs that the last `DELETE` has proposed.
    heirs: Mutex<Vec<Lineage>>,
    streams: Arc<Mutex<Streams>>,
    compiler: OnceLock<ViewCompiler>,
    /// The engines that simulate other nodes.
    nodes: OnceLock<pins::Nodes>,
    access: Mutex<Arc<Access>>,
    stores: Arc<MemStores>,
    dataflows: Mutex<Arc<Dataflows>>,
    /// The catalogs that the host shows while it lags.
    outdated: Mutex<Option<(StreamCatalog, ViewCatalog)>>,
    /// The rounds of shards, of which none is ever settled.
    runs: watch::Sender<Arc<Runs>>,
    fold_pause: Mutex<Option<Arc<Barrier>>>,
    /// The cluster version, unless it is the newest.
    pub older_version: Mutex<Option<u32>>,
}

#[derive(Debug, Default)]
struct Streams {
    by_name: BTreeMap<String, MemStream>,
    dropped: BTreeMap<StreamId, (DroppedStream, MemStream)>,
    schemas: SchemaCatalog,
    stream_id: u64,
    group_id: u64,
    segment_id: u64,
    views: BTreeMap<String, views::MemView>,
    view_id: u64,
    locks: transactions::Locks,
    settings: FoldSettings,
    /// A fake clock that advances by one second per append.
    now: i64,
    /// The catalogs last returned. Like a node, the host returns the same `Arc`s until something
    /// changes.
    published: RefCell<(StreamCatalog, ViewCatalog)>,
}

#[derive(Debug)]
struct MemStream {
    stream: Arc<Stream>,
    partitions: Vec<Partition>,
    round_robin: u32,
}

#[derive(Debug, Default)]
struct Partition {
    start: Offset,
    end: Offset,
    /// The end that a read gets if it accepts any, as from a replica that lags.
    lagging_end: Option<Offset>,
    segments: Vec<SegmentPin>,
    /// Batches as first offset, append time and rows in their stored layout.
    tail: Vec<(Offset, Time, RecordBatch)>,
    /// All appended batches, in the same form. Views fold these.
    log: Vec<(Offset, Time, RecordBatch)>,
}

impl Partition {
    fn append(&mut self, now: Time, rows: RecordBatch) -> Offset {
        let first = self.end;
        self.end = first.advance(rows.num_rows() as u64);
        if rows.num_rows() != 0 {
            self.log.push((first, now, rows.clone()));
            self.tail.push((first, now, rows));
        }
        self.end
    }

    fn retain(&mut self, start: Offset) {
        self.start = start.min(self.end).max(self.start);
        self.segments.retain(|segment| self.start < segment.end);
    }
}

impl Streams {
    fn catalog(&self) -> StreamCatalog {
        let by_name = self.by_name.iter();
        let now = by_name.map(|(name, kept)| (name.clone(), Arc::clone(&kept.stream))).collect();
        publish(&mut self.published.borrow_mut().0, now)
    }
}

/// Returns the published value, replacing it first if it differs from `now`.
fn publish<T: PartialEq>(published: &mut Arc<T>, now: T) -> Arc<T> {
    if **published != now {
        *published = Arc::new(now);
    }
    Arc::clone(published)
}

impl MemHost {
    /// Creates an empty host that writes its segments to `dir`.
    pub fn new(dir: impl Into<PathBuf>) -> MemHost {
        let stores = Arc::new(MemStores::default());
        MemHost {
            dataflows: Mutex::new(Arc::new(Dataflows::new(stores.clone(), 1 << 30))),
            stores,
            dir: dir.into(),
            heirs: Mutex::default(),
            older_version: Mutex::default(),
            streams: Arc::default(),
            compiler: OnceLock::new(),
            nodes: OnceLock::new(),
            access: Mutex::default(),
            outdated: Mutex::default(),
            runs: watch::Sender::default(),
            fold_pause: Mutex::default(),
        }
    }

    /// Hides later changes of streams and views until a statement catches up, like a node that has
    /// not yet applied them.
    pub fn lag_behind(&self) {
        let catalogs = self.catalogs();
        *self.outdated.lock() = Some(catalogs);
    }

    /// Leaves the dataflows without stored plans, as releases up to cluster version 10 do.
    pub fn forget_plans(&self) {
        for kept in self.lock().views.values_mut() {
            Arc::make_mut(&mut kept.entry.current).plan = None;
        }
    }

    /// Makes the next read of a fold wait twice at a barrier for two: to pause, and to go on.
    pub fn pause_next_fold_read(&self) -> Arc<Barrier> {
        Arc::clone(self.fold_pause.lock().insert(Arc::new(Barrier::new(2))))
    }

    /// Returns the heirs that the last `DELETE` has proposed. The host refuses them, because it
    /// cannot derive state.
    pub fn proposed_heirs(&self) -> Vec<Lineage> {
        self.heirs.lock().clone()
    }

    /// Returns the stored state of a dataflow.
    ///
    /// # Panics
    /// If there is no such view or table.
    pub fn store_of(&self, name: &str) -> Arc<MemStore> {
        let view = self.views().get(name).map(|view| view.current.id);
        self.stores.get(view.unwrap_or_else(|| ViewId::of_table(self.catalog()[name].id)), 0, false)
    }

    /// Returns the stored state of all dataflows.
    pub fn stores(&self) -> Arc<MemStores> {
        Arc::clone(&self.stores)
    }

    /// Opens the dataflows again from their stored state, with these limits for their steps.
    pub fn restart_dataflows(&self, memory_bytes: usize, step_events: u64) {
        let dataflows =
            Dataflows::new(self.stores.clone(), memory_bytes).with_step_events(step_events);
        self.restart_dataflows_with(|_| dataflows);
    }

    /// Like [`MemHost::restart_dataflows`], with the settings that `configure` adds.
    pub fn restart_dataflows_with(&self, configure: impl FnOnce(Dataflows) -> Dataflows) {
        let dataflows = configure(Dataflows::new(self.stores.clone(), 1 << 30));

        // Shards run in tasks of their own, which a restart ends together with their process.
        let mut present = self.dataflows.lock();
        present.stop();
        self.stores.fence();
        *present = Arc::new(dataflows);
    }

    /// Like [`MemHost::restart_dataflows`], with a faulty operator.
    pub fn restart_with_mutant(&self, mutant: Mutant) {
        self.restart_dataflows_with(|dataflows| dataflows.with_mutant(mutant));
    }

    /// Changes the settings for subsequent folds.
    pub fn fold_as(&self, settings: FoldSettings) {
        self.lock().settings = settings;
    }

    /// Discards the in-memory state of all views, which resume from their last checkpoints.
    pub fn reopen_views(&self) -> Result<(), HostError> {
        self.lock().reopen_views()
    }

    /// Corrupts the stored groups of a view in one partition, simulating a disk fault.
    pub fn damage_view(&self, name: &str, partition: usize, mut change: impl FnMut(&mut Vec<u8>)) {
        self.lock().damage(name, partition, &mut change);
    }

    fn compiler(&self) -> &ViewCompiler {
        self.compiler.get_or_init(|| {
            let options = EngineOptions::new(self.dir.join("compiler"));
            ViewCompiler::new(&options).expect("a compiler with default options")
        })
    }

    /// Creates a stream.
    pub fn create(&self, definition: StreamDefinition) -> Result<Arc<Stream>, HostError> {
        let mut streams = self.lock();
        let name = definition.name.clone();
        if streams.by_name.contains_key(&name) {
            return Err(HostError::StreamExists { name });
        }
        streams.stream_id += 1;
        let count = u64::from(definition.partitions);
        let groups = (0..count).map(|number| GroupId(streams.group_id + number + 1)).collect();
        streams.group_id += count;
        let stream = Arc::new(Stream {
            id: StreamId(streams.stream_id),
            definition,
            groups,
            created_at: Time(streams.now),
        });
        let partitions = stream.groups.iter().map(|_| Partition::default()).collect();
        let kept = MemStream { stream: Arc::clone(&stream), partitions, round_robin: 0 };
        streams.by_name.insert(name, kept);
        Ok(stream)
    }

    /// Appends rows of the log schema.
    pub fn append_rows(&self, name: &str, batch: &RecordBatch) -> Result<Frontier, HostError> {
        let mut streams = self.lock();
        streams.now += 1_000_000;
        let now = Time(streams.now);
        let kept = of(&mut streams, name)?;
        let batch = Layout::new(&kept.stream.definition.schema).to_stored(batch.clone());
        let parts = rows::split(&kept.stream.definition, &batch, kept.round_robin);
        kept.round_robin = kept.round_robin.wrapping_add(1);
        let mut frontier = Frontier::default();
        for (number, part) in parts {
            frontier.0.insert(number, kept.partitions[index(number)].append(now, part));
        }
        Ok(frontier)
    }

    /// Seals the tail of each partition of a stream into one segment.
    pub fn seal(&self, name: &str) -> Result<(), HostError> {
        let mut streams = self.lock();
        let mut segment_id = streams.segment_id;
        let dir = self.dir.clone();
        let kept = of(&mut streams, name)?;
        for (number, partition) in kept.partitions.iter_mut().enumerate() {
            if partition.tail.is_empty() {
                continue;
            }
            segment_id += 1;
            let path = dir.join(format!("{}-{number}-{segment_id}.parquet", kept.stream.id));
            let segment =
                write(&partition.tail, &Layout::new(&kept.stream.definition.schema), path)?;
            partition.segments.push(segment);
            partition.tail.clear();
        }
        streams.segment_id = segment_id;
        Ok(())
    }

    /// Advances the start offset of every partition of a stream, simulating retention.
    pub fn retain(&self, name: &str, start: Offset) -> Result<(), HostError> {
        let mut streams = self.lock();
        for partition in &mut of(&mut streams, name)?.partitions {
            partition.retain(start);
        }
        Ok(())
    }

    /// Returns the end offset of every partition of a stream.
    pub fn frontier(&self, name: &str) -> Result<Frontier, HostError> {
        let mut streams = self.lock();
        let ends = of(&mut streams, name)?.partitions.iter().map(|partition| partition.end);
        Ok(Frontier((0..).map(PartitionNumber).zip(ends).collect()))
    }

    fn lock(&self) -> MutexGuard<'_, Streams> {
        self.streams.lock()
    }
}

fn of<'a>(streams: &'a mut Streams, name: &str) -> Result<&'a mut MemStream, HostError> {
    let unknown = HostError::UnknownStream { name: name.into() };
    streams.by_name.get_mut(name).ok_or(unknown)
}

fn index(number: PartitionNumber) -> usize {
    usize::try_from(number.0).expect("a usize has at least 32 bits")
}

fn unavailable(error: impl std::fmt::Display) -> HostError {
    HostError::Unavailable { reason: error.to_string() }
}

fn write(
    tail: &[(Offset, Time, RecordBatch)],
    layout: &Layout,
    path: PathBuf,
) -> Result<SegmentPin, HostError> {
    let batches: Vec<RecordBatch> = tail
        .iter()
        .map(|(first, at, rows)| layout.to_segment(&columns::with_hidden(rows, *first, *at)))
        .collect::<Result<_, _>>()
        .map_err(unavailable)?;
    let first = tail.first().map_or(Offset::ZERO, |(first, _, _)| *first);
    let rows = concat_batches(layout.segment(), &batches).map_err(unavailable)?;
    let batch = to_file(&rows)?;
    let properties = WriterProperties::builder()
        .set_max_row_group_row_count(Some(ROW_GROUP_ROWS))
        .set_data_page_row_count_limit(ROW_GROUP_ROWS / 4)
        .set_compression(Compression::LZ4_RAW)
        .build();
    let file = File::create_new(&path).map_err(unavailable)?;
    let mut writer =
        ArrowWriter::try_new(file, batch.schema(), Some(properties)).map_err(unavailable)?;
    writer.write(&batch).map_err(unavailable)?;
    writer.close().map_err(unavailable)?;
    let file_bytes = std::fs::metadata(&path).map_err(unavailable)?.len();
    let count = u64::try_from(batch.num_rows()).expect("a usize has at most 64 bits");
    let columns = statistics(&rows);
    let guard = Arc::new(());
    Ok(SegmentPin {
        path,
        file_bytes,
        first,
        end: first.advance(count),
        gap_count: 0,
        columns,
        guard,
    })
}

/// Converts rows to their file representation. Parquet has no matching interval type, so intervals
/// are stored as text and the scan casts them back.
fn to_file(rows: &RecordBatch) -> Result<RecordBatch, HostError> {
    let mut fields = Vec::new();
    let mut columns = Vec::new();
    for (field, column) in rows.schema().fields().iter().zip(rows.columns()) {
        let mut field = Field::clone(field);
        let mut column = Arc::clone(column);
        if matches!(field.data_type(), DataType::Interval(_)) {
            field.set_data_type(DataType::Utf8);
            column = cast(&column, &DataType::Utf8).map_err(unavailable)?;
        }
        fields.push(field);
        columns.push(column);
    }
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(unavailable)
}

/// Computes exact statistics. Unordered columns get no bounds.
fn statistics(batch: &RecordBatch) -> Arc<Vec<ColumnStatistics>> {
    let schema = batch.schema();
    let columns = schema.fields().iter().zip(batch.columns()).map(|(field, column)| {
        let nulls = u64::try_from(column.null_count()).expect("a usize has at most 64 bits");
        ColumnStatistics {
            name: field.name().clone(),
            min: edge(column, false),
            max: edge(column, true),
            null_count: nulls,
        }
    });
    Arc::new(columns.collect())
}

fn edge(column: &ArrayRef, descending: bool) -> Option<ArrayRef> {
    // As in the store, a column with a NaN has no bounds.
    let doubles = column
        .data_type()
        .is_floating()
        .then(|| arrow::compute::cast(column, &DataType::Float64).ok())
        .flatten();
    let has_nan = doubles
        .is_some_and(|it| it.as_primitive::<Float64Type>().iter().flatten().any(f64::is_nan));
    let is_unordered = has_nan
        || column.data_type().is_nested()
        || matches!(column.data_type(), DataType::Interval(_));
    if is_unordered || column.null_count() == column.len() {
        return None;
    }
    let options = SortOptions { descending, nulls_first: false };
    let indices = sort_to_indices(column, Some(options), Some(1)).ok()?;
    take(column, &indices, None).ok()
}

#[async_trait]
impl CatalogHost for MemHost {
    fn catalog(&self) -> StreamCatalog {
        let outdated = self.outdated.lock().clone();
        outdated.map_or_else(|| self.lock().catalog(), |(streams, _)| streams)
    }

    fn views(&self) -> ViewCatalog {
        let outdated = self.outdated.lock().clone();
        outdated.map_or_else(|| self.lock().views(), |(_, views)| views)
    }

    async fn catch_up(&self) -> Result<(), HostError> {
        *self.outdated.lock() = None;
        Ok(())
    }

    async fn create_view(
        &self,
        definition: ViewDefinition,
        if_not_exists: bool,
        or_replace: bool,
        _owner: Option<String>,
    ) -> Result<(), HostError> {
        self.lock().create_view(definition, if_not_exists, or_replace, self.compiler())
    }

    async fn drop_view(&self, name: &str, if_exists: bool) -> Result<(), HostError> {
        self.lock().drop_view(name, if_exists)
    }

    async fn create_stream(
        &self,
        definition: StreamDefinition,
        if_not_exists: bool,
        _owner: Option<String>,
    ) -> Result<(), HostError> {
        match self.create(definition) {
            Err(HostError::StreamExists { .. }) if if_not_exists => Ok(()),
            result => result.map(|_| ()),
        }
    }

    async fn drop_stream(&self, name: &str, if_exists: bool, purge: bool) -> Result<(), HostError> {
        let mut streams = self.lock();
        let dependants = streams.dependants(name);
        if !dependants.is_empty() {
            return Err(HostError::HasDependants { name: name.into(), dependants });
        }
        match streams.by_name.remove(name) {
            None if !if_exists => return Err(HostError::UnknownStream { name: name.into() }),
            Some(kept) if !purge => {
                streams.now += 1;
                let (dropped_at, purge_at) =
                    (Time(streams.now), Time(streams.now + UNDROP_WINDOW_MICROS));
                let dropped =
                    DroppedStream { stream: Arc::clone(&kept.stream), dropped_at, purge_at };
                streams.dropped.insert(kept.stream.id, (dropped, kept));
            }
            None | Some(_) => {}
        }
        Ok(())
    }

    fn dropped_streams(&self) -> Vec<DroppedStream> {
        self.lock().dropped.values().map(|(dropped, _)| dropped.clone()).collect()
    }

    async fn undrop_stream(&self, id: StreamId, name: &str) -> Result<(), HostError> {
        let mut streams = self.lock();
        if streams.by_name.contains_key(name) {
            return Err(HostError::StreamExists { name: name.into() });
        }
        let (_, mut kept) =
            streams.dropped.remove(&id).ok_or(HostError::UnknownStream { name: name.into() })?;
        Arc::make_mut(&mut kept.stream).definition.name = name.into();
        streams.by_name.insert(name.into(), kept);
        Ok(())
    }

    async fn purge_stream(&self, id: StreamId) -> Result<(), HostError> {
        self.lock().dropped.remove(&id);
        Ok(())
    }

    async fn drop_producer(&self, name: &str, if_exists: bool) -> Result<(), HostError> {
        let reason = format!("producer \"{name}\" does not exist");
        if if_exists { Ok(()) } else { Err(HostError::Invalid { reason }) }
    }

    async fn alter_stream(&self, alter: AlterStream) -> Result<(), HostError> {
        self.lock().alter_stream(&alter);
        Ok(())
    }

    async fn rename_view(&self, rename: RenameView) -> Result<(), HostError> {
        self.lock().rename_view(&rename);
        Ok(())
    }

    async fn index_view(&self, name: &str, change: IndexChange) -> Result<(), HostError> {
        self.lock().index_view(name, &change)
    }

    async fn set_change_log(&self, command: SetChangeLog) -> Result<(), HostError> {
        self.lock().set_change_log(command)
    }

    fn schemas(&self) -> SchemaCatalog {
        Arc::clone(&self.lock().schemas)
    }

    async fn create_schema(
        &self,
        name: &str,
        if_not_exists: bool,
        _owner: Option<String>,
    ) -> Result<(), HostError> {
        Ok(self.lock().create_schema(name, if_not_exists)?)
    }

    async fn drop_schema(&self, name: &str, if_exists: bool) -> Result<(), HostError> {
        Ok(self.lock().drop_schema(name, if_exists)?)
    }
}

#[async_trait]
impl ViewHost for MemHost {
    fn cluster_version(&self) -> u32 {
        self.older_version.lock().unwrap_or(alluvium_core::meta::version::NEWEST_VERSION)
    }

    fn dataflows(&self) -> Option<Arc<Dataflows>> {
        Some(Arc::clone(&self.dataflows.lock()))
    }

    async fn delete_with_heirs(
        &self,
        heirs: Vec<Lineage>,
        _alter: Option<AlterStream>,
    ) -> Result<(), HostError> {
        *self.heirs.lock() = heirs;
        Err(HostError::Invalid { reason: "this host cannot derive state".into() })
    }

    fn runs(&self) -> watch::Receiver<Arc<Runs>> {
        self.runs.subscribe()
    }

    async fn change_rounds(&self, change: RoundChange) -> Result<(), HostError> {
        self.runs.send_modify(|runs| Arc::make_mut(runs).apply(change, 0));
        Ok(())
    }

    async fn store_plan(&self, command: StorePlan) -> Result<(), HostError> {
        self.lock().store_plan(&command);
        Ok(())
    }

    async fn change_view(&self, name: &str, change: ViewChange) -> Result<(), HostError> {
        self.lock().change_view(name, change, self.compiler())
    }

    async fn read_view(
        &self,
        view: &View,
        freshness: &Freshness,
        selection: &Selection,
    ) -> Result<ViewRead, HostError> {
        let pause = self.fold_pause.lock().take();
        if let Some(barrier) = pause {
            barrier.wait().await;
            barrier.wait().await;
        }
        let folds = view.definition.folds;
        let ends = match freshness {
            Freshness::Linearizable | Freshness::AtLeast(_) | Freshness::MaxStaleness(_) => None,
            Freshness::AsOf(list) => list.iter().find(|(id, _)| Some(*id) == folds),
        };
        let ends = ends.map(|(_, frontier)| frontier);
        let read = self.lock().with_view(view, ends, |view| view.read(selection))?;
        if ends
            .is_some_and(|ends| ends.0.iter().any(|(at, end)| read.frontier.0.get(at) != Some(end)))
        {
            return Err(HostError::OutOfRange {
                reason: "the view has folded later events already".into(),
            });
        }
        Ok(read)
    }

    async fn fold_state(
        &self,
        view: &View,
        partition: PartitionNumber,
    ) -> Result<FoldState, HostError> {
        self.lock().with_view(view, None, |view| view.fold_state(partition))
    }

    async fn audit_view(&self, view: &View) -> Result<Vec<ViewPartition>, HostError> {
        self.lock().with_view(view, None, |view| view.audit())
    }
}

#[async_trait]
impl SystemHost for MemHost {
    async fn view_rows(&self) -> Result<Vec<ViewRow>, HostError> {
        self.lock().view_rows()
    }

    async fn quarantine_rows(&self) -> Result<Vec<QuarantineRow>, HostError> {
        self.lock().quarantine_rows()
    }

    async fn partitions(&self) -> Result<Vec<PartitionRow>, HostError> {
        let streams = self.lock();
        let mut rows = Vec::new();
        for (name, kept) in &streams.by_name {
            for ((number, group), partition) in kept.stream.partitions().zip(&kept.partitions) {
                let tail = partition.tail.iter().map(|(_, _, rows)| rows.get_array_memory_size());
                let segment_bytes = partition.segments.iter().map(|segment| segment.file_bytes);
                rows.push(PartitionRow {
                    stream: name.clone(),
                    partition: number,
                    group: group.0,
                    owner: 1,
                    term: 1,
                    state: "serving".into(),
                    replicas: vec![1],
                    lag: Some(0),
                    start: partition.start,
                    end: partition.end,
                    sealed_end: partition.segments.last().map_or(Offset::ZERO, |last| last.end),
                    tail_bytes: u64::try_from(tail.sum::<usize>()).unwrap_or(u64::MAX),
                    segment_count: u64::try_from(partition.segments.len()).unwrap_or(u64::MAX),
                    segment_bytes: segment_bytes.sum(),
                    damaged: Vec::new(),
                });
            }
        }
        Ok(rows)
    }

    async fn producers(&self) -> Result<Vec<ProducerRow>, HostError> {
        Ok(Vec::new())
    }

    async fn segments(&self) -> Result<Vec<SegmentRow>, HostError> {
        let streams = self.lock();
        let mut rows = Vec::new();
        for (name, kept) in &streams.by_name {
            for (number, partition) in (0..).map(PartitionNumber).zip(&kept.partitions) {
                for (segment_id, segment) in (1..).zip(&partition.segments) {
                    let file = segment.path.file_name().unwrap_or_default();
                    rows.push(SegmentRow {
                        tiered: None,
                        stream: name.clone(),
                        partition: number,
                        segment: segment_id,
                        first: segment.first,
                        end: segment.end,
                        event_count: segment.event_count(),
                        file_bytes: segment.file_bytes,
                        level: 0,
                        event_time_min: None,
                        event_time_max: None,
                        created_at: kept.stream.created_at,
                        file: file.to_string_lossy().into_owned(),
                    });
                }
            }
        }
        Ok(rows)
    }
}
