//! Fixtures for lookup and subscription tests: an in-memory view with two partitions, maintained by
//! the real fold.

mod lookups;
mod subscriptions;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use alluvium_core::ids::{GroupId, Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_core::stream::{Frontier, Stream, StreamDefinition, Survive};
use alluvium_core::time::Time;
use alluvium_core::view::ViewOptions;
use alluvium_query::host::{Freshness, HostError};
use alluvium_query::views::ViewCompiler;
use alluvium_query::{EngineOptions, SqlError};
use alluvium_service::view::*;
use alluvium_views::aggregate::{Aggregate, AggregateCall, AggregateMode};
use alluvium_views::fold::{
    AggregateColumn, Definition, Evaluate, EvaluateError, GroupBy, KeyRange, Keys, Limits, Merge,
    StoredError, StoredGroups, ViewState, Visit, Window, WindowKind,
};
use arrow::array::{
    ArrayRef, AsArray, Int64Array, RecordBatch, StringViewArray, TimestampMicrosecondArray,
};
use arrow::compute::kernels::cmp::lt_eq;
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef, TimeUnit};
use async_trait::async_trait;
use tokio::sync::watch;

const PARTITIONS: u32 = 2;

/// An expression that returns the column at an index.
#[derive(Debug)]
struct ColumnAt(usize);

impl Evaluate for ColumnAt {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        Ok(ArrayRef::clone(rows.column(self.0)))
    }
}

/// An expression that reads `floor` as microseconds and rounds it down to a multiple of ten.
#[derive(Debug)]
struct Tens;

impl Evaluate for Tens {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        let floors = rows.column(1).as_primitive::<Int64Type>();
        let tens: TimestampMicrosecondArray =
            floors.iter().map(|floor| floor.map(|floor| floor / 10 * 10)).collect();
        Ok(Arc::new(tens))
    }
}

/// A final step that returns all columns of the groups whose sum is at most the limit.
#[derive(Debug)]
struct AtMost(i64);

impl Finish for AtMost {
    fn rows(&self, groups: &RecordBatch) -> Result<RecordBatch, EvaluateError> {
        let most = Int64Array::new_scalar(self.0);
        let sums = groups.column(3);
        let mask = lt_eq(sums, &most).map_err(|error| EvaluateError::new(error.to_string()))?;
        alluvium_service::view::groups::keep(groups, &mask)
    }
}

/// An empty group store. All groups stay in memory.
struct EmptyStore;

impl StoredGroups for EmptyStore {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StoredError> {
        Ok(vec![None; keys.len()])
    }

    fn scan(&self, _range: &KeyRange, _visit: &mut Visit<'_>) -> Result<(), StoredError> {
        Ok(())
    }

    fn scan_values(&self, _range: &KeyRange, _visit: &mut Visit<'_>) -> Result<(), StoredError> {
        Ok(())
    }
}

#[derive(Debug)]
struct FakeReader {
    view: Arc<ViewGroups>,
    parts: Mutex<Vec<ViewState>>,
    advanced: watch::Sender<u64>,
    compiler: ViewCompiler,
}

fn micros() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, None)
}

fn input() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("city", DataType::Utf8View, true),
        Field::new("floor", DataType::Int64, true),
        Field::new("amount", DataType::Int64, true),
        Field::new("at", micros(), true),
    ]))
}

