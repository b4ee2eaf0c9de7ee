//! What statements read in place of the copies themselves (ADR 0027).

use std::sync::Arc;

use alluvium_core::time::Time;
use alluvium_views::dataflow::Progress;
use tokio::sync::watch;

use crate::plan::{DataflowPlan, Upstream};
use crate::request::Frontiers;
use crate::store::StateStore;

/// The state of a copy at a cut.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The rows and their indexes.
    pub store: Arc<dyn StateStore>,
    /// The position and the totals.
    pub progress: Progress,
}

/// A position from which a view can reach any later cut, however far its copy goes on meanwhile.
#[derive(Debug)]
pub struct Bookmark {
    /// The earliest frontiers of such a cut.
    pub floor: Frontiers,
    /// Its earliest time, if the view reads the time.
    pub time: Option<Time>,
    /// The stored state of the view and of those below it, in the order of their locks.
    pub(crate) copies: Vec<(Upstream, Arc<dyn StateStore>)>,
    /// Keep the rows that those borrow from tables.
    pub(crate) borrowed: Vec<Arc<Frontiers>>,
    pub(crate) precedence: Vec<watch::Receiver<()>>,
}

/// What another node has leased.
#[derive(Debug)]
pub(crate) enum Offer {
    Bookmark(Bookmark),
    /// The bookmark is on its way to a cut.
    Advancing,
    Rows(Arc<DataflowPlan>, Arc<dyn StateStore>),
}
