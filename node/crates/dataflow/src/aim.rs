//! How far the nodes of a copy must read other views in its present advance.

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_views::dataflow::Place;
use tokio::sync::Mutex;

use crate::input_reads::{Backfill, Source};
use crate::sharded_inputs::ShardedSource;

/// How far one node must read.
#[derive(Clone, Debug)]
pub(crate) struct Aim {
    pub target: Target,
    /// It outlives a statement that is cancelled, but not the process.
    pub backfill: Option<Arc<Mutex<Backfill>>>,
    /// True if the journal that the node has followed was interrupted, as by an erasure.
    pub is_after_gap: bool,
}

/// What a node reads.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// A copy on this node.
    Whole(Source),
    Shards(ShardedSource),
}

impl Target {
    /// Returns the generation of the input, and the place up to which the node must read it.
    pub fn end(&self) -> (ViewId, Place) {
        match self {
            Target::Whole(source) => (source.view, source.journal.end),
            Target::Shards(source) => (source.round.id.view, source.round.place()),
        }
    }
}
