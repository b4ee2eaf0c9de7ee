//! Computes the rows that a statement writes, each with the version that it replaces.

use std::collections::HashSet;
use std::sync::Arc;

use alluvium_core::meta::access::{RowCommand, RowsVisible};
use alluvium_core::schema::table::{NO_ROW, REPLACES};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::{SqlError, SqlState};
use arrow::array::{BooleanArray, Int64Array, RecordBatch};
use arrow::compute::{concat_batches, filter_record_batch, not};
use arrow::datatypes::{DataType, Field};
use arrow::util::display::array_value_to_string;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::sql::sqlparser::ast;
use futures::TryStreamExt;

use super::returning::Carried;
use super::statements::{Change, EXCLUDED, EXISTING, Existing, Verb};
use crate::catalog::Tables;
use crate::context::appends::in_pieces;
use crate::context::row_policy::writes::is_violation;
use crate::context::{Context, in_memory, staging};
use crate::events::{self, Keys, Marks};
use crate::host::Freshness;
use crate::host::transactions::OpenTransaction;
use crate::statements::constraints::conflicts::Arbiter;
use crate::statements::stream::insert;
use crate::statements::stream::insert::Target;
use crate::statements::transaction::locks;
use crate::transaction::buffer::KEY_BYTES;

/// The memory of a row during a statement, as a multiple of its size.
const COPIES: usize = 3;

/// Rows in the log schema with distinct keys, and the frontier at which their versions were read.
pub(super) struct Prepared {
    pub rows: RecordBatch,
    pub read_at: Frontier,
    /// For each row, the values of the [`Carried`] columns.
    pub carried: RecordBatch,
}

/// The attempts of one statement.
pub(super) struct Attempts<'a> {
    context: &'a Context,
    change: &'a Change,
    memory: &'a MemoryReservation,
    carried: Carried,
    /// The rows of an `INSERT`, once its query has run.
    proposed: Option<RecordBatch>,
    /// The keys that are still to be written, after the first attempt.
    left: Option<HashSet<Vec<u8>>>,
    /// The frontier at which an `INSERT` has locked its keys, if it did so before it read them.
    locked_at: Option<Frontier>,
    pub notices: Vec<String>,
}

/// Returns the column with which a statement of [`Existing::Replace`] ends.
pub(super) fn version_field() -> Field {
    Field::new(REPLACES, DataType::Int64, true)
}

impl Prepared {
    /// Returns rows that carry no columns.
    pub fn plain(rows: RecordBatch, read_at: Frontier) -> Result<Prepared, SqlError> {
        Ok(Prepared { carried: rows.project(&[])?, rows, read_at })
    }

    fn filter(self, is_kept: &BooleanArray) -> Result<Prepared, SqlError> {
        let rows = filter_record_batch(&self.rows, is_kept)?;
        let carried = filter_record_batch(&self.carried, is_kept)?;
        Ok(Prepared { rows, carried, read_at: self.read_at })
    }
}

impl<'a> Attempts<'a> {
    pub fn new(
        context: &'a Context,
        change: &'a Change,
        memory: &'a MemoryReservation,
        carried: Carried,
    ) -> Self {
        let notices = Vec::new();
        Attempts {
            context,
            change,
            memory,
            carried,
            proposed: None,
            left: None,
            locked_at: None,
            notices,
        }
    }

    /// Limits later attempts to the keys of these rows.
    pub fn keep_only(&mut self, rows: &RecordBatch) -> Result<(), SqlError> {
        self.left = Some(Keys::of(&self.change.table, rows)?.iter().map(Vec::from).collect());
        Ok(())
    }

    /// Computes and locks all rows. As in PostgreSQL, a row that another transaction has changed in
    /// between is computed again from its new version, and no further rows are looked for.
    pub async fn prepare_locked(
        &mut self,
        open: &dyn OpenTransaction,
    ) -> Result<Prepared, SqlError> {
        let first = self.prepare().await?;
        let context = self.context;
        let table = &self.change.table;
        let locked_at = match self.locked_at.take() {
            Some(locked_at) => locked_at,
            None => locks::lock(context, open, table, &first.rows, locks::options(context)).await?,
        };
        let changed =
            locks::changed_rows(context, table, &first.rows, &first.read_at, locked_at).await?;
        if changed.true_count() == 0 {
            return Ok(first);
        }
        self.keep_only(&filter_record_batch(&first.rows, &changed)?)?;
        let first = first.filter(&not(&changed)?)?;
        let second = self.prepare().await?;
        Ok(Prepared {
            rows: concat_batches(first.rows.schema_ref(), [&first.rows, &second.rows])?,
            carried: concat_batches(first.carried.schema_ref(), [&first.carried, &second.carried])?,
            read_at: second.read_at,
        })
    }