fn definition() -> Definition {
    let group = |name: &str, data_type, place| GroupBy {
        name: name.into(),
        data_type,
        nullable: true,
        metadata: HashMap::new(),
        expression: Arc::new(ColumnAt(place)),
    };
    let aggregate = |name: &str, aggregate, arguments: Vec<usize>| AggregateColumn {
        name: name.into(),
        call: AggregateCall {
            aggregate,
            distinct: false,
            arguments: vec![DataType::Int64; arguments.len()],
            input: AggregateMode::Values,
            output: AggregateMode::Values,
            output_type: DataType::Int64,
        },
        nullable: true,
        metadata: HashMap::new(),
        arguments: arguments
            .into_iter()
            .map(|at| Arc::new(ColumnAt(at)) as Arc<dyn Evaluate>)
            .collect(),
        filter: None,
        collector: None,
    };
    Definition {
        input: input(),
        filter: None,
        groups: vec![group("city", DataType::Utf8View, 0), group("floor", DataType::Int64, 1)],
        aggregates: vec![
            aggregate("n", Aggregate::Count, Vec::new()),
            aggregate("total", Aggregate::Sum, vec![2]),
        ],
        window: None,
        event_time: None,
        options: ViewOptions::default(),
        fingerprint: 1,
        appended_at: None,
        identity: 1,
    }
}

fn stream() -> Arc<Stream> {
    let column = Column::new("city", ColumnType::Text, true);
    Arc::new(Stream {
        id: StreamId(1),
        definition: StreamDefinition {
            name: "events".into(),
            schema: StreamSchema::new(vec![column]).unwrap(),
            partition_by: Vec::new(),
            event_time: None,
            partitions: PARTITIONS,
            retention: None,
            local_retention: None,
            replicas: 1,
            survive: Survive::Node,
            locality: Vec::new(),
        },
        groups: (1..=u64::from(PARTITIONS)).map(GroupId).collect(),
        created_at: Time(0),
    })
}

impl FakeReader {
    /// Creates the view `sums`, which omits groups whose total exceeds `most`.
    fn new(most: i64) -> FakeReader {
        FakeReader::showing(most, vec![Some(0), Some(1), None, None])
    }

    /// Creates a view grouped by 10 µs window and city, with `floor` as the event time. A window is
    /// emitted 5 µs after its end.
    fn windowed() -> FakeReader {
        let mut definition = definition();
        definition.groups.swap(0, 1);
        definition.groups[0].name = "window".into();
        definition.groups[0].data_type = micros();
        definition.groups[0].expression = Arc::new(Tens);
        definition.window = Some(Window { group: 0, kind: WindowKind::Tumble { size: 10 } });
        definition.event_time = Some(3);
        definition.options.emit_final_after = Some(Duration::from_micros(5));
        FakeReader::of(definition, i64::MAX, vec![Some(0), Some(1), None, None])
    }

    fn showing(most: i64, shows: Vec<Option<usize>>) -> FakeReader {
        FakeReader::of(definition(), most, shows)
    }

    fn of(definition: Definition, most: i64, shows: Vec<Option<usize>>) -> FakeReader {
        let definition = Arc::new(definition);
        let columns = (definition.group_schema(), shows);
        let finish = Arc::new(AtMost(most));
        let view =
            ViewGroups::new((ViewId(7), "sums"), stream(), definition.clone(), columns, finish);
        let limits = Limits { resident_bytes_max: usize::MAX };
        let part = || ViewState::open(definition.clone(), Offset::ZERO, None, limits).unwrap();
        let dir = std::env::temp_dir();
        FakeReader {
            view: Arc::new(view.unwrap()),
            parts: Mutex::new((0..PARTITIONS).map(|_| part()).collect()),
            advanced: watch::Sender::new(0),
            compiler: ViewCompiler::new(&EngineOptions::new(dir)).unwrap(),
        }
    }

    fn fold(&self, partition: usize, events: &[(Option<&str>, Option<i64>, i64)]) {
        let cities: StringViewArray = events.iter().map(|event| event.0).collect();
        let floors: Int64Array = events.iter().map(|event| event.1).collect();
        let amounts: Int64Array = events.iter().map(|event| Some(event.2)).collect();
        let at: TimestampMicrosecondArray = events.iter().map(|event| event.1).collect();
        let columns: Vec<ArrayRef> =
            vec![Arc::new(cities), Arc::new(floors), Arc::new(amounts), Arc::new(at)];
        let rows = RecordBatch::try_new(input(), columns).unwrap();
        let mut parts = self.parts.lock().unwrap();
        let first = parts[partition].progress().next;
        parts[partition].fold(first, &rows, &EmptyStore).unwrap();
        self.advanced.send_modify(|count| *count += 1);
    }

