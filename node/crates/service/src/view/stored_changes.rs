//! Streams the changes of a table from this node's copy.
//!
//! A removal has all columns of the row that goes, and precedes the row that takes its place. A
//! table resumes from its log.
//!
//! Before cluster version [`CHANGE_LOGS`], dataflows are followed in this way too. They then resume
//! only if nothing has changed meanwhile.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::change_log::EPOCH_MAX;
use alluvium_core::ids::ViewId;
use alluvium_core::meta::version::CHANGE_LOGS;
use alluvium_core::stream::Frontier;
use alluvium_dataflow::feed::Update;
use alluvium_dataflow::request::Frontiers;
use alluvium_query::change_records::RowCodec;
use alluvium_query::{Engine, ErrorKind, Followed, SqlError};
use alluvium_views::fingerprint::{hash, list};
use futures::TryStreamExt;

use super::changes::{Begin, UPSERT};
use super::reader::ViewAccessError;
use super::replays::Turn;
use super::row_sender::{End, RowSender};

/// The wait for a turn to replay a table, after which a snapshot is the quicker way.
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);

pub(super) struct Subscription<'a> {
    pub engine: &'a Engine,
    pub sender: RowSender<'a>,
}

impl Subscription<'_> {
    pub async fn run(mut self, from: &Begin) -> Result<!, End> {
        let key = self.sender.key();
        let Followed { mut snapshot, frontiers, mut updates, .. } =
            self.engine.follow_key(self.sender.rows, key.as_ref()).await?;
        self.check_current().await?;
        let epoch = self.table_epoch()?;
        self.sender.set_generation(epoch.unwrap_or(self.sender.rows.id()));
        match from {
            Begin::Now => self.sender.send_schema().await?,
            Begin::Snapshot => {
                self.sender.send_schema().await?;
                while let Some(rows) = snapshot.try_next().await? {
                    self.sender.add(UPSERT, &rows).await?;
                }
                self.finish(&frontiers).await?;
            }
            Begin::Frontier { frontier, view, .. } => {
                Box::pin(self.resume(frontier, *view, epoch, &frontiers)).await?;
            }
        }
        drop(snapshot);

        let mut has_routed_rows = false;
        let mut reached = Some(Arc::new(frontiers));
        loop {
            match updates.next().await {
                Some(Update::Rows(changes)) => {
                    self.check_current().await?;
                    self.sender.add_changes(&changes).await?;
                    has_routed_rows = key.is_some();
                    reached = None;
                }
                Some(Update::Reached(frontiers)) => {
                    self.check_current().await?;
                    // A frontier without rows would reveal that a hidden row has the key.
                    if !has_routed_rows || self.sender.has_rows() {
                        self.finish(&frontiers).await?;
                    }
                    has_routed_rows = false;
                    reached = Some(frontiers);
                }
                Some(Update::Dropped(_)) => {}
                Some(Update::Overflow) => return Err(self.sender.forgotten()),
                Some(Update::Interrupted(cause)) => {
                    let view = self.sender.name;
                    let cause = cause.trim_end_matches("; try again");
                    let reason = format!("view \"{view}\": {cause}; begin again FROM SNAPSHOT");
                    return Err(SqlError::unavailable(reason).into());
                }
                None => {
                    let since = reached.ok_or_else(|| self.sender.ended())?;
                    let moved = Box::pin(self.follow_moved(&since)).await?;
                    updates = moved.updates;
                    reached = Some(Arc::new(moved.frontiers));
                }
            }
        }
    }

    /// Goes on after the copy of a table has left this node, and sends the changes in between.
    async fn follow_moved(&mut self, since: &Frontiers) -> Result<Followed, End> {
        let rows = self.sender.rows;
        let table = rows.table().filter(|it| self.engine.host().slice_count(it.id).is_some());
        let table = table.ok_or_else(|| self.sender.ended())?;
        let key = self.sender.key();
        let followed = self.engine.follow_key(rows, key.as_ref()).await;
        let followed = followed.map_err(|_| self.sender.ended())?;
        if followed.frontiers != *since {
            let changes = self
                .engine
                .table_changes(table, &since[&table.id], &followed.frontiers[&table.id])
                .await?;
            let mut changes =
                Turn::take().await.run(changes.ok_or_else(|| self.sender.forgotten())?).await?;
            while let Some(changes) = changes.try_next().await? {
                self.sender.add_changes(&changes).await?;
            }
            self.finish(&followed.frontiers).await?;
        }
        Ok(followed)
    }

    /// Returns the number that the frontiers of a table have in place of a generation. It changes
    /// whenever the same offsets can stand for other rows: with the columns, and at a restore.
    fn table_epoch(&self) -> Result<Option<ViewId>, SqlError> {
        let host = self.engine.host();
        let rows = self.sender.rows;
        let table = rows.table().filter(|_| CHANGE_LOGS <= host.cluster_version());
        let Some(table) = table else { return Ok(None) };
        let layout = RowCodec::new(&rows.schema)?.layout();
        // A column that is dropped and added again has another stored name.
        let stored = list(table.definition.schema.stored_columns().iter().map(|it| &it.name));
        let identity = format!("{} {} {layout} {stored}", host.cluster_id(), table.id.0);
        Ok(Some(ViewId(hash(&identity) & EPOCH_MAX)))
    }

    /// Sends the schema, and the changes from the subscriber's frontier to those of the copy.
    async fn resume(
        &mut self,
        since: &Frontier,
        generation: Option<ViewId>,
        epoch: Option<ViewId>,
        present: &Frontiers,
    ) -> Result<(), End> {
        let rows = self.sender.rows;
        let has_epoch = epoch.is_some() && generation == epoch;
        if !has_epoch && generation.is_some_and(|generation| generation != rows.id()) {
            let view = self.sender.name.to_owned();
            return Err(End::Failed(ViewAccessError::Replaced { view }));
        }
        let has_erasures = rows.has_erasures(self.engine.host().as_ref());
        if present.values().eq([since]) && !rows.reads_time() && !has_erasures {
            return self.sender.send_schema().await;
        }

        let table = rows.table().filter(|_| has_epoch).ok_or_else(|| self.sender.forgotten())?;
        let turn = tokio::time::timeout(TURN_WAIT_MAX, Turn::take()).await;
        let turn = turn.map_err(|_| self.sender.forgotten())?;
        let changes = self.engine.table_changes(table, since, &present[&table.id]).await?;
        let mut changes = match turn.run(changes.ok_or_else(|| self.sender.forgotten())?).await {
            // A snapshot needs no memory.
            Err(error) if error.kind() == ErrorKind::ResourceExhausted => {
                return Err(self.sender.forgotten());
            }
            changes => changes?,
        };
        self.sender.send_schema().await?;
        while let Some(changes) = changes.try_next().await? {
            self.sender.add_changes(&changes).await?;
        }
        self.finish(present).await
    }

    async fn check_current(&self) -> Result<(), End> {
        if self.sender.rows.is_current(self.engine.host().as_ref()).await? {
            return Ok(());
        }
        Err(self.sender.ended())
    }

    /// Ends a batch of changes. The protocol has room for the frontier of one stream.
    async fn finish(&mut self, frontiers: &Frontiers) -> Result<(), End> {
        let stream = &self.sender.rows.streams()[0];
        self.sender.finish(&stream.definition.name, frontiers[&stream.id].clone()).await
    }
}
