//! The views that this node maintains: their actors, their state and the registry for readers.
//!
//! The supervisor publishes the registry after each catalog change. A [`ViewPart`], or *view
//! partition*, is the state of one view over one stream partition. Its actor folds events in short
//! slices, and any number of readers can access it between two slices.

pub mod actor;
mod memory;
mod part;

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::{View, ViewCatalog, ViewEntry};
use alluvium_views::plan::ViewPlan;
use arc_swap::ArcSwap;
use tokio::sync::watch;

pub use self::memory::{GroupMemory, Headroom};
pub use self::part::{
    Audited, Condition, PartRead, PartStatus, PendingCheckpoint, StoredPart, ViewPart,
    ViewReadError, reach_together, read_together, reason_of,
};

/// One generation of a view.
#[derive(Debug)]
pub struct ServedView {
    /// The catalog's definition.
    pub view: Arc<View>,
    /// The compiled plan, or the reason compilation failed.
    pub compiled: Result<Arc<dyn ViewPlan>, String>,
    /// Each view partition, or the reason it is unavailable, indexed by partition number. Empty for
    /// a view that maintains no state of its own.
    pub parts: Vec<Result<Arc<ViewPart>, String>>,
}

/// A view's catalog entry with its running generations.
#[derive(Clone, Debug)]
pub struct ServedEntry {
    /// The generation that readers see.
    pub current: Arc<ServedView>,
    /// The replacement generation being built, if any.
    pub next: Option<Arc<ServedView>>,
    /// The catalog entry.
    pub entry: ViewEntry,
}

/// Every view of this node, by name.
#[derive(Debug, Default)]
pub struct Views {
    served: ArcSwap<BTreeMap<String, ServedEntry>>,
    catalogs: ArcSwap<(StreamCatalog, ViewCatalog)>,
    published: watch::Sender<()>,
}

impl Views {
    /// Looks up a view by name.
    pub fn get(&self, name: &str) -> Option<ServedEntry> {
        self.served.load().get(name).cloned()
    }

    /// Looks up a generation by id.
    pub fn generation(&self, id: ViewId) -> Option<Arc<ServedView>> {
        let served = self.served.load();
        let generations =
            served.values().flat_map(|entry| [Some(&entry.current), entry.next.as_ref()]);
        generations.flatten().find(|served| served.view.id == id).cloned()
    }

    /// Returns every generation of every view.
    pub fn generations(&self) -> Vec<Arc<ServedView>> {
        let served = self.served.load();
        let generations =
            served.values().flat_map(|entry| [Some(&entry.current), entry.next.as_ref()]);
        generations.flatten().cloned().collect()
    }

    /// Returns a snapshot of all views.
    pub fn all(&self) -> Arc<BTreeMap<String, ServedEntry>> {
        self.served.load_full()
    }

    /// Returns a snapshot of the view catalog, for SQL.
    pub fn catalog(&self) -> ViewCatalog {
        self.catalogs.load().1.clone()
    }

    /// Returns the view catalog with the stream catalog of the same moment. Altering a stream can
    /// change both, and a view's query is valid only with its own version of the stream.
    pub fn catalogs(&self) -> (StreamCatalog, ViewCatalog) {
        (**self.catalogs.load()).clone()
    }

    /// Subscribes to changes of the served streams and views, and of their local partitions.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.published.subscribe()
    }

    /// Replaces the served views. Only the supervisor calls this. If it only repeats its last call,
    /// the catalog keeps its address.
    pub fn publish(
        &self,
        served: BTreeMap<String, ServedEntry>,
        streams: StreamCatalog,
        is_repeated: bool,
    ) {
        let catalog: ViewCatalog = Arc::new(
            served.iter().map(|(name, entry)| (name.clone(), entry.entry.clone())).collect(),
        );
        let catalog =
            Some(self.catalog()).filter(|old| is_repeated && *old == catalog).unwrap_or(catalog);
        self.served.store(Arc::new(served));
        self.catalogs.store(Arc::new((streams, catalog)));
        self.published.send_replace(());
    }
}

impl ServedView {
    /// True if any of its partitions is parked.
    pub fn is_parked(&self) -> bool {
        self.running().any(|part| matches!(part.status().condition, Condition::Parked { .. }))
    }

    /// Returns its partitions that run on this node.
    pub fn running(&self) -> impl Iterator<Item = &Arc<ViewPart>> {
        self.parts.iter().filter_map(|part| part.as_ref().ok())
    }
}

/// The reason given for a view partition that has no local replica. Code compares this exact text.
pub const REMOTE_PARTITION: &str = "other nodes hold this partition";
