//! An `UPDATE` that sets columns of the primary key.
//!
//! Its query also returns the former key of each row, under which the row is locked. A row whose
//! key changes is then deleted and inserted. Keys must be unique only at the end of the statement,
//! so `SET id = id + 1` works in any order.

use std::collections::HashSet;
use std::sync::Arc;

use alluvium_core::schema::table::NO_ROW;
use alluvium_core::stream::Stream;
use alluvium_sql::error::SqlError;
use arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch};
use arrow::compute::{cast, concat_batches, filter_record_batch, not};

use super::attempt::{Prepared, duplicate};
use crate::context::Context;
use crate::events::{self, Keys, Marks};
use crate::host::Freshness;
use crate::host::transactions::OpenTransaction;
use crate::statements::transaction::locks;

impl Prepared {
    /// Exchanges the keys of the rows with the last carried columns.
    pub fn with_other_keys(&self, table: &Stream) -> Result<Prepared, SqlError> {
        let mut rows = self.rows.columns().to_vec();
        let mut carried = self.carried.columns().to_vec();
        for (key, other) in table.definition.partition_by.iter().rev().zip(carried.iter_mut().rev())
        {
            let own = &mut rows[*key];
            (*own, *other) = (cast(other, own.data_type())?, cast(own, other.data_type())?);
        }
        Ok(Prepared {
            rows: RecordBatch::try_new(self.rows.schema(), rows)?,
            carried: RecordBatch::try_new(self.carried.schema(), carried)?,
            read_at: self.read_at.clone(),
        })
    }
}

/// Takes rows that are locked under their former keys. Returns them with their new keys, and the
/// events that put them there.
pub(super) async fn finish(
    context: &Context,
    open: &dyn OpenTransaction,
    table: &Arc<Stream>,
    former: &Prepared,
) -> Result<(Prepared, RecordBatch), SqlError> {
    let mut moved = former.with_other_keys(table)?;
    let partner_columns = moved.carried.num_columns() - table.definition.partition_by.len();
    moved.carried = moved.carried.project(&Vec::from_iter(0..partner_columns))?;
    let (old, new) = (Keys::of(table, &former.rows)?, Keys::of(table, &moved.rows)?);
    if let Some(row) = new.firsts().iter().position(|is_first| is_first == Some(false)) {
        return Err(duplicate(table, &new, row));
    }

    // A new key must be free, or be given up by another row of the statement.
    let differs: BooleanArray =
        old.iter().zip(new.iter()).map(|(old, new)| Some(old != new)).collect();
    let arriving = filter_record_batch(&moved.rows, &differs)?;
    if arriving.num_rows() != 0 {
        let locked_at =
            locks::lock(context, open, table, &arriving, locks::options(context)).await?;
        let freshness = Freshness::AtLeast(vec![(table.id, locked_at)]);
        let wanted = Keys::of(table, &arriving)?;
        let (found, _) = locks::current_rows(context, table, &wanted, &freshness).await?;
        let taken = Keys::of(table, &found)?;
        let given_up: HashSet<&[u8]> = old.iter().collect();
        if let Some(row) = taken.iter().position(|key| !given_up.contains(key)) {
            return Err(duplicate(table, &taken, row));
        }
    }

    // The deletions come first, as if they were an earlier statement.
    let deleted = events::deleting(table, &filter_record_batch(&former.rows, &differs)?)?;
    let versions: ArrayRef = Arc::new(Int64Array::from_value(NO_ROW, arriving.num_rows()));
    let marks = Marks { replaces: Some(versions), ..Marks::default() };
    let inserted = events::marked(table, arriving.columns(), marks)?;
    let updated = filter_record_batch(&moved.rows, &not(&differs)?)?;
    let all = concat_batches(updated.schema_ref(), [&deleted, &inserted, &updated])?;
    Ok((moved, all))
}
