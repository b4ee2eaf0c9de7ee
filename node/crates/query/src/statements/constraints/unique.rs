//! Enforces unique keys.
//!
//! A transaction that gives a row a value first locks the hash of that value, and then looks the
//! value up in the key's index. The row of another writer may be in any partition, so the lock is
//! taken in all of them. Each grants it only after that writer's rows have their offsets there, so
//! a read at the frontier of the grants misses none. A commit fails if it has lost a lock.

use std::collections::HashSet;
use std::sync::Arc;

use alluvium_core::schema::constraint::Constraint;
use alluvium_core::schema::table::{DELETED, NO_ROW, REPLACES};
use alluvium_core::stream::Stream;
use alluvium_formats::rows::key_hashes;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::canonical;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, StringArray};
use arrow::compute::{concat_batches, filter_record_batch, not};
use arrow::datatypes::Int64Type;
use arrow::row::{RowConverter, SortField};
use arrow::util::display::array_value_to_string;

use crate::computed::ComputedColumns;
use crate::context::Context;
use crate::events::{self, Keys, Marks};
use crate::host::Freshness;
use crate::host::transactions::{LockOptions, OpenTransaction};
use crate::statements::transaction::locks;
use crate::transaction::buffer::UniqueValues;

/// The primary key of a table, or a unique constraint or index. All batches have the log schema.
pub(super) struct UniqueKey<'a> {
    table: &'a Arc<Stream>,
    pub name: String,
    columns: Vec<usize>,
    is_primary: bool,
    nulls_distinct: bool,
    /// The compiled conditions of the table, if the index is partial.
    conditions: Option<Arc<ComputedColumns>>,
}

/// Checks and locks the unique values of events whose rows are locked. Values must be unique only
/// after all the events, so rows can exchange theirs.
pub(crate) async fn enforce(
    context: &Context,
    open: &dyn OpenTransaction,
    table: &Arc<Stream>,
    events: &RecordBatch,
    options: LockOptions,
) -> Result<(), SqlError> {
    let uniques = UniqueKey::secondary(context, table)?;
    if uniques.is_empty() {
        return Ok(());
    }
    let keys = Keys::of(table, events)?;
    let mut written = HashSet::new();
    let mut is_last = Vec::from_iter(
        Vec::from_iter(keys.iter()).into_iter().rev().map(|key| written.insert(key)),
    );
    is_last.reverse();
    let events = filter_record_batch(events, &is_last.into())?;
    let others = |holders: RecordBatch| {
        let keys = Keys::of(table, &holders)?;
        retain(&holders, keys.iter().map(|key| !written.contains(key)))
    };

    for unique in &uniques {
        unique.check_distinct(&events, &mut HashSet::new())?;
        let claims = unique.without_unchanged(context, &events).await?;
        let locked = unique.lock(context, open, &claims, options).await?;
        let rivals = others(unique.holders(context, &claims, &locked).await?)?;
        if rivals.num_rows() == 0 {
            continue;
        }

        // An open transaction may be about to give the value up.
        locks::lock(context, open, table, &rivals, options).await?;
        let rivals = others(unique.holders(context, &claims, &Freshness::Linearizable).await?)?;
        if rivals.num_rows() != 0 {
            return Err(unique.violation(&rivals, 0));
        }
    }
    Ok(())
}

pub(super) fn retain(
    rows: &RecordBatch,
    is_kept: impl Iterator<Item = bool>,
) -> Result<RecordBatch, SqlError> {
    Ok(filter_record_batch(rows, &BooleanArray::from(Vec::from_iter(is_kept)))?)
}

