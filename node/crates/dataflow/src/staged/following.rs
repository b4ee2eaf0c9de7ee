//! Merges the changes of all shards into one feed. They end their rounds at the same cuts, so none
//! has to be stopped.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_core::meta::rounds::RoundId;
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Changes, Progress};
use futures::TryStreamExt;
use futures::future::try_join_all;
use tokio::time::timeout;

use crate::copies::blocking;
use crate::feed::{Feed, Update, Updates};
use crate::maintainer::changed;
use crate::pins::FragmentOutput;
use crate::remote::RemoteRows;
use crate::request::{Frontiers, decode_update};
use crate::round_request::RoundRequest;
use crate::routing::Key;
use crate::shards::{Shards, first};

/// The interval at which an idle follower checks that it has a subscriber, and its nodes are alive.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The updates of one copy.
struct Source {
    node: Option<NodeId>,
    updates: FragmentOutput,
    /// The last round whose end has been read.
    round: u64,
}

struct Follower {
    of: Shards,
    feed: Feed,
    /// The changes since the last publication.
    changes: Vec<Changes>,
    dropped: Vec<Arc<Changes>>,
    bytes: usize,
    bytes_max: usize,
}

/// The last update of a feed. It has none if a copy was discarded, or nobody follows it.
struct End(Option<Update>);

impl From<SqlError> for End {
    fn from(error: SqlError) -> End {
        End(Some(Update::Interrupted(error.to_string().into())))
    }
}

impl Shards {
    /// Returns the snapshots of a round that includes `floor`, and the later changes of the rows,
    /// or of those with a key.
    pub(crate) async fn follow_rounds(
        &self,
        floor: &Frontiers,
        key: Option<&Key>,
    ) -> Result<(RemoteRows, Updates), SqlError> {
        // A backfill comes first, so that its changes are not queued.
        let (known, _) = self.read_round(floor).await?;
        let each = (0..self.plan.shards().unwrap_or(1)).map(|shard| self.subscribe(shard, known));
        let sources = try_join_all(each).await?;
        let (id, rows) = self.read_round(floor).await?;
        if id.run != known.run {
            return Err(changed(&self.view));
        }

        let dataflows = self.host.copies()?;
        let mut follower = Follower {
            of: self.clone(),
            feed: Feed::default(),
            changes: Vec::new(),
            dropped: Vec::new(),
            bytes: 0,
            bytes_max: dataflows.gathered_bytes_max(),
        };
        let updates = follower.feed.subscribe_to(key, &dataflows.backlog);
        tokio::spawn(async move {
            if let Err(End(Some(last))) = follower.run(sources, id.number).await {
                follower.feed.send(|| last);
            }
        });
        Ok((rows, updates))
    }

    /// Subscribes to a copy. It misses no change after the newest round that this node then knows.
    async fn subscribe(&self, shard: u32, known: RoundId) -> Result<Source, SqlError> {
        let (node, mut updates) = self.ask_first(shard, RoundRequest::Follow(known.run)).await?;
        let progress =
            Progress::decode(&first(&mut updates).await?).map_err(SqlError::unavailable)?;
        let position = progress.round.unwrap_or_default();
        self.learn(RoundId { number: position.round + u64::from(position.is_changing), ..known })
            .await?;
        Ok(Source { node, updates, round: position.round })
    }
}

impl Follower {
    /// Publishes the rounds after `round`.
    async fn run(&mut self, mut sources: Vec<Source>, mut round: u64) -> Result<!, End> {
        loop {
            round += 1;
            let mut reached = Arc::default();
            for source in &mut sources {
                while source.round < round {
                    match self.next(source).await? {
                        Update::Reached(frontiers) => {
                            source.round += 1;
                            reached = frontiers;
                        }
                        // The snapshot has these changes.
                        Update::Rows(_) | Update::Dropped(_) if source.round + 1 < round => {}
                        Update::Rows(changes) => {
                            self.spend(&changes)?;
                            self.changes.push(Arc::unwrap_or_clone(changes));
                        }
                        Update::Dropped(changes) => {
                            self.spend(&changes)?;
                            self.dropped.push(changes);
                        }
                        last @ (Update::Overflow | Update::Interrupted(_)) => {
                            return Err(End(Some(last)));
                        }
                    }
                }
            }
            if !reached.is_empty() {
                self.publish(reached).await?;
            }
        }
    }

    async fn next(&self, source: &mut Source) -> Result<Update, End> {
        while self.feed.has_subscribers() {
            if let Ok(message) = timeout(CHECK_INTERVAL, source.updates.try_next()).await {
                let update =
                    decode_update(&message?.ok_or(End(None))?, self.of.plan.graph.output.schema());
                return Ok(update.map_err(SqlError::unavailable)?);
            }
            if source.node.is_some_and(|node| !self.of.host.live_peers().contains(&node)) {
                return Err(SqlError::unavailable("the node of a shard has failed").into());
            }
        }
        Err(End(None))
    }

    fn spend(&mut self, changes: &Changes) -> Result<(), End> {
        self.bytes += own_bytes(&changes.rows);
        if self.bytes_max < self.bytes { Err(End(Some(Update::Overflow))) } else { Ok(()) }
    }

    /// The changes are netted, because those within a round may show a part of a transaction.
    async fn publish(&mut self, reached: Arc<Frontiers>) -> Result<(), SqlError> {
        self.bytes = 0;
        if !self.changes.is_empty() {
            let plan = Arc::clone(&self.of.plan);
            let parts = std::mem::take(&mut self.changes);
            let changes = blocking(move || plan.graph.output.net(parts)).await??;
            self.feed.send(|| Update::Rows(Arc::new(changes)));
        }
        for rows in self.dropped.drain(..) {
            self.feed.send(|| Update::Dropped(rows));
        }
        self.feed.send(|| Update::Reached(reached));
        Ok(())
    }
}