    fn watermark(&self) -> Option<i64> {
        self.parts.lock().unwrap().iter().filter_map(|part| part.progress().watermark).min()
    }

    fn filled() -> FakeReader {
        let reader = FakeReader::new(1_000);
        let berlin = Some("Berlin");
        reader.fold(0, &[(berlin, Some(1), 5), (berlin, Some(2), 6), (None, None, 7)]);
        reader.fold(1, &[(berlin, Some(1), 10), (Some("Rome"), Some(1), 2_000), (berlin, None, 1)]);
        reader
    }
}

#[async_trait]
impl ViewReader for FakeReader {
    fn groups(&self, view: &str) -> Result<Arc<ViewGroups>, ViewAccessError> {
        match view {
            "sums" => Ok(self.view.clone()),
            name => Err(ViewAccessError::Unknown { name: name.into() }),
        }
    }

    async fn read(
        &self,
        view: &ViewGroups,
        wait: &Wait,
        keys: Keys,
    ) -> Result<GroupsRead, ViewAccessError> {
        let mut merge = Merge::new(view.definition.clone()).unwrap();
        let mut frontier = Frontier::default();
        for (number, part) in (0..).zip(self.parts.lock().unwrap().iter()) {
            part.read(&keys, &EmptyStore, &mut merge).unwrap();
            frontier.0.insert(PartitionNumber(number), part.progress().next);
        }
        if let Wait::For(Freshness::AtLeast(least)) = wait
            && least.iter().flat_map(|(_, ends)| &ends.0).any(|(p, end)| frontier.0[p] < *end)
        {
            let reason = "waits for ever".into();
            return Err(HostError::Unavailable { reason }.into());
        }
        Ok(GroupsRead {
            groups: merge.finish_in_parts().unwrap(),
            frontier,
            watermark: self.watermark(),
            watermarks: Default::default(),
            quarantined: 0,
        })
    }

    async fn changed(
        &self,
        view: &ViewGroups,
        since: &Frontier,
        groups_max: usize,
    ) -> Result<GroupsChanged, ViewAccessError> {
        let mut advanced = self.advanced.subscribe();
        let at = |number: u32| since.0.get(&PartitionNumber(number)).copied().unwrap_or_default();
        loop {
            advanced.borrow_and_update();
            let is_ahead = {
                let parts = self.parts.lock().unwrap();
                (0..).zip(parts.iter()).any(|(number, part)| at(number) < part.progress().next)
            };
            if is_ahead {
                break;
            }
            advanced.changed().await.unwrap();
        }
        let mut frontier = Frontier::default();
        let mut keys = Vec::new();
        for (number, part) in (0..).zip(self.parts.lock().unwrap().iter()) {
            let mut merge = Merge::new(view.definition.clone()).unwrap();
            let changes = part.changed(at(number), groups_max, &EmptyStore, &mut merge).unwrap();
            frontier.0.insert(PartitionNumber(number), changes.next);
            for groups in merge.finish().unwrap() {
                keys.extend(view.keys_of(&groups).unwrap());
            }
        }
        let read = self.read(view, &Wait::Not, Keys::These(keys)).await?;
        let watermark = read.watermark;
        Ok(GroupsChanged {
            groups: read.groups.all().unwrap(),
            removed: Vec::new(),
            frontier,
            watermark,
            watermarks: Default::default(),
        })
    }

    fn condition(
        &self,
        columns: &SchemaRef,
        sql: &str,
        parameters: &[alluvium_query::Literal],
    ) -> Result<Arc<dyn Evaluate>, SqlError> {
        self.compiler.condition(columns, sql, parameters)
    }
}
