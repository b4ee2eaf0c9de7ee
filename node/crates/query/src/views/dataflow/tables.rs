//! Plans the operator that turns the events of a table into its rows, in a view or by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::schema::table::CHANGE_COLUMNS;
use alluvium_core::slice::Slice;
use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_core::view::ViewOptions;
use alluvium_dataflow::copies::Dataflows;
use alluvium_dataflow::plan::{DataflowPlan, Note, SlicePlans};
use alluvium_dataflow::slices;
use alluvium_formats::columns::{APPENDED_AT, query_schema};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{EventColumns, Operator, Upsert, nullable};
use arrow::compute::SortOptions;
use arrow::datatypes::SchemaRef;
use datafusion::execution::SessionState;
use parking_lot::Mutex;

use super::builder::{Builder, Edge, unstorable};
use super::{added_columns, indexes_of, text_fingerprint};

/// The latest [`plan`] of each table, by its name.
#[derive(Debug, Default)]
pub(crate) struct TablePlans(Mutex<BTreeMap<String, Arc<DataflowPlan>>>);

impl TablePlans {
    /// Returns the plan for this definition and the state in `dataflows`. A miss evicts the tables
    /// that `catalog` lacks.
    pub fn get(
        &self,
        state: &Arc<SessionState>,
        catalog: &StreamCatalog,
        dataflows: Option<&Dataflows>,
        table: &Arc<Stream>,
        is_divided: bool,
    ) -> Result<Arc<DataflowPlan>, SqlError> {
        let name = &table.definition.name;
        let known = self.0.lock().get(name).cloned();
        if let Some(known) = known.filter(|known| known.streams[0] == *table) {
            return Ok(known);
        }
        let mut planned = plan(state, table)?;
        if let Some(stored) =
            dataflows.and_then(|it| it.stored_fingerprint(ViewId::of_table(table.id)))
        {
            planned = added_columns::adapt(planned, table, stored)?;
        } else if is_divided {
            // With the layout of the slices, this node can read the counts of their indexes.
            planned = added_columns::built_with(
                planned,
                table,
                table.definition.schema.first_added_column(),
            )?;
        }
        let slices =
            Slices { state: Arc::clone(state), table: Arc::clone(table), plans: Mutex::default() };
        planned.slices = Some(Box::new(slices));
        let planned = Arc::new(planned);

        // The state may change, but all statements must use one plan for the latest definition.
        let mut plans = self.0.lock();
        plans.retain(|name, _| catalog.contains_key(name));
        if let Some(known) = plans.get(name).filter(|known| known.streams[0].id == table.id) {
            if known.streams[0] == *table {
                return Ok(Arc::clone(known));
            }
            if table.definition.schema.version() < known.streams[0].definition.schema.version() {
                return Ok(planned);
            }
        }
        plans.insert(name.clone(), Arc::clone(&planned));
        Ok(planned)
    }
}

/// The plans of those slices of a table that have been used, by shard.
#[derive(Debug)]
struct Slices {
    state: Arc<SessionState>,
    table: Arc<Stream>,
    plans: Mutex<BTreeMap<u32, Arc<DataflowPlan>>>,
}

impl SlicePlans for Slices {
    fn get(&self, slice: Slice) -> Result<Arc<DataflowPlan>, SqlError> {
        let Slices { state, table, plans } = self;
        let shard = slice.shard();
        if let Some(known) = plans.lock().get(&shard) {
            return Ok(Arc::clone(known));
        }
        if !slices::counts_of(table).contains(&slice.count) || slice.count <= slice.partition.0 {
            return Err(SqlError::not_found("the table has just gained partitions; try again"));
        }

        // All copies of a slice store its added columns alike, so one can import another.
        let built = table.definition.schema.first_added_column();
        let planned = added_columns::built_with(plan(state, table)?, table, built)?;
        Ok(Arc::clone(
            plans.lock().entry(shard).or_insert(Arc::new(DataflowPlan { shard, ..planned })),
        ))
    }
}

/// Plans the dataflow that holds all columns of a table's rows, in the order of their keys.
pub(crate) fn plan(state: &SessionState, table: &Arc<Stream>) -> Result<DataflowPlan, SqlError> {
    let (schema, mut builder) = (&table.definition.schema, Builder::new(state));
    let all = Vec::from_iter(0..query_schema(schema).fields().len());
    let rows = builder.table(Arc::clone(table), &all)?;
    let ascending = SortOptions { descending: false, nulls_first: false };
    let order = table.definition.partition_by.iter().map(|key| (*key, ascending)).collect();
    let indexes = schema.table().map_or(&[][..], |options| &options.indexes);
    let indexes = indexes_of(indexes, &rows.schema, |name| schema.position(name))?;
    let text_fingerprint = text_fingerprint::of_table(table);
    builder.finish(Edge { order, ..rows }, indexes, &ViewOptions::default(), text_fingerprint)
}

/// Returns the positions of a table's event columns in its scan schema.
pub(crate) fn event_columns(table: &Stream) -> EventColumns {
    let deleted = table.definition.schema.own_columns().len();
    let partition = deleted + CHANGE_COLUMNS.len();
    EventColumns { deleted, replaces: deleted + 1, snapshot: deleted + 2, offset: partition + 1 }
}

impl Builder<'_> {
    /// Adds the rows of a table, with these columns of its query schema.
    pub fn table(&mut self, table: Arc<Stream>, columns: &[usize]) -> Result<Edge, SqlError> {
        let why = "a change retracts the former row of its key, which the view stores or the table supplies";
        let note = Note::new(format!("rows of {}", table.definition.name), why);
        let (input, upsert, schema) = self.table_events(table, columns, &[])?;
        self.add(Operator::Upsert(Box::new(upsert)), &[&input], schema, note)
    }

    /// Adds the events of a table, which include the `further` columns of its scan schema. Returns
    /// them with the operator that makes rows of them, and with the schema of those rows.
    pub fn table_events(
        &mut self,
        table: Arc<Stream>,
        columns: &[usize],
        further: &[usize],
    ) -> Result<(Edge, Upsert, SchemaRef), SqlError> {
        let (shown, events) = (query_schema(&table.definition.schema), event_columns(&table));
        // A snapshot does not keep the time at which a row was written.
        let source_of = |&column: &usize| match column {
            _ if shown.field(column).name() == APPENDED_AT => None,
            own if own < events.deleted => Some(own),
            hidden => Some(hidden + CHANGE_COLUMNS.len()),
        };
        let (kept, key) =
            (Vec::from_iter(columns.iter().map(source_of)), &table.definition.partition_by);
        let mut read =
            BTreeSet::from([events.deleted, events.replaces, events.snapshot, events.offset]);
        read.extend(kept.iter().flatten().chain(key).chain(further));
        let place = |column: usize| read.range(..column).count();
        let events = EventColumns {
            offset: place(events.offset),
            deleted: place(events.deleted),
            replaces: place(events.replaces),
            snapshot: place(events.snapshot),
        };
        let key = key.iter().copied().map(place).collect();
        let kept = kept.into_iter().map(|column| column.map(place)).collect();
        let input = self.source(table, read.into_iter().collect())?;
        let schema = nullable(columns.iter().map(|column| &shown.fields()[*column]));
        let upsert = Upsert::new(&input.schema, events, key, &schema, kept).map_err(unstorable)?;
        Ok((input, upsert, schema))
    }
}