    /// Computes the rows that are still to be written.
    ///
    /// An `UPDATE` or `DELETE` consults the policies to plan, to read and to check its rows. It
    /// starts over if they have changed meanwhile.
    pub async fn prepare(&mut self) -> Result<Prepared, SqlError> {
        let (bytes, notice_count) = (self.memory.size(), self.notices.len());
        loop {
            let before = self.allowed_rows();
            let outcome = Box::pin(self.prepare_once()).await;
            let has_failed = outcome.as_ref().is_err_and(|error| !is_violation(error));
            if has_failed || self.change.proposed.is_some() || before == self.allowed_rows() {
                return outcome;
            }
            self.memory.resize(bytes);
            self.notices.truncate(notice_count);
        }
    }

    /// Returns the rows that the present policies let the statement read, change and write.
    fn allowed_rows(&self) -> [RowsVisible; 3] {
        let rights = self.context.rights();
        let (name, command) = (&self.change.table.definition.name, self.change.verb.command());
        [rights.rows(name), rights.existing_rows(name, command), rights.new_rows(name, command)]
    }

    async fn prepare_once(&mut self) -> Result<Prepared, SqlError> {
        let change = self.change;
        let prepared = match (&change.proposed, &change.existing) {
            (Some((insert, names_hidden)), _) => self.insert(insert, *names_hidden).await?,
            (None, Existing::Replace(insert)) => {
                let mut all = self.run(insert, true, Some(Tables::new())).await?;
                if change.moves.is_some() {
                    all = all.with_other_keys(&change.table)?;
                    let is_left = self.is_left(&all.rows)?;
                    all = all.filter(&is_left)?;
                }
                // As in PostgreSQL, one of the partners that a join gives a row decides.
                let keys = Keys::of(&change.table, &all.rows)?;
                let mut is_first = keys.firsts();
                // Likewise, only the first step of a statement that changes a row does so.
                if let Some(unwritten) = staging::unwritten(self.context, &change.table, &keys)? {
                    is_first = arrow::compute::and(&is_first, &unwritten)?;
                }
                let distinct = all.filter(&is_first)?;
                if change.moves.is_some() {
                    let moved = distinct.with_other_keys(&change.table)?;
                    self.check(RowCommand::Update, &moved.rows).await?;
                } else if change.verb == Verb::Update {
                    self.check(RowCommand::Update, &distinct.rows).await?;
                }
                distinct
            }
            (None, Existing::Fail | Existing::Keep) => {
                return Err(SqlError::internal("the statement has no rows"));
            }
        };
        Ok(prepared)
    }

    /// Checks new rows against the table's policies.
    async fn check(&self, command: RowCommand, rows: &RecordBatch) -> Result<(), SqlError> {
        Box::pin(self.context.check_new_rows(&self.change.table, command, rows)).await
    }

    /// Marks the rows that are still to be written.
    fn is_left(&self, rows: &RecordBatch) -> Result<BooleanArray, SqlError> {
        let Some(left) = &self.left else { return Ok(vec![true; rows.num_rows()].into()) };
        let keys = Keys::of(&self.change.table, rows)?;
        Ok(keys.iter().map(|key| Some(left.contains(key))).collect())
    }

