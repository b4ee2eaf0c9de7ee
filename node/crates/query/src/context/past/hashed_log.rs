//! Reads a change log whose snapshot has the [hashes](alluvium_views::row_hashes) of the rows.
//!
//! The log decides which rows a step has. The view only gains rows, so any later state of any copy
//! can supply their values.

use alluvium_core::change_log::{DATA, WEIGHT};
use alluvium_dataflow::routing::Key;
use alluvium_sql::error::SqlError;
use alluvium_views::row_hashes::{Matcher, Origin, Terms, Wanted};
use arrow::compute::is_not_null;
use futures::{StreamExt, TryStreamExt, stream};

use super::change_log::PinnedLog;
use crate::change_records::{EncodedRows, EncodedStream, RowCodec, Step};
use crate::context::stored::{ReadStored, StoredRows};

impl PinnedLog {
    /// Returns the records of a hashed snapshot at the last step.
    pub(super) async fn hashed_snapshot(
        &self,
        step: Step,
        seed: u64,
    ) -> Result<EncodedStream, SqlError> {
        let hashes = self.read_from(step.mark.snapshot).await?.map(move |records| {
            let mut hashes = Terms::default();
            records?.visit(&step, |origin, data, weight| {
                hashes.push_hashes(seed, origin, data, weight)
            })?;
            Ok(hashes.into())
        });
        let sums = self.sort(self.sum(hashes.boxed()).await?, WEIGHT).await?;
        Ok(sums.map_ok(|sums| Terms::records_of(&sums.data, sums.weights.values()).into()).boxed())
    }

    /// Returns the rows at the last step, or at least those with a key.
    pub(super) async fn rows_from_view(
        &self,
        step: Step,
        seed: u64,
        view: &StoredRows,
        key: Option<&Key>,
    ) -> Result<EncodedStream, SqlError> {
        let codec = RowCodec::new(&view.schema)?;
        let present = self.context.follow(view, key).await?.snapshot.map(move |rows| {
            let rows = rows?;
            codec.encode(&rows, vec![1; rows.num_rows()])
        });
        let has_key = key.is_some();
        let known = move |rows: EncodedRows| {
            if rows.has_unknown() && !has_key {
                return Err(SqlError::out_of_range(
                    "a DELETE or a replacement has taken rows from the view since that step of its \
                     change log; read a later time, or subscribe again FROM SNAPSHOT",
                ));
            }
            rows.filter(&is_not_null(&rows.data)?)
        };
        let rows = self.match_hashes(step, seed, present.boxed(), Wanted::Logged).await?;
        Ok(rows.map(move |rows| known(rows?)).boxed())
    }

    /// Matches the hashes of a step with the rows `present`, and with all pinned changes.
    pub(super) async fn match_hashes(
        &self,
        step: Step,
        seed: u64,
        present: EncodedStream,
        wanted: Wanted,
    ) -> Result<EncodedStream, SqlError> {
        let start = self.offsets().start.min(step.mark.snapshot);
        let logged = self.read_from(start).await?.map(move |records| {
            let mut keys = Terms::default();
            records?
                .visit(&step, |origin, data, weight| keys.push_keys(seed, origin, data, weight))?;
            Ok(keys.into())
        });
        let present = present.map_ok(move |rows| {
            let mut keys = Terms::default();
            for (row, weight) in rows.data.iter().flatten().zip(rows.weights.values()) {
                keys.push_keys(seed, Origin::View, row, *weight);
            }
            EncodedRows::from(keys)
        });

        let keys = self.sort(present.chain(logged).boxed(), DATA).await?;
        let mut matcher = Matcher::new(wanted);
        let rows =
            keys.map_ok(Some).chain(stream::iter([Ok(None)])).map_ok(move |keys| match keys {
                Some(keys) => matcher.read(&keys.data, keys.weights.values()).into(),
                None => matcher.finish().into(),
            });
        Ok(rows.boxed())
    }
}
