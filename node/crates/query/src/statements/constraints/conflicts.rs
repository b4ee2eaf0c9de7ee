//! `ON CONFLICT` for a table that has unique keys beside its primary key.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use alluvium_core::schema::constraint::Constraint;
use alluvium_core::stream::Stream;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::names::{folded, folded_parts};
use arrow::array::{RecordBatch, UInt64Array};
use arrow::compute::{filter_record_batch, not, take_record_batch};
use datafusion::sql::sqlparser::ast::ConflictTarget;

use super::unique::{UniqueKey, retain};
use crate::alter::constraints::unknown_constraint;
use crate::context::Context;
use crate::events::{self, Keys, Marks};
use crate::host::Freshness;
use crate::host::transactions::OpenTransaction;
use crate::statements::transaction::locks;
use crate::transaction::buffer::UniqueValues;

/// The keys whose conflicts `ON CONFLICT` handles. A conflict on any other is an error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Arbiter {
    #[default]
    PrimaryKey,
    Unique(Box<Constraint>),
    All,
}

/// The proposed rows of `DO UPDATE`, all of them locked.
pub(crate) struct Matches {
    /// The events of the rows that are inserted.
    pub new: RecordBatch,
    /// The events of the others.
    pub excluded: RecordBatch,
    /// The rows that those meet, with their hidden columns.
    pub existing: Option<RecordBatch>,
    /// For each proposed row, the primary key of the row that it becomes or meets.
    targets: UniqueValues,
}

impl Matches {
    /// Sorts the written rows as they were proposed. ORMs assign returned keys by position.
    pub fn in_order(
        &self,
        table: &Arc<Stream>,
        rows: &RecordBatch,
    ) -> Result<RecordBatch, SqlError> {
        let keys = UniqueKey::primary(table).values(rows)?;
        let places: HashMap<_, u64> = keys.into_iter().zip(0..).collect();
        let order = Vec::from_iter(self.targets.iter().filter_map(|key| places.get(key).copied()));
        Ok(take_record_batch(rows, &UInt64Array::from(order))?)
    }
}

impl Arbiter {
    pub fn of(table: &Stream, target: Option<&ConflictTarget>) -> Result<Arbiter, SqlError> {
        let definition = &table.definition;
        let schema = &definition.schema;
        let arbiter = |unique: &Constraint| Arbiter::Unique(Box::new(unique.clone()));
        let named: BTreeSet<String> = match target {
            Some(ConflictTarget::Columns(names)) => names.iter().map(folded).collect(),
            // Earlier releases did not store the name of a key, and accepted any.
            _ if schema.uniques().next().is_none() => return Ok(Arbiter::PrimaryKey),
            None => return Ok(Arbiter::All),
            Some(ConflictTarget::OnConstraint(name)) => {
                let name = folded_parts(name).join(".");
                let found = schema.uniques().find(|unique| unique.name == name).map(arbiter);
                let found =
                    found.or((name == definition.key_name()).then_some(Arbiter::PrimaryKey));
                return found.ok_or_else(|| unknown_constraint(&definition.name, &name));
            }
        };
        let is_named = |columns: &[String]| named == columns.iter().cloned().collect();
        let key = Vec::from_iter(
            definition.partition_by.iter().map(|key| schema.columns()[*key].name.clone()),
        );
        if is_named(&key) {
            return Ok(Arbiter::PrimaryKey);
        }
        let (total, partial): (Vec<_>, Vec<_>) = schema
            .uniques()
            .filter(|unique| is_named(&unique.columns))
            .partition(|unique| unique.condition().is_none());
        let reason = match (total.as_slice(), partial.as_slice()) {
            ([unique, ..], _) | ([], [unique]) => return Ok(arbiter(unique)),
            ([], []) => format!(
                "ON CONFLICT must name the primary key: ({}), or the columns of a unique key",
                key.join(", ")
            ),
            ([], _) => {
                "several partial indexes have these columns: name one with ON CONSTRAINT".into()
            }
        };
        Err(SqlError::invalid(reason).with_state(SqlState::InvalidColumnReference))
    }