    async fn insert(
        &mut self,
        insert: &ast::Insert,
        names_hidden: bool,
    ) -> Result<Prepared, SqlError> {
        let Change { table, existing, .. } = self.change;
        // The query runs only in the first attempt. Later ones reuse its rows.
        let all = match self.proposed.take() {
            Some(all) => all,
            None => {
                let rows = self.run(insert, names_hidden, None).await?.rows;
                self.check(RowCommand::Insert, &rows).await?;
                if self.change.arbiter != Arbiter::PrimaryKey {
                    return Box::pin(self.arbitrate(rows)).await;
                }
                self.distinct(&rows)?
            }
        };
        let proposed = filter_record_batch(&all, &self.is_left(&all)?)?;
        self.proposed = Some(proposed.clone());

        // Wait for other writers of the keys. `DO NOTHING` locks only those that it inserts, later.
        let context = self.context;
        let mut freshness = Freshness::Linearizable;
        if let Some(open) = staging::open(context)?.filter(|_| !matches!(existing, Existing::Keep))
        {
            let options = locks::options(context);
            let locked_at = locks::lock(context, open.as_ref(), table, &proposed, options).await?;
            freshness = Freshness::AtLeast(vec![(table.id, locked_at.clone())]);
            self.locked_at = Some(locked_at);
        }

        // Look up the rows that have the proposed keys.
        let keys = Keys::of(table, &proposed)?;
        let (found, read_at) = locks::current_rows(context, table, &keys, &freshness).await?;
        let known = Keys::of(table, &found)?;
        let taken: HashSet<&[u8]> = known.iter().collect();
        let exists: BooleanArray = keys.iter().map(|key| Some(taken.contains(key))).collect();

        // Rows with new keys are inserted. `ON CONFLICT` decides about the others.
        let mut rows = vec![filter_record_batch(&proposed, &not(&exists)?)?];
        match existing {
            _ if found.num_rows() == 0 => {}
            Existing::Fail => return Err(duplicate(table, &known, 0)),
            Existing::Keep => {}
            Existing::Replace(update) => {
                let excluded = filter_record_batch(&proposed, &exists)?;
                rows.push(Box::pin(self.update_existing(update, found, &excluded)).await?);
            }
        }
        Prepared::plain(concat_batches(proposed.schema_ref(), &rows)?, read_at)
    }

    /// Applies an `ON CONFLICT` that concerns other keys than the primary one.
    async fn arbitrate(&mut self, proposed: RecordBatch) -> Result<Prepared, SqlError> {
        let Change { table, existing, arbiter, .. } = self.change;
        let context = self.context;
        let open = staging::open(context)?
            .ok_or_else(|| SqlError::internal("a write has no transaction"))?;
        let rows = if let Existing::Replace(update) = existing {
            let matches = arbiter.find_matches(context, open.as_ref(), table, &proposed).await?;
            let mut rows = vec![matches.new.clone()];
            if let Some(found) = matches.existing.clone() {
                rows.push(Box::pin(self.update_existing(update, found, &matches.excluded)).await?);
            }
            matches.in_order(table, &concat_batches(proposed.schema_ref(), &rows)?)?
        } else {
            arbiter.skip(context, open.as_ref(), table, proposed).await?
        };
        // All rows were read under their locks, so none needs to be compared again.
        self.locked_at = Some(Frontier::default());
        Prepared::plain(rows, Frontier::default())
    }

    /// Computes `DO UPDATE` for the rows that the events `excluded` have met.
    async fn update_existing(
        &mut self,
        update: &ast::Insert,
        found: RecordBatch,
        excluded: &RecordBatch,
    ) -> Result<RecordBatch, SqlError> {
        let table = &self.change.table;
        // No expression of the statement may see a row that fails this check.
        Box::pin(self.context.check_existing_rows(table, RowCommand::Update, &found)).await?;
        let excluded = events::own(table, excluded)?;
        let given = [(EXISTING.into(), in_memory(found)?), (EXCLUDED.into(), in_memory(excluded)?)];
        let updated = self.run(update, false, Some(given.into())).await?.rows;
        self.check(RowCommand::Update, &updated).await?;
        Ok(updated)
    }

