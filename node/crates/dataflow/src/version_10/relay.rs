//! Merges the changes of the shards of a view into one feed, for the subscribers on this node.
//!
//! Each shard reports its changes and the frontiers at which it stops. The relay reads those that
//! are behind until all have stopped at the same frontier, and publishes the net change. Shards
//! under load rarely do so by themselves, and the relay then stops them as a statement would.
//!
//! Invariant: the relay publishes every frontier at which all shards have stopped. A subscriber can
//! therefore take its snapshot under leases, and join the feed at exactly that frontier.
//!
//! With `idle_after`, rows change while the frontier stands still, so it does not tell which
//! changes a snapshot has. Each subscriber of such a view gets a relay of its own.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Changes, KeyRange, Progress};
use futures::future::select_all;
use futures::{StreamExt, stream};
use tokio::sync::{mpsc, oneshot};

use super::holding::ShardUpdates;
use crate::copies::{Dataflows, blocking};
use crate::feed::{Feed, Joining, Update, Updates};
use crate::request::{Frontiers, includes, merge};
use crate::routing::Key;
use crate::rows::Batches;
use crate::shards::Shards;

/// The time that the shards get to stop at one frontier by themselves.
const PATIENCE: Duration = Duration::from_millis(5);

/// The interval at which an idle relay checks that it has subscribers, and that no shard has moved.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

struct Relay {
    of: Shards,
    /// The node of each shard. Another replica would stop at other frontiers.
    nodes: Vec<Option<NodeId>>,
    dataflows: Arc<Dataflows>,
    gathered: Gathered,
    feed: Feed,
}

/// The changes since the last publication.
struct Gathered {
    shards: Vec<Shard>,
    /// The earliest frontiers at which all shards can still meet.
    target: Frontiers,
    changes: Vec<Changes>,
    dropped: Vec<Arc<Changes>>,
    bytes: usize,
    bytes_max: usize,
}

struct Shard {
    updates: ShardUpdates,
    /// Where the shard has stopped, or `None` if it has sent changes since.
    stop: Option<Arc<Frontiers>>,
}

/// The reason a relay has ended.
enum End {
    /// There is no subscriber, or a shard was discarded.
    Closed,
    Overflow,
    Failed(SqlError),
}

impl From<SqlError> for End {
    fn from(error: SqlError) -> End {
        End::Failed(error)
    }
}

/// Returns a position at or beyond `floor`, the rows of all shards in `ranges` there, and the later
/// changes, which are only those with `key` if there is one.
pub async fn subscribe(
    of: &Shards,
    dataflows: Arc<Dataflows>,
    floor: Frontiers,
    ranges: &[KeyRange],
    key: Option<&Key>,
) -> Result<(Progress, Batches, Updates), SqlError> {
    let (leases, totals) = of.settle(floor).await?;
    let frontiers = &totals.frontiers;
    let nodes = leases.leased.nodes();
    let id = (of.view.id, nodes.clone());
    let (reply, joined) = oneshot::channel();
    let running = dataflows.relays.lock().get(&id).cloned();
    let running = running.filter(|_| !of.plan.graph.has_idle_after());
    // Without a running relay, the reply is dropped.
    let _ = running
        .map(|it| it.send(Joining { frontiers: frontiers.clone(), key: key.cloned(), reply }));
    let updates = if let Ok(updates) = joined.await {
        updates
    } else {
        let stop = Some(Arc::new(frontiers.clone()));
        let shards = leases.leased.follow().await?.into_iter();
        let gathered = Gathered {
            shards: shards.map(|updates| Shard { updates, stop: stop.clone() }).collect(),
            target: frontiers.clone(),
            changes: Vec::new(),
            dropped: Vec::new(),
            bytes: 0,
            bytes_max: dataflows.gathered_bytes_max(),
        };
        let (mut feed, (joins, joining)) = (Feed::default(), mpsc::unbounded_channel());
        let updates = feed.subscribe_to(key, &dataflows.backlog);
        dataflows.relays.lock().retain(|_, joins| !joins.is_closed());
        dataflows.relays.lock().insert(id, joins);
        tokio::spawn(Relay { of: of.clone(), nodes, dataflows, gathered, feed }.run(joining));
        updates
    };
    // The scans fail if a lease has expired, so their success shows that no shard has gone on.
    let snapshot = leases.leased.begin(ranges).await?;
    Ok((totals, stream::iter(snapshot).flatten().boxed(), updates))
}

impl Relay {
    async fn run(mut self, mut joining: mpsc::UnboundedReceiver<Joining>) {
        let Err(end) = self.relay(&mut joining).await;
        match end {
            End::Closed => {}
            End::Overflow => self.feed.send(|| Update::Overflow),
            End::Failed(error) => self.feed.send(|| Update::Interrupted(error.to_string().into())),
        }
    }