    fn keys<'a>(
        &self,
        context: &Context,
        table: &'a Arc<Stream>,
    ) -> Result<Vec<UniqueKey<'a>>, SqlError> {
        let mut keys = vec![UniqueKey::primary(table)];
        keys.extend(UniqueKey::secondary(context, table)?);
        match self {
            Arbiter::PrimaryKey => keys.truncate(1),
            Arbiter::Unique(unique) => keys.retain(|key| key.name == unique.name),
            Arbiter::All => {}
        }
        Ok(keys)
    }

    /// Locks and returns the rows that `DO NOTHING` inserts.
    pub async fn skip(
        &self,
        context: &Context,
        open: &dyn OpenTransaction,
        table: &Arc<Stream>,
        mut rows: RecordBatch,
    ) -> Result<RecordBatch, SqlError> {
        // The first pass takes no locks, so that a skipped row holds up nobody.
        let keys = self.keys(context, table)?;
        for takes_locks in [false, true] {
            for key in &keys {
                let mut freshness = Freshness::Linearizable;
                if takes_locks {
                    freshness = key.lock(context, open, &rows, locks::options(context)).await?;
                }
                let holders = key.holders(context, &rows, &freshness).await?;
                rows = filter_record_batch(&rows, &not(&key.meets(&rows, &holders)?)?)?;
            }
        }

        // Among the proposed rows, only one that is inserted stands in the way of later ones.
        let values = keys.iter().map(|key| key.values(&rows)).collect::<Result<Vec<_>, _>>()?;
        let mut taken = HashSet::new();
        let is_inserted = |row: usize| {
            let claims =
                values.iter().enumerate().filter_map(|(key, all)| Some((key, all[row].as_ref()?)));
            let is_free = claims.clone().all(|claim| !taken.contains(&claim));
            if is_free {
                taken.extend(claims);
            }
            is_free
        };
        let rows = retain(&rows, (0..rows.num_rows()).map(is_inserted))?;
        claim_primary_keys(context, open, table, &rows).await?;
        Ok(rows)
    }

    /// Finds and locks the rows that `DO UPDATE` changes.
    pub async fn find_matches(
        &self,
        context: &Context,
        open: &dyn OpenTransaction,
        table: &Arc<Stream>,
        rows: &RecordBatch,
    ) -> Result<Matches, SqlError> {
        let key = self.keys(context, table)?.swap_remove(0);
        key.check_distinct(rows, &mut HashSet::new()).map_err(|_| {
            SqlError::invalid(format!(
                "ON CONFLICT DO UPDATE cannot affect a row a second time: more than one row has \
                 the same value for \"{}\"",
                key.name
            ))
            .with_state(SqlState::CardinalityViolation)
        })?;
        let options = locks::options(context);
        let locked = key.lock(context, open, rows, options).await?;
        let mut holders = key.holders(context, rows, &locked).await?;

        // No further row can get a locked value, but a holder can lose it until it is locked too.
        let mut existing = None;
        if holders.num_rows() != 0 {
            let locked = UniqueKey::primary(table).lock(context, open, &holders, options).await?;
            let (found, _) =
                locks::current_rows(context, table, &Keys::of(table, &holders)?, &locked).await?;
            holders = events::marked(table, found.columns(), Marks::default())?;
            existing = Some(filter_record_batch(&found, &key.meets(&holders, rows)?)?);
        }
        let meets = key.meets(rows, &holders)?;
        let new = filter_record_batch(rows, &not(&meets)?)?;
        claim_primary_keys(context, open, table, &new).await?;

        let primary = UniqueKey::primary(table);
        let mut held: HashMap<_, _> =
            key.values(&holders)?.into_iter().zip(primary.values(&holders)?).collect();
        held.remove(&None);
        let proposed = key.values(rows)?.into_iter().zip(primary.values(rows)?);
        let targets = proposed.map(|(value, own)| held.remove(&value).unwrap_or(own)).collect();
        Ok(Matches { new, excluded: filter_record_batch(rows, &meets)?, existing, targets })
    }
}

/// Locks the primary keys of new rows, and fails if one is taken.
async fn claim_primary_keys(
    context: &Context,
    open: &dyn OpenTransaction,
    table: &Arc<Stream>,
    rows: &RecordBatch,
) -> Result<(), SqlError> {
    let key = UniqueKey::primary(table);
    key.check_distinct(rows, &mut HashSet::new())?;
    let locked = key.lock(context, open, rows, locks::options(context)).await?;
    let holders = key.holders(context, rows, &locked).await?;
    if holders.num_rows() == 0 { Ok(()) } else { Err(key.violation(&holders, 0)) }
}
