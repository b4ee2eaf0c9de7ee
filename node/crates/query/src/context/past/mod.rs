//! Queries at an earlier time: `AS OF`, and those of a `REPEATABLE READ` transaction.
//!
//! The time is closed and mapped to a frontier of each stream (`cut`). If nothing has happened
//! since, the query runs as any other. Otherwise `relations` supplies what it names, by
//! [`table_replay`] or from a [`change_log`].
//!
//! Privileges, row policies and the tables that those read are always the present ones. A caller
//! could otherwise bring back a permission that has been withdrawn.

pub(crate) mod change_log;
mod cut;
mod hashed_log;
mod relations;
pub(crate) mod table_replay;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use alluvium_core::meta::version::{ClusterVersionTooLow, TRANSACTIONS};
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::names::table_of;
use alluvium_sql::parser::Read;
use arrow::array::AsArray;
use arrow::datatypes::TimestampMicrosecondType;

use self::cut::Cut;
use self::relations::{Relations, below};
use super::{Context, QueryResult};
use crate::catalog::Tables;
use crate::host::Freshness;
use crate::scan::table::HiddenColumns;

/// The most by which a time may be ahead of the cluster's clock, as `now()` on one node can be.
/// Reading it moves the append times that far ahead.
const AHEAD_MAX: Duration = Duration::from_secs(2);

/// The most events that a query of a transaction replays. Its client expects stored rows, and has
/// not asked for the work of computing them again.
const REPLAYED_EVENTS_MAX: u64 = 10_000_000;

/// The time at which a query reads.
#[derive(Clone, Copy)]
enum ReadTime<'a> {
    Chosen(Time),
    /// That of its transaction, which the first query sets.
    Snapshot(&'a OnceLock<Time>),
}

impl Context {
    /// Runs `query AS OF time`.
    pub(crate) async fn read_as_of(
        &self,
        query: Read,
        time: Read,
    ) -> Result<QueryResult, SqlError> {
        let batches =
            Box::pin(self.read(time, &Freshness::Linearizable, None)).await?.collect().await?;
        let times = batches
            .iter()
            .filter_map(|batch| batch.column(0).as_primitive_opt::<TimestampMicrosecondType>());
        let time = times.flatten().flatten().next().map(Time);
        let time = time.ok_or_else(|| SqlError::invalid("the time of AS OF must not be null"))?;
        if self.cluster_time().await?.after(AHEAD_MAX) < time {
            return Err(SqlError::invalid(
                "the time of AS OF is in the future; check its time zone, or leave the clause out",
            ));
        }
        Box::pin(self.read_at(query, ReadTime::Chosen(time))).await
    }

    /// Returns the time of the transaction, if all its queries read at one.
    pub(crate) fn snapshot(&self) -> Option<&OnceLock<Time>> {
        let transaction = self.transaction.as_ref()?;
        self.settings.is_above_read_committed.then_some(&transaction.snapshot)
    }

    /// Runs a query at the time of its transaction. If that is not possible, it reads the present
    /// with a notice, because released programs rely on such queries not to fail.
    pub(crate) async fn read_snapshot(
        &self,
        query: Read,
        snapshot: &OnceLock<Time>,
    ) -> Result<QueryResult, SqlError> {
        let cause = match Box::pin(self.read_at(query.clone(), ReadTime::Snapshot(snapshot))).await
        {
            Err(error) if error.kind() == ErrorKind::OutOfRange => error.to_string(),
            outcome => return outcome,
        };
        // The remedy after the cause is for `AS OF`.
        let cause = cause.split("; ").next().unwrap_or_default();
        let mut result = Box::pin(self.read(query, &Freshness::Linearizable, None)).await?;
        result
            .notices
            .push(format!("this query reads its own snapshot, as under READ COMMITTED: {cause}"));
        Ok(result)
    }

    async fn read_at(&self, query: Read, when: ReadTime<'_>) -> Result<QueryResult, SqlError> {
        let spoken = self.host.cluster_version();
        if spoken < TRANSACTIONS {
            let what = "read at an earlier time";
            let error = ClusterVersionTooLow { what, needed: TRANSACTIONS, spoken };
            return Err(SqlError::out_of_range(error.to_string()));
        }

        // Authorize the query, and find its relations at the time.
        let references = self.base.resolve_table_references(&query.statement)?;
        let mut pinned = self.pin(&references, &Freshness::Linearizable).await?;
        let mut names = Vec::from_iter(references.iter().filter_map(table_of));
        names.retain(|name| pinned.direct.contains(name));
        let streams =
            below(&pinned, &names).into_iter().filter_map(|name| pinned.catalog.get(name));
        let streams = Vec::from_iter(streams.cloned());
        let time = match when {
            ReadTime::Chosen(time) => time,
            ReadTime::Snapshot(snapshot) => self.snapshot_time(snapshot, &streams).await?,
        };
        let mut relations = Relations::new(self, &pinned, &streams, time).await?;
        let hidden =
            if query.names_hidden { HiddenColumns::Included } else { HiddenColumns::Excluded };
        let mut tables = Tables::new();
        for name in names {
            let table = Box::pin(relations.table(&name, hidden)).await?;
            tables.insert(name, table);
        }
        let Relations { cuts, replayed, reads_time, logged, .. } = relations;

        // The stored rows are those of that time if the query finds no later event.
        if logged.is_empty() && !reads_time && cuts.values().all(|cut| cut.newest.is_none()) {
            let result = Box::pin(self.read(query.clone(), &Freshness::Linearizable, None)).await?;
            let mut read = result.as_of.iter();
            if read.all(|(name, end)| cuts.get(name).is_none_or(|cut| cut.frontier == *end)) {
                return Ok(result);
            }
        }

        if let ReadTime::Snapshot(_) = when {
            if !logged.is_empty() {
                return Err(SqlError::out_of_range(
                    "a view cannot be computed for an earlier time",
                ));
            }
            let events: u64 = replayed.iter().map(|name| cuts[name].event_count()).sum();
            if REPLAYED_EVENTS_MAX < events {
                return Err(SqlError::out_of_range(format!(
                    "its earlier rows would have to be computed from {events} events, and the \
                     limit is {REPLAYED_EVENTS_MAX}"
                )));
            }
        }
        pinned.past = tables;
        let mut result = Box::pin(self.read_pinned(query, &pinned, &references, None)).await?;
        result.as_of = cuts.into_iter().map(|(name, cut)| (name, cut.frontier)).collect();
        result.notices.extend(logged);
        Ok(result)
    }

    /// Returns the time of a transaction. A new one includes all acknowledged events of `streams`,
    /// even if their owners' clocks are ahead.
    async fn snapshot_time(
        &self,
        snapshot: &OnceLock<Time>,
        streams: &[Arc<Stream>],
    ) -> Result<Time, SqlError> {
        if let Some(time) = snapshot.get() {
            return Ok(*time);
        }
        let pins = self.host.pin_together(streams, &Freshness::Linearizable).await?;
        let now = self.cluster_time().await?;
        let mut time = now;
        for (stream, pins) in streams.iter().zip(pins) {
            time = Cut::at(self, stream, pins, time).await?.newest.unwrap_or(time);
        }
        if now.after(AHEAD_MAX) < time {
            return Err(SqlError::out_of_range(
                "events were appended ahead of the cluster's clock",
            ));
        }
        Ok(*snapshot.get_or_init(|| time))
    }

    pub(crate) async fn cluster_time(&self) -> Result<Time, SqlError> {
        Ok(self.host.close_time(&[]).await?)
    }
}
