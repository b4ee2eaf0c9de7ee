//! Reads the changes and marks of a log in order.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{Offset, ViewId};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::Frontier;
use alluvium_core::view::ChangeLog;
use alluvium_dataflow::request::Frontiers;
use alluvium_dataflow::routing::Key;
use alluvium_query::change_records::{Records, RowCodec, Step};
use alluvium_query::{ErrorKind, SqlError};
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_views::dataflow::Changes;
use arrow::compute::filter_record_batch;

use super::{LoggedView, PARTITION, spans};
use crate::client::ClientContext;
use crate::node::Node;
use crate::subscription::reader::{PartitionReader, Read};
use crate::view::replays::Turn;

/// The longest wait for records. A partition that moves wakes nobody.
const WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) struct Tail {
    reader: PartitionReader,
    codec: Arc<RowCodec>,
    node: Arc<Node>,
    log: ChangeLog,
    /// The generation with which the subscription has begun.
    generation: ViewId,
    /// The offset of the next record.
    pub next: Offset,
}

/// The end of a step, as a subscriber knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub offset: Offset,
    /// Takes the place that a generation has in other frontiers.
    pub epoch: ViewId,
}

pub(super) enum Item {
    /// Changes in which no removal follows an insertion.
    Changes(Changes),
    /// The end of a step, and the frontiers of the view's streams there.
    StepEnd(Position, Frontiers),
    /// The log has lost the next record, or has begun again with the same columns.
    Trimmed,
    /// The log is gone, or goes on with other columns or an unwanted generation.
    Ended,
}

impl Position {
    pub fn of(step: &Step) -> Position {
        Position { offset: step.end, epoch: ViewId(step.mark.epoch) }
    }

    pub fn frontier(self) -> Frontier {
        Frontier([(PARTITION, self.offset)].into())
    }
}

impl Tail {
    pub fn new(node: &Arc<Node>, log: &Arc<ServedStream>, view: &LoggedView, next: Offset) -> Tail {
        let by = ClientContext::new(Caller::Unrestricted, None);
        let reader = PartitionReader::new(node, &by, log, PARTITION);
        Tail {
            reader,
            codec: Arc::clone(&view.codec),
            node: Arc::clone(node),
            log: view.log,
            generation: view.rows.id(),
            next,
        }
    }

    /// Returns the items of the next records, or `None` at the end of the log.
    pub async fn read(&mut self) -> Result<Option<Vec<Item>>, SqlError> {
        match self.reader.read(self.next).await {
            Ok(Read::Events { rows, next }) => {
                self.next = next;
                self.items(&Records::new(&rows)?).map(Some)
            }
            Ok(Read::Deleted { .. }) => Ok(Some(vec![Item::Trimmed])),
            Ok(Read::Pending) => Ok(None),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Some(vec![Item::Ended])),
            Err(error) => Err(error),
        }
    }

    /// Like [`Tail::read`], for the rows with a key, and up to the end of a step if it finds one.
    ///
    /// Thousands of subscribers can be behind at once. They take turns, and keep only their rows.
    pub async fn read_key(&mut self, key: &Key) -> Result<Option<Vec<Item>>, SqlError> {
        if self.reader.known().is_ok_and(|held| held.end <= self.next) {
            return Ok(None);
        }
        let _turn = Turn::take().await;
        let items = self.read().await;
        self.reader.release();
        let Some(mut items) = items? else { return Ok(None) };

        let mut count = items.len();
        for (index, item) in items.iter_mut().enumerate() {
            match item {
                Item::Changes(changes) => {
                    let has_key = key.matches(&changes.rows)?;
                    let weights = has_key.values().set_indices().map(|row| changes.weights[row]);
                    let rows = filter_record_batch(&changes.rows, &has_key)?;
                    *changes = Changes { rows, weights: weights.collect() };
                }
                Item::StepEnd(end, _) => {
                    count = index + 1;
                    self.next = end.offset;
                }
                Item::Trimmed | Item::Ended => {}
            }
        }
        items.truncate(count);
        Ok(Some(items))
    }

    /// Waits until there may be further records.
    pub async fn wait(&mut self) {
        drop(tokio::time::timeout(WAIT_MAX, self.reader.changed()).await);
    }

    fn continues_in(&self, step: &Step) -> bool {
        let is_followed = |found| spans(&self.node, self.log, [self.generation, found]);
        step.mark.generation.is_some_and(is_followed)
    }

    fn items(&self, records: &Records) -> Result<Vec<Item>, SqlError> {
        let mut items = Vec::new();
        let live = records.indexes().filter(|&it| records.is_mark(it) || records.is_change(it));
        let live = Vec::from_iter(live);

        // A removal after an insertion may be of that very row, and so begins another item.
        let continues = |&previous: &usize, &next: &usize| {
            let signs = [previous, next].map(|index| records.weight(index).signum());
            matches!(signs, [-1, -1 | 1] | [1, 1])
        };
        for run in live.chunk_by(continues) {
            let step = records.is_mark(run[0]).then(|| records.step(run[0])).transpose()?;
            let has_layout =
                run.iter().all(|&index| records.layouts.value(index) == self.codec.layout());
            if !has_layout || step.as_ref().is_some_and(|step| !self.continues_in(step)) {
                // The changes since the last step lead to a generation that is not followed.
                let last = items.iter().rposition(|item| matches!(item, Item::StepEnd(..)));
                items.truncate(last.map_or(0, |last| last + 1));
                let is_opening = step.is_some_and(|step| step.mark.generation.is_none());
                items.push(if has_layout && is_opening { Item::Trimmed } else { Item::Ended });
                break;
            }
            items.push(match step {
                Some(step) => Item::StepEnd(Position::of(&step), step.mark.inputs),
                None => Item::Changes(self.codec.decode(&records.rows(run))?),
            });
        }
        Ok(items)
    }
}
