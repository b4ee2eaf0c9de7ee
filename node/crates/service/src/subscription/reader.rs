//! Reads one partition in offset order, for a subscriber or a Kafka consumer.
//!
//! A local replica is read directly. The SQL engine reads a partition that is elsewhere, has
//! deleted events, or is subject to a row policy, so those rules exist once.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::Privilege;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns::{log_schema, offsets};
use alluvium_formats::rows::own_bytes;
use alluvium_formats::sql::ddl;
use alluvium_query::SqlError;
use alluvium_query::host::Freshness;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::partition::{PartitionHandle, Serving};
use alluvium_store::{EventReader, PartitionLog};
use arrow::array::RecordBatch;
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::{Schema, SchemaRef};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::client::ClientContext;
use crate::node::Node;
use crate::read::read_error;

/// The number of events in the first read, and the most in any.
const FIRST_EVENTS: usize = 64;
const EVENTS_MAX: usize = 8_192;

/// The size for which the number of events in a read is chosen.
const READ_BYTES: usize = 1 << 20;

/// A reader of one partition, with the privileges of a caller.
pub struct PartitionReader {
    node: Arc<Node>,
    by: ClientContext,
    /// The version of the stream whose columns are read.
    served: Arc<ServedStream>,
    schema: SchemaRef,
    partition: PartitionNumber,
    watched: Option<(Arc<PartitionHandle>, Ends)>,
    /// The lock is never taken; it only makes the reader `Sync`.
    local: Mutex<Option<(Arc<PartitionLog>, EventReader)>>,
    events_max: usize,
    read_bytes: usize,
}

enum Ends {
    Local(Arc<PartitionLog>, watch::Receiver<Offset>),
    Remote(watch::Receiver<Range<Offset>>),
}

/// The outcome of a read.
#[derive(Debug)]
pub enum Read {
    /// The events that the caller may see, up to an offset.
    Events {
        /// The events in [`event_schema`]. There may be none.
        rows: RecordBatch,
        /// The offset at which to go on.
        next: Offset,
    },
    /// Retention has deleted the requested event.
    Deleted {
        /// The first offset that is left.
        start: Offset,
    },
    /// The event has not arrived on this node yet.
    Pending,
}

/// Returns the columns in which events are delivered: the stream's own, then the hidden ones.
pub fn event_schema(served: &ServedStream) -> SchemaRef {
    let own = log_schema(&served.stream.definition.schema);
    let hidden = &served.scan_schema.fields()[own.fields().len()..];
    Arc::new(Schema::new([own.fields(), hidden].concat()))
}

/// Returns the offsets that a partition holds, including all that were acknowledged.
pub async fn held_offsets(
    served: &ServedStream,
    partition: PartitionNumber,
) -> Result<Range<Offset>, SqlError> {
    let handle = &served.partitions[partition.0 as usize];
    let held = match handle.is_here() {
        true => handle.read().await.map(|view| view.log_start..view.end),
        false => handle.remote_ends().await.map(|ends| ends.log_start..ends.end),
    };
    Ok(held.map_err(|error| read_error(served, &error))?)
}

impl PartitionReader {
    /// Creates a reader. The stream must have the partition.
    pub fn new(
        node: &Arc<Node>,
        by: &ClientContext,
        served: &Arc<ServedStream>,
        partition: PartitionNumber,
    ) -> PartitionReader {
        PartitionReader {
            node: Arc::clone(node),
            by: by.clone(),
            served: Arc::clone(served),
            schema: event_schema(served),
            partition,
            watched: None,
            local: Mutex::default(),
            events_max: FIRST_EVENTS,
            read_bytes: READ_BYTES,
        }
    }

    /// Makes later reads aim at no more than this size.
    pub fn limit_reads(&mut self, bytes: usize) {
        self.read_bytes = bytes.min(READ_BYTES);
    }

