//! The registry of the streams that this node serves.
//!
//! The supervisor publishes it after each catalog change. Appends and queries read it without
//! locks.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use alluvium_base::clock;
use alluvium_core::ids::{GroupId, NodeId, Offset, PartitionNumber, StreamId};
use alluvium_core::meta::DroppedStream;
use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_core::time::Time;
use alluvium_formats::layout::Layout;
use arc_swap::ArcSwap;
use arrow::datatypes::SchemaRef;

use super::AppendBatcher;
use super::succession::Succession;
use crate::partition::PartitionHandle;

/// A stream with this node's handles to its partitions.
#[derive(Debug)]
pub struct ServedStream {
    /// The catalog entry.
    pub stream: Arc<Stream>,
    /// The Arrow schema of the event log.
    pub log_schema: SchemaRef,
    /// The Arrow schema for queries, including hidden columns.
    pub scan_schema: SchemaRef,
    /// The form in which events are stored.
    pub layout: Arc<Layout>,
    /// The handles, indexed by partition number.
    pub partitions: Vec<Arc<PartitionHandle>>,
    /// The batcher for small appends.
    pub batcher: AppendBatcher,
    pub(super) succession: Arc<Succession>,
    turn: AtomicU32,
}

impl ServedStream {
    /// Creates a served stream. `partitions` must be ordered by number.
    pub fn new(stream: Arc<Stream>, partitions: Vec<Arc<PartitionHandle>>) -> ServedStream {
        let log_schema = alluvium_formats::columns::log_schema(&stream.definition.schema);
        let layout = Arc::new(Layout::new(&stream.definition.schema));
        let scan_schema = layout.scan().clone();
        let (batcher, turn) = (AppendBatcher::default(), AtomicU32::new(0));
        ServedStream {
            stream,
            log_schema,
            scan_schema,
            layout,
            partitions,
            batcher,
            succession: Arc::default(),
            turn,
        }
    }

    /// Returns the time by which the age of its events is measured.
    pub(super) fn cluster_time(&self) -> Time {
        let partition = self.partitions.first();
        partition.map_or_else(clock::now, |partition| partition.peers.cluster().clock().physical())
    }

    /// Returns the reason the stream rejects appends if, according to the catalog, it lacks a site.
    pub fn missing_site(&self) -> Option<String> {
        let missing = self.partitions.iter().find_map(|partition| partition.missing_site())?;
        Some(format!("stream \"{}\" takes no events: {missing}", self.stream.definition.name))
    }

    /// Checks, from local knowledge, that this node owns these partitions. The error names the
    /// owner of the first one that it does not.
    pub fn check_owned_here(
        &self,
        partitions: impl IntoIterator<Item = PartitionNumber>,
    ) -> Result<(), NotLocalOwner> {
        for number in partitions {
            let partition = &self.partitions[number.0 as usize];
            let cluster = partition.peers.cluster();
            let Some(owner) = partition.owner() else { return Err(NotLocalOwner::NoOwner) };
            if owner != cluster.me() {
                let stream = partition.stream_name();
                let addr = cluster.client_addr(owner).ok_or(NotLocalOwner::NoOwner)?;
                return Err(NotLocalOwner::Remote { stream, partition: number, owner, addr });
            }
        }
        Ok(())
    }

    /// Returns the end offsets of all partitions if this node is the sole voter of each. All events
    /// acknowledged before the call precede them.
    pub fn sole_voter_ends(&self) -> Option<Vec<Offset>> {
        self.partitions.iter().map(|partition| partition.sole_voter_end()).collect()
    }

    /// Advances the round-robin counter that selects partitions for a stream without a key.
    pub fn next_turn(&self) -> u32 {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }
}

/// The reason a request that must not be forwarded cannot be served here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotLocalOwner {
    /// Another node owns a required partition.
    #[error("partition {partition} of stream \"{stream}\" is owned by node {owner}; use {addr}")]
    Remote {
        /// Stream name.
        stream: String,
        /// The first such partition.
        partition: PartitionNumber,
        /// Its owner.
        owner: NodeId,
        /// The owner's client address.
        addr: String,
    },
    /// A partition has no known owner.
    #[error("a partition has no known owner; try again")]
    NoOwner,
}