    async fn relay(&mut self, joining: &mut mpsc::UnboundedReceiver<Joining>) -> Result<!, End> {
        let mut published = self.gathered.target.clone();
        while self.feed.has_subscribers() {
            let mut joined = None;
            tokio::select! {
                taken = self.gathered.take_any() => taken?,
                Some(subscriber) = joining.recv() => {
                    merge(&mut self.gathered.target, &subscriber.frontiers);
                    joined = Some(subscriber);
                }
                () = tokio::time::sleep(CHECK_INTERVAL) => self.check_holders()?,
            }
            self.align().await?;
            let Gathered { target, changes, dropped, .. } = &self.gathered;
            if published != *target || !changes.is_empty() || !dropped.is_empty() {
                published.clone_from(&self.gathered.target);
                self.publish().await?;
            }
            if let Some(Joining { key, reply, .. }) = joined {
                // The subscriber may have disconnected.
                let _ = reply.send(self.feed.subscribe_to(key.as_ref(), &self.dataflows.backlog));
            }
        }
        Err(End::Closed)
    }

    /// A node stops advancing a shard that has moved away.
    fn check_holders(&self) -> Result<(), SqlError> {
        let holders = |shard| self.of.host.shard_holders(&self.of.view, shard);
        let is_kept = (0..).zip(&self.nodes).all(|(shard, node)| holders(shard).contains(node));
        if is_kept { Ok(()) } else { Err(moved()) }
    }

    /// Gathers changes until all shards have stopped at one frontier.
    async fn align(&mut self) -> Result<(), End> {
        let floor = self.gathered.target.clone();
        let force = async {
            tokio::time::sleep(PATIENCE).await;
            let nodes = self.of.settle(floor).await?.0.leased.nodes();
            if nodes == self.nodes { std::future::pending().await } else { Err(moved()) }
        };
        tokio::select! {
            biased;
            aligned = self.gathered.catch_up() => aligned,
            failed = force => Ok(failed?),
        }
    }

    /// The changes are netted so that a row which moves between shards is removed before it is
    /// added.
    async fn publish(&mut self) -> Result<(), SqlError> {
        let plan = Arc::clone(&self.of.plan);
        let parts = std::mem::take(&mut self.gathered.changes);
        self.gathered.bytes = 0;
        if !parts.is_empty() {
            let changes = blocking(move || plan.graph.output.net(parts)).await??;
            self.feed.send(|| Update::Rows(Arc::new(changes)));
        }
        for rows in self.gathered.dropped.drain(..) {
            self.feed.send(|| Update::Dropped(rows));
        }
        self.feed.send(|| Update::Reached(Arc::new(self.gathered.target.clone())));
        Ok(())
    }
}

impl Gathered {
    async fn take_any(&mut self) -> Result<(), End> {
        let each = self.shards.iter_mut().map(|shard| shard.updates.next());
        let (update, shard, _) = select_all(each).await;
        self.take(shard, update)
    }

    fn first_behind(&self) -> Option<usize> {
        let has_reached = |stop: &Arc<Frontiers>| includes(stop, &self.target);
        self.shards.iter().position(|shard| !shard.stop.as_ref().is_some_and(has_reached))
    }

    async fn catch_up(&mut self) -> Result<(), End> {
        while let Some(shard) = self.first_behind() {
            let update = self.shards[shard].updates.next().await;
            self.take(shard, update)?;
        }
        Ok(())
    }

    fn take(&mut self, shard: usize, update: Option<Result<Update, SqlError>>) -> Result<(), End> {
        match update.ok_or(End::Closed)?? {
            Update::Rows(changes) => {
                self.shards[shard].stop = None;
                self.bytes += own_bytes(&changes.rows);
                self.changes.push(Arc::unwrap_or_clone(changes));
            }
            Update::Dropped(changes) => {
                self.shards[shard].stop = None;
                self.bytes += own_bytes(&changes.rows);
                self.dropped.push(changes);
            }
            Update::Reached(frontiers) => {
                merge(&mut self.target, &frontiers);
                self.shards[shard].stop = Some(frontiers);
            }
            Update::Overflow => return Err(End::Overflow),
            Update::Interrupted(reason) => return Err(End::Failed(SqlError::unavailable(reason))),
        }
        if self.bytes_max < self.bytes { Err(End::Overflow) } else { Ok(()) }
    }
}

fn moved() -> SqlError {
    SqlError::unavailable("a shard has moved to another node")
}
