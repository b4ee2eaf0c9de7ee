//! The messages of the meta actor.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::Message;
use alluvium_core::ids::{Index, ProducerId};
use alluvium_core::meta::{Meta, MetaCommand, MetaOutcome};
use alluvium_core::stream::Stream;
use alluvium_core::view::ViewEntry;
use alluvium_store::StoreError;
use tokio::sync::oneshot;

use crate::error::ChangeError;

/// The reply channel of a caller that waits for a change to be committed, applied and reconciled.
pub type ChangeReply = oneshot::Sender<Result<Changed, ChangeError>>;

/// A change that was applied on this node.
#[derive(Clone, Debug)]
pub struct Changed {
    /// Its log index.
    pub index: Index,
    /// Its outcome.
    pub outcome: MetaOutcome,
}

/// Proposes a catalog change. The reply follows once it is committed, applied and reconciled here.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Change(pub MetaCommand, pub ChangeReply);

/// Waits until a change proposed through another node is applied and reconciled here.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AwaitChange(pub Index, pub ChangeReply);

/// Waits until all changes up to an index are applied and reconciled here.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AwaitIndex(pub Index, pub oneshot::Sender<()>);

/// Requests a read index that covers every acknowledged change. Only the leader can serve it.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct GetReadIndex(pub oneshot::Sender<Result<Index, ChangeError>>);

/// The read index returned by the leader, or `None` if the request failed.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ReadIndexResult(pub Option<Index>);

/// Requests producer names, for `system.producers`.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct NameProducers(pub Vec<ProducerId>, pub oneshot::Sender<BTreeMap<ProducerId, String>>);

/// Requests a copy of the local catalog.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct CopyCatalog(pub oneshot::Sender<Result<Box<Meta>, ChangeError>>);

/// The result of writing a checkpoint: the index through which the log can be truncated.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct CheckpointWritten(pub Result<Index, StoreError>);

/// Makes this node serve exactly these streams and views.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Reconcile {
    /// The streams in the catalog. A dropped one whose events are kept has its key for a name.
    pub streams: Vec<Arc<Stream>>,
    /// The views in the catalog.
    pub views: Vec<ViewEntry>,
    /// A change to acknowledge after reconciliation, with its caller.
    pub then: Option<(Changed, ChangeReply)>,
    /// Other callers to notify after reconciliation.
    pub settled: Vec<oneshot::Sender<()>>,
    /// Notified after the first reconciliation since the process started.
    pub ready: Option<oneshot::Sender<()>>,
}