/// Every stream of this node, by name.
#[derive(Debug, Default)]
pub struct Streams {
    served: ArcSwap<BTreeMap<String, Arc<ServedStream>>>,
    /// Dropped streams too, under their keys.
    stored: ArcSwap<BTreeMap<String, Arc<ServedStream>>>,
    by_id: ArcSwap<BTreeMap<StreamId, Arc<ServedStream>>>,
    partitions: ArcSwap<BTreeMap<GroupId, Arc<PartitionHandle>>>,
    catalog: ArcSwap<BTreeMap<String, Arc<Stream>>>,
}

impl Streams {
    /// Looks up a stream by name.
    pub fn get(&self, name: &str) -> Option<Arc<ServedStream>> {
        self.served.load().get(name).cloned()
    }

    /// Returns the present name of the stream that appends to `name` reach. A renamed stream keeps
    /// its former names for old producers, until another stream takes them.
    pub fn present_name<'a>(&self, name: &'a str) -> Cow<'a, str> {
        let served = self.served.load();
        if served.contains_key(name) {
            return Cow::Borrowed(name);
        }
        let had_name = |it: &&Arc<ServedStream>| {
            it.stream.definition.schema.former_stream_names().iter().any(|former| former == name)
        };
        let newest = served.values().filter(had_name).max_by_key(|it| it.stream.id);
        newest.map_or(Cow::Borrowed(name), |it| Cow::Owned(it.stream.definition.name.clone()))
    }

    /// Looks up the present version of a stream, which may have been renamed.
    pub fn of(&self, stream: &Stream) -> Option<Arc<ServedStream>> {
        let served = self.served.load();
        let mut candidates = served.get(&stream.definition.name).into_iter().chain(served.values());
        candidates.find(|it| it.stream.id == stream.id).cloned()
    }

    /// Looks up a stream by id.
    pub fn with_id(&self, id: StreamId) -> Option<Arc<ServedStream>> {
        self.by_id.load().get(&id).cloned()
    }

    /// Looks up a partition by its group.
    pub fn partition(&self, group: GroupId) -> Option<Arc<PartitionHandle>> {
        self.partitions.load().get(&group).cloned()
    }

    /// Returns a snapshot of all streams.
    pub fn all(&self) -> Arc<BTreeMap<String, Arc<ServedStream>>> {
        self.served.load_full()
    }

    /// Like [`Streams::all`], including the dropped streams whose replicas still run.
    pub fn stored(&self) -> Arc<BTreeMap<String, Arc<ServedStream>>> {
        self.stored.load_full()
    }

    /// Returns a snapshot of the stream catalog, for SQL.
    pub fn catalog(&self) -> StreamCatalog {
        self.catalog.load_full()
    }

    /// Replaces the served streams. Only the supervisor calls this. If it only repeats its last
    /// call, the catalog keeps its address.
    pub fn publish(&self, stored: BTreeMap<String, Arc<ServedStream>>, is_repeated: bool) {
        let handles = stored.values().flat_map(|stream| &stream.partitions);
        let partitions = handles.map(|partition| (partition.group, partition.clone())).collect();
        let mut served = stored.clone();
        served.retain(|name, _| !DroppedStream::is_key(name));
        let catalog: BTreeMap<_, _> =
            served.iter().map(|(name, it)| (name.clone(), it.stream.clone())).collect();
        self.by_id.store(Arc::new(served.values().map(|it| (it.stream.id, it.clone())).collect()));
        self.partitions.store(Arc::new(partitions));
        self.stored.store(Arc::new(stored));
        self.served.store(Arc::new(served));
        if !is_repeated || *self.catalog() != catalog {
            self.catalog.store(Arc::new(catalog));
        }
        self.stored.load().values().for_each(ServedStream::announce);
    }
}