    /// Checks that no key is proposed twice, or keeps only its first row.
    fn distinct(&self, rows: &RecordBatch) -> Result<RecordBatch, SqlError> {
        let keys = Keys::of(&self.change.table, rows)?;
        let is_first = keys.firsts();
        match (is_first.iter().position(|first| first == Some(false)), &self.change.existing) {
            (None, _) | (_, Existing::Keep) => Ok(filter_record_batch(rows, &is_first)?),
            (Some(row), Existing::Fail) => Err(duplicate(&self.change.table, &keys, row)),
            (Some(row), Existing::Replace(_)) => Err(SqlError::invalid(format!(
                "ON CONFLICT DO UPDATE cannot affect a row a second time: more than one row has \
                 the key {}",
                key_text(&self.change.table, &keys, row)
            ))
            .with_state(SqlState::CardinalityViolation)),
        }
    }

    /// Runs the query of a statement and applies the table's rules to its rows. A statement that
    /// replaces rows comes with the tables in memory that it reads; any other inserts new rows.
    async fn run(
        &mut self,
        insert: &ast::Insert,
        names_hidden: bool,
        given: Option<Tables>,
    ) -> Result<Prepared, SqlError> {
        let Change { table, verb, .. } = self.change;
        // Plan the query. Its rows end with the replaced version, if any, and the carried columns.
        let mut insert = insert.clone();
        let context =
            self.context.restrict_target(&table.definition.name, verb.command(), &mut insert)?;
        let replaces = given.is_some();
        let mut last = Vec::from_iter(replaces.then(version_field));
        last.extend(self.carried.fields.iter().cloned());
        self.carried.add_to(&mut insert);
        let Target { mut tables, defaulted } = Target::new(table, &mut insert, last)?;
        let defaulted = if *verb == Verb::Delete { defaulted.of_stored_rows() } else { defaulted };
        tables.extend(given.into_iter().flatten());
        let mut source = insert::run_source(
            &context,
            table,
            (insert, names_hidden),
            tables,
            &Freshness::Linearizable,
        )
        .await?;

        // Take those columns off each batch, and turn the rest into events.
        let mut batches = Vec::new();
        let mut carried = Vec::new();
        let mut pieces = in_pieces(source.batches);
        while let Some(mut rows) = pieces.try_next().await? {
            // A later attempt keeps few of the rows, and needs no memory for the others.
            if self.left.is_some() && self.change.moves.is_none() {
                rows = filter_record_batch(&rows, &self.is_left(&rows)?)?;
            }
            let count = rows.num_rows();
            self.memory
                .try_grow(COPIES * own_bytes(&rows) + KEY_BYTES * count)
                .map_err(|_| too_large())?;
            carried.push(self.carried.take_from(&mut rows)?);
            let replaces = Some(if replaces {
                rows.remove_column(rows.num_columns() - 1)
            } else {
                Arc::new(Int64Array::from_value(NO_ROW, count))
            });
            let rows = context.sift(table, &defaulted, rows, false)?.batch;
            batches.push(events::marked(
                table,
                rows.columns(),
                Marks { replaces, ..Marks::default() },
            )?);
        }
        // A later attempt would repeat the notices of the first.
        if self.left.is_none() {
            self.notices.append(&mut source.notices);
        }
        let read_at = source.as_of.into_iter().find(|(name, _)| *name == table.definition.name);
        let read_at = read_at.map(|(_, frontier)| frontier).unwrap_or_default();
        let rows = concat_batches(&events::log_schema(table), &batches)?;
        Ok(Prepared { rows, read_at, carried: concat_batches(&self.carried.schema(), &carried)? })
    }
}

fn key_text(table: &Stream, keys: &Keys, row: usize) -> String {
    let columns = table.definition.schema.columns();
    let names =
        Vec::from_iter(table.definition.partition_by.iter().map(|key| columns[*key].name.as_str()));
    let values =
        keys.columns.iter().map(|values| array_value_to_string(values, row).unwrap_or_default());
    format!("({})=({})", names.join(", "), Vec::from_iter(values).join(", "))
}

pub(crate) fn duplicate(table: &Stream, keys: &Keys, row: usize) -> SqlError {
    let definition = &table.definition;
    SqlError::unique_violation(
        &definition.name,
        &definition.key_name(),
        &key_text(table, keys, row),
    )
    .with_suffix("; use ON CONFLICT to keep or update the row")
}

pub(super) fn too_large() -> SqlError {
    let reason = "the rows that the statement changes do not fit into its memory: change fewer at \
                  once, or raise query_memory_bytes";
    SqlError::exhausted(reason)
}