    /// Frees the decoded part of a segment, which the next read would have gone on with.
    pub(crate) fn release(&mut self) {
        *self.local.get_mut() = None;
    }

    /// Returns the present version of the stream, if it still has the reader's columns.
    pub fn present(&self) -> Result<Arc<ServedStream>, SqlError> {
        let (known, name) = (&self.served.stream, &self.served.stream.definition.name);
        let Some(present) = self.node.streams.of(known) else {
            return Err(SqlError::not_found(format!("stream \"{name}\" was dropped")));
        };
        if !Arc::ptr_eq(&present.stream, known) && present.scan_schema != self.served.scan_schema {
            let reason = format!("the columns of stream \"{name}\" have changed; subscribe again");
            return Err(SqlError::unavailable(reason));
        }
        Ok(present)
    }

    /// Returns the offsets that the partition is known to hold, without asking another node.
    pub fn known(&mut self) -> Result<Range<Offset>, SqlError> {
        let handle = Arc::clone(&self.present()?.partitions[self.partition.0 as usize]);
        let is_current = |(watched, ends): &(Arc<PartitionHandle>, Ends)| {
            let is_open = match ends {
                Ends::Local(..) => handle.is_here(),
                Ends::Remote(ends) => ends.has_changed().is_ok() && !handle.is_here(),
            };
            is_open && Arc::ptr_eq(watched, &handle)
        };
        let watched = self.watched.take().filter(is_current).unwrap_or_else(|| {
            let ends = match &handle.serving {
                Serving::Running { log, advanced, .. } if handle.is_here() => {
                    Ends::Local(Arc::clone(log), advanced.subscribe())
                }
                _ => Ends::Remote(self.node.remote_ends.watch(&handle)),
            };
            (handle, ends)
        });
        match &mut self.watched.insert(watched).1 {
            Ends::Local(_, advanced) => advanced.mark_unchanged(),
            Ends::Remote(ends) => ends.mark_unchanged(),
        }
        Ok(self.peek())
    }

    /// Like [`PartitionReader::known`], but leaves [`PartitionReader::changed`] as it is.
    pub fn peek(&self) -> Range<Offset> {
        match &self.watched {
            Some((_, Ends::Local(log, _))) => {
                let view = log.view();
                view.start..view.end
            }
            Some((_, Ends::Remote(ends))) => ends.borrow().clone(),
            None => Range::default(),
        }
    }

    /// Completes when the partition has advanced since the last read. A partition that moves may
    /// not be noticed, so the caller must also read at an interval.
    pub async fn changed(&mut self) {
        let changed = match &mut self.watched {
            Some((_, Ends::Local(_, advanced))) => advanced.changed().await.is_ok(),
            Some((_, Ends::Remote(ends))) => ends.changed().await.is_ok(),
            None => false,
        };
        if !changed {
            std::future::pending().await
        }
    }

    /// Reads about a megabyte of events, starting at `first`.
    pub async fn read(&mut self, first: Offset) -> Result<Read, SqlError> {
        self.read_until(first, Offset(u64::MAX)).await
    }

    /// Like [`PartitionReader::read`], but stops before `limit`.
    pub async fn read_until(&mut self, first: Offset, limit: Offset) -> Result<Read, SqlError> {
        let held = self.known()?;
        let limit = held.end.min(limit);
        let end = limit.min(Offset(first.0.saturating_add(self.events_max as u64)));
        if first < held.start {
            return Ok(Read::Deleted { start: held.start });
        }
        if end <= first {
            return Ok(Read::Pending);
        }
        let (present, rights) = (self.present()?, self.node.guard.rights(&self.by.caller));
        let definition = &present.stream.definition;
        rights.on_table(Privilege::Select, &definition.name)?;
        let is_whole = rights.sees_all(&definition.name) && definition.schema.deleted().is_empty();
        let read = match &self.watched {
            Some((_, Ends::Local(log, _))) if is_whole => {
                self.scan(Arc::clone(log), first, limit).await?
            }
            _ => Box::pin(self.query(&present, first..end, limit)).await?,
        };
        if let Read::Events { rows, .. } = &read {
            let fitting = self.read_bytes * (rows.num_rows() + 1) / (own_bytes(rows) + 1);
            self.events_max = fitting.clamp(1, EVENTS_MAX.min(4 * self.events_max));
        }
        Ok(read)
    }

