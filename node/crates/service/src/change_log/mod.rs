//! The [change logs](alluvium_core::change_log) of views.
//!
//! Each holder steps its copy of a view to frontiers of its own, so none knows what another has
//! sent. The log gives the changes one order and one set of offsets, and Raft keeps it.
//!
//! | module | subject |
//! |---|---|
//! | [`upkeep`] | creates and drops the streams, and runs the tasks of those that this node owns |
//! | `writer`, `appender` | appends the changes of one copy, and snapshots |
//! | `trimming` | deletes the records that the history no longer needs |
//! | `start`, `tail`, `subscriber` | follows a log for a subscriber or a sink |
//! | `lease` | gives a view without the option `history` a log, for as long as it has subscribers |
//! | `implicit` | encodes the frontiers of such a log |
//! | [`topic`] | presents a log to Kafka's consumers |

mod appender;
mod implicit;
mod lease;
mod start;
mod subscriber;
mod tail;
pub mod topic;
mod trimming;
pub mod upkeep;
mod writer;

use std::sync::Arc;

use alluvium_core::change_log::{Deletions, Mark};
use alluvium_core::ids::{PartitionNumber, ViewId};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::Frontier;
use alluvium_core::view::{ChangeLog, View};
use alluvium_dataflow::request::Frontiers;
use alluvium_query::change_records::RowCodec;
use alluvium_query::{Engine, SqlError, StoredRows};

use self::tail::Position;
use crate::node::Node;

pub(crate) use self::lease::is_logged;
pub use self::subscriber::subscribe_to_view;
pub(crate) use self::subscriber::{Steps, subscribe_in_steps};

/// The only partition of a log.
const PARTITION: PartitionNumber = PartitionNumber(0);

/// A view with a change log, as this node's catalog has it.
#[derive(Clone)]
struct LoggedView {
    name: String,
    log: ChangeLog,
    rows: StoredRows,
    codec: Arc<RowCodec>,
    deletions: Deletions,
}

/// Returns the change log of the view with this name, if it has the option `history`.
#[must_use]
pub fn log_of(node: &Node, view: &str) -> Option<ChangeLog> {
    node.views.catalog().get(view)?.current.definition.options.declared_log()
}

/// Returns the view whose change log is the stream with this name.
#[must_use]
pub fn view_of(node: &Node, stream: &str) -> Option<Arc<View>> {
    let id = ChangeLog::id_of(stream)?;
    let views = node.views.catalog();
    let mut current = views.values().map(|entry| &entry.current);
    current.find(|view| view.definition.options.change_log.is_some_and(|log| log.id == id)).cloned()
}

/// Returns true if a subscriber of one generation may follow the steps of another. Without
/// `history` it may do so only if the view has merely got other shards.
fn spans(node: &Node, log: ChangeLog, generations: [ViewId; 2]) -> bool {
    if !log.is_implicit() || generations[0] == generations[1] {
        return true;
    }
    // The steps of the next generation can arrive before this node has learnt of the switch.
    let views = node.views.catalog();
    let logged = views.values().filter(|entry| {
        entry.current.definition.options.change_log.is_some_and(|own| own.id == log.id)
    });
    logged.flat_map(|entry| entry.next.iter().chain([&entry.current])).any(|view| {
        view.inherits_into_shards()
            && generations.iter().all(|id| (view.id_in_plans()..=view.id).contains(id))
    })
}

fn engine(node: &Node) -> Engine {
    node.statements.engine(&Caller::Unrestricted)
}

fn gone() -> SqlError {
    SqlError::not_found("the view was dropped, or has no history any more")
}

impl LoggedView {
    /// Looks up the view of a log's stream.
    fn of_stream(node: &Node, stream: &str) -> Result<LoggedView, SqlError> {
        let view = view_of(node, stream).ok_or_else(gone)?;
        LoggedView::named(node, view.definition.name.clone(), stream)
    }

    /// Looks the view up again. Only one that was renamed takes a search of the catalog.
    fn present(&self, node: &Node) -> Result<LoggedView, SqlError> {
        let stream = self.log.stream_name();
        let same = LoggedView::named(node, self.name.clone(), &stream);
        same.or_else(|_| LoggedView::of_stream(node, &stream))
    }

    fn named(node: &Node, name: String, stream: &str) -> Result<LoggedView, SqlError> {
        let engine = engine(node);
        let rows = engine.stored(&name)?.ok_or_else(gone)?;
        Ok(LoggedView {
            name,
            log: rows.change_log().filter(|log| log.stream_name() == stream).ok_or_else(gone)?,
            codec: Arc::new(RowCodec::new(&rows.schema)?),
            deletions: engine.deletions_below(&rows),
            rows,
        })
    }

    /// Returns the frontier of a step as a subscriber gets it, and the number after its `@`.
    fn shown(&self, position: Position, inputs: &Frontiers) -> (Frontier, ViewId) {
        if !self.log.is_implicit() {
            return (position.frontier(), position.epoch);
        }
        let frontier = inputs.get(&self.rows.streams()[0].id).cloned().unwrap_or_default();
        (frontier, implicit::number_of(position))
    }

    /// Returns the name that a subscriber's frontiers have.
    fn frontier_name(&self) -> &str {
        if self.log.is_implicit() { &self.rows.streams()[0].definition.name } else { &self.name }
    }

    /// Returns true if the frontiers of the view's streams determine its rows.
    fn has_rows_by_frontier(&self, node: &Node) -> bool {
        !self.rows.reads_time() && !self.rows.has_erasures(engine(node).host().as_ref())
    }

    /// Returns true if a step with this mark and layout is of the view as it is here.
    fn matches(&self, mark: &Mark, layout: i64) -> bool {
        mark.generation == Some(self.rows.id())
            && mark.deletions == self.deletions
            && layout == self.codec.layout()
    }
}