impl<'a> UniqueKey<'a> {
    pub fn primary(table: &'a Arc<Stream>) -> UniqueKey<'a> {
        let name = table.definition.key_name();
        let columns = table.definition.partition_by.clone();
        UniqueKey { table, name, columns, is_primary: true, nulls_distinct: true, conditions: None }
    }

    /// Returns all keys but the primary one.
    pub fn secondary(context: &Context, table: &'a Arc<Stream>) -> Result<Vec<Self>, SqlError> {
        let schema = &table.definition.schema;
        let key = |constraint: &Constraint| {
            let conditions =
                constraint.condition().map(|_| context.computed.get(&context.base, table));
            Ok(UniqueKey {
                table,
                name: constraint.name.clone(),
                columns: constraint
                    .columns
                    .iter()
                    .filter_map(|name| schema.position(name))
                    .collect(),
                is_primary: false,
                nulls_distinct: constraint.unique().is_none_or(|unique| unique.nulls_distinct),
                conditions: conditions.transpose()?,
            })
        };
        schema.uniques().map(key).collect()
    }

    fn arrays(&self, events: &RecordBatch) -> Vec<ArrayRef> {
        self.columns.iter().map(|column| canonical(events.column(*column))).collect()
    }

    /// Returns the value that each event claims.
    pub fn values(&self, events: &RecordBatch) -> Result<UniqueValues, SqlError> {
        let arrays = self.arrays(events);
        let fields = arrays.iter().map(|values| SortField::new(values.data_type().clone()));
        let encoded = RowConverter::new(fields.collect())?.convert_columns(&arrays)?;
        let selected = self.conditions.as_ref().map(|all| all.condition(&self.name, events, None));
        let selected = selected.transpose()?;
        let deleted = self.table.definition.schema.is_table().then(|| events[DELETED].as_boolean());
        let is_true = |flags: &BooleanArray, row| flags.is_valid(row) && flags.value(row);
        let value = |row| {
            let is_exempt = deleted.is_some_and(|flags| is_true(flags, row))
                || selected.as_ref().is_some_and(|flags| !is_true(flags, row))
                || self.nulls_distinct && arrays.iter().any(|values| values.is_null(row));
            (!is_exempt).then(|| Box::from(encoded.row(row).data()))
        };
        Ok((0..events.num_rows()).map(value).collect())
    }

    /// Marks the events that claim the value of one of `others`.
    pub fn meets(
        &self,
        events: &RecordBatch,
        others: &RecordBatch,
    ) -> Result<BooleanArray, SqlError> {
        let taken: HashSet<_> = self.values(others)?.into_iter().flatten().collect();
        let values = self.values(events)?.into_iter();
        Ok(values.map(|value| Some(value.is_some_and(|value| taken.contains(&value)))).collect())
    }

    /// Fails if an event claims the value of an earlier one. Returns the bytes added to `seen`.
    pub fn check_distinct(
        &self,
        events: &RecordBatch,
        seen: &mut HashSet<Box<[u8]>>,
    ) -> Result<usize, SqlError> {
        let mut bytes = 0;
        for (row, value) in self.values(events)?.into_iter().enumerate() {
            let Some(value) = value else { continue };
            bytes += value.len();
            if !seen.insert(value) {
                return Err(self.violation(events, row));
            }
        }
        Ok(bytes)
    }

    fn claims(&self, events: &RecordBatch) -> Result<RecordBatch, SqlError> {
        retain(events, self.values(events)?.iter().map(Option::is_some))
    }

    /// Removes the events whose rows have their value already. Any rival finds those rows, so the
    /// lock of the row guards the value too.
    async fn without_unchanged(
        &self,
        context: &Context,
        events: &RecordBatch,
    ) -> Result<RecordBatch, SqlError> {
        let events = self.claims(events)?;
        if events[REPLACES]
            .as_primitive::<Int64Type>()
            .iter()
            .all(|version| version == Some(NO_ROW))
        {
            return Ok(events);
        }
        let primary = UniqueKey::primary(self.table);
        let former = primary.holders(context, &events, &Freshness::Linearizable).await?;
        let held: HashSet<_> =
            primary.values(&former)?.into_iter().zip(self.values(&former)?).collect();
        let wanted = primary.values(&events)?.into_iter().zip(self.values(&events)?);
        retain(&events, wanted.map(|pair| !held.contains(&pair)))
    }

    /// Locks the values of events. Returns the freshness at which all their holders are found.
    pub async fn lock(
        &self,
        context: &Context,
        open: &dyn OpenTransaction,
        events: &RecordBatch,
        options: LockOptions,
    ) -> Result<Freshness, SqlError> {
        let table = self.table;
        let events = self.claims(events)?;
        if self.is_primary || events.num_rows() == 0 {
            let frontier = locks::lock(context, open, table, &events, options).await?;
            return Ok(Freshness::AtLeast(vec![(table.id, frontier)]));
        }
        // A stored name keeps these locks apart from those of rows, and no rename changes it.
        let schema = &table.definition.schema;
        let label = &schema.stored_columns()[self.columns[0]].name;
        let mut arrays = self.arrays(&events);
        arrays.push(Arc::new(StringArray::new_repeated(label, events.num_rows())));
        let (frontier, versions) =
            open.lock_everywhere(table, key_hashes(&arrays), options).await?;
        if versions.iter().any(|version| schema.version() < *version) {
            locks::check_present(context, table).await?;
        }
        Ok(Freshness::AtLeast(vec![(table.id, frontier)]))
    }

    /// Returns the rows that have the values of events, as the transaction sees them.
    pub async fn holders(
        &self,
        context: &Context,
        events: &RecordBatch,
        freshness: &Freshness,
    ) -> Result<RecordBatch, SqlError> {
        let table = self.table;
        let events = self.claims(events)?;
        if events.num_rows() == 0 {
            return Ok(events);
        }
        if self.is_primary {
            let keys = Keys::of(table, &events)?;
            let (rows, _) = Box::pin(locks::current_rows(context, table, &keys, freshness)).await?;
            return Ok(events::marked(table, rows.columns(), Marks::default())?);
        }

        // Read the committed rows from the index.
        let stored = context.rows_table(table)?;
        let place = stored.plan.graph.indexes.iter().position(|index| {
            index.rows.order()[..index.width].iter().map(|key| &key.0).eq(&self.columns)
        });
        let order = 1 + place.ok_or_else(|| SqlError::internal("a unique key has no index"))?;
        let unlimited = (usize::MAX, usize::MAX);
        let found =
            Box::pin(context.find(&stored, (order, self.arrays(&events)), unlimited, freshness))
                .await?;
        let mut rows = events::marked(table, found.rows.columns(), Marks::default())?;

        // The transaction's own writes replace them.
        if let Some(transaction) = &context.transaction {
            let overlaid = transaction.read(table, |buffer| {
                let (is_replaced, _) = buffer.last_events_of(&Keys::of(table, &rows)?)?;
                let kept = filter_record_batch(&rows, &not(&is_replaced)?)?;
                let own = buffer.last_claims(&self.name, &|events| self.values(events), &events)?;
                Ok(concat_batches(kept.schema_ref(), [&kept, &own])?)
            })?;
            rows = overlaid.unwrap_or(rows);
        }
        Ok(filter_record_batch(&rows, &self.meets(&rows, &events)?)?)
    }

    pub fn violation(&self, events: &RecordBatch, row: usize) -> SqlError {
        let definition = &self.table.definition;
        let names =
            self.columns.iter().map(|column| definition.schema.columns()[*column].name.as_str());
        let values = self.arrays(events).into_iter().map(|values| {
            if values.is_null(row) {
                "null".into()
            } else {
                array_value_to_string(&values, row).unwrap_or_default()
            }
        });
        let key = format!(
            "({})=({})",
            Vec::from_iter(names).join(", "),
            Vec::from_iter(values).join(", ")
        );
        SqlError::unique_violation(&definition.name, &self.name, &key)
    }
}