    async fn scan(
        &mut self,
        log: Arc<PartitionLog>,
        first: Offset,
        end: Offset,
    ) -> Result<Read, SqlError> {
        let open = self
            .local
            .get_mut()
            .take()
            .filter(|it| Arc::ptr_eq(&it.0, &log) && it.1.offset() == first);
        let mut reader = match open {
            Some((_, reader)) => reader,
            None => EventReader::new(Arc::clone(&log), self.served.scan_schema.clone(), first)
                .map_err(SqlError::unavailable)?,
        };
        let events_max = self.events_max;
        let read = move || (reader.next_before(end, events_max), reader);
        let (events, reader) = match first < log.view().sealed_end {
            true => tokio::task::spawn_blocking(read).await.map_err(SqlError::unavailable)?,
            false => ({ read })(),
        };
        let (next, start) = (reader.offset(), log.view().start);
        *self.local.get_mut() = Some((log, reader));
        match events {
            Ok(Some(events)) => Ok(Read::Events { rows: self.delivered(&events.rows)?, next }),
            Ok(None) => Ok(Read::Pending),
            Err(_) if first < start => Ok(Read::Deleted { start }),
            Err(error) => Err(SqlError::unavailable(error)),
        }
    }

    /// Reads a range. If that lies in a gap, the read goes on to the end of the gap, or to `limit`.
    async fn query(
        &self,
        present: &ServedStream,
        range: Range<Offset>,
        limit: Offset,
    ) -> Result<Read, SqlError> {
        let Stream { id, definition, .. } = present.stream.as_ref();
        let columns = self.schema.fields().iter().map(|field| ddl::name(field.name()));
        let sql = format!(
            "SELECT {} FROM {} WHERE _partition = {} AND _offset >= {} AND _offset < {} \
             ORDER BY _offset",
            Vec::from_iter(columns).join(", "),
            ddl::qualified(&definition.name),
            self.partition,
            range.start,
            range.end
        );
        let reached = Freshness::AtLeast(vec![(*id, Frontier([(self.partition, limit)].into()))]);
        let engine = self.node.statements.engine_of(&self.by);
        let batches = engine.run(&sql, reached.clone()).await?.collect().await?;
        let mut next = range.end;
        if next < limit && definition.schema.is_raw() && batches.iter().all(|it| it.num_rows() == 0)
        {
            let sql = format!(
                "SELECT least(min(_offset), {limit}) AS _offset FROM {} \
                 WHERE _partition = {} AND _offset >= {next}",
                ddl::qualified(&definition.name),
                self.partition
            );
            let found = engine.run(&sql, reached).await?.collect().await?;
            let found = found.iter().find_map(|rows| offsets::of(rows).values().first());
            next = found.map_or(next, |offset| Offset(offset.cast_unsigned()));
        }
        // A query leaves out what retention has deleted, and does not say so.
        let start = held_offsets(present, self.partition).await?.start;
        if range.start < start {
            return Ok(Read::Deleted { start });
        }
        let batches: Result<Vec<_>, _> = batches.iter().map(|it| self.delivered(it)).collect();
        Ok(Read::Events { rows: concat_batches(&self.schema, &batches?)?, next })
    }

    fn delivered(&self, rows: &RecordBatch) -> Result<RecordBatch, SqlError> {
        let columns = rows.columns().iter().zip(self.schema.fields());
        let columns = columns.map(|(column, field)| cast(column, field.data_type()));
        Ok(RecordBatch::try_new(self.schema.clone(), columns.collect::<Result<_, _>>()?)?)
    }
}
