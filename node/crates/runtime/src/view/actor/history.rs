//! Imports view state from another node when the local log lacks the events to rebuild it.
//!
//! A new replica receives only the retained events. The effect of expired events exists only on
//! nodes that folded them: the owner and other sufficiently old replicas. The view partition
//! therefore imports the last checkpoint of one of those nodes and continues folding from there.
//! Until then, queries go to other nodes. A generation that replaces one with the same state copies
//! that state locally instead, and one with a [lineage](super::lineage) may derive it.

use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use alluvium_core::ids::{GroupId, NodeId, Offset};
use alluvium_core::meta::cleanup::CompactionPoint;
use alluvium_store::{StoreError, ViewChunk, ViewImport};
use tokio::sync::{oneshot, watch};

use super::ViewActor;
use crate::peer::view_export::ExportedView;
use crate::peer::{PeerError, Peers};
use crate::view::StoredPart;

/// The delay between import attempts.
const IMPORT_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The number of attempts for a new view. No node may have folded it yet, and it should not wait
/// for nodes that are down.
const TRIES_MAX: u32 = 5;

/// The state of the import.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Attempts since events were last folded.
    tries: u32,
    /// Dropping this cancels the running import, copy or derivation.
    taking: Option<watch::Sender<()>>,
    /// True if another attempt is scheduled.
    waits: bool,
    /// A stop request to complete once the import has ended.
    ending: Option<oneshot::Sender<()>>,
    /// The last point of compaction that has caused an import.
    pub compaction: CompactionPoint,
    /// True during such an import. If it fails, the fold goes on with the records that are left.
    pub is_optional: bool,
}

impl History {
    /// True if an import is running or scheduled. Nothing else may resume the actor meanwhile.
    pub fn is_awaited(&self) -> bool {
        self.waits || self.taking.is_some()
    }

    /// Resets the attempt count, because events were folded and no history is missing.
    pub fn is_complete(&mut self) {
        self.tries = 0;
    }

    /// Cancels a running import and defers the stop request. Returns `done` if no import is
    /// running.
    pub fn give_up(&mut self, done: oneshot::Sender<()>) -> Option<oneshot::Sender<()>> {
        if self.taking.take().is_none() {
            return Some(done);
        }
        self.ending = Some(done);
        None
    }
}

/// The reason an import failed.
#[derive(Debug, thiserror::Error)]
enum ImportError {
    #[error("no other node has state for it")]
    NoSource,
    #[error("another node has lost the state")]
    Lost,
    #[error("the imported state ends before the retained events")]
    Short,
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("it cannot be derived from the previous generation: {0}")]
    Derivation(String),
    #[error("the node is stopping")]
    Stopped,
}

impl ViewActor {
    /// True if this view partition is new, and has a lineage or lacks the events before `next`.
    pub(super) fn begins_late(&self, next: Offset) -> bool {
        (Offset::ZERO < next || self.parts.lineage.is_some()) && self.is_new()
    }

    pub(super) fn is_new(&self) -> bool {
        // Unreadable state is reported when the view partition is opened.
        self.parts.part.stored().is_empty().unwrap_or(false)
    }

    /// Handles the case that the next event to fold has expired.
    pub(super) fn lacks_history(&mut self, ctx: &mut Context<Self>) {
        if self.history.tries == 0 {
            self.import_history(ctx);
        } else {
            self.parked = true;
            self.parts.part.begin_import();
            self.import_failed(&ImportError::Short, ctx);
        }
    }

    /// Starts importing the state from another node. Folding pauses meanwhile.
    pub(super) fn import_history(&mut self, ctx: &mut Context<Self>) {
        self.parked = true;
        self.parts.part.begin_import();
        // The state of another node says nothing about the entries that are stored here.
        self.parts.log.timeline().set_preview(None);
        self.history.tries += 1;
        let (stop, stopped) = watch::channel(());
        self.history.taking = Some(stop);
        let (peers, group) = (self.parts.peers.clone(), self.parts.log.group());
        let stored = self.parts.part.stored().clone();
        let predecessor = self.parts.predecessor.filter(|_| self.is_new());
        let heritage = self.heritage(TRIES_MAX <= self.history.tries).filter(|_| self.is_new());
        let former = self.former_replicas();
        let has_history = self.parts.is_built && Offset::ZERO < self.parts.log.view().start;
        let records_loss = has_history && self.is_new() && !stored.is_lost().unwrap_or(true);
        let taken = async move {
            let copy = stored.clone();
            let signal = stopped.clone();
            let is_stopped = move || signal.has_changed().is_err();
            if let Some(view) = predecessor {
                let is_stopped = is_stopped.clone();
                if blocking(move || copy.copy_from(view, &is_stopped)).await?? {
                    return Ok(());
                }
            }
            match (take(&peers, group, &former, &stored, stopped).await, heritage) {
                (
                    Err(ImportError::NoSource | ImportError::Lost | ImportError::Peer(_)),
                    Some(heritage),
                ) => {
                    let derived = blocking(move || heritage.derive(&is_stopped)).await?;
                    derived.map_err(ImportError::Derivation)
                }
                // That node may leave, and nothing else would then tell that there was state.
                (Err(ImportError::Lost), None) if records_loss => {
                    blocking(move || stored.mark_lost()).await??;
                    Err(ImportError::Lost)
                }
                (taken, _) => taken,
            }
        };
        let taken = self.parts.peers.io().spawn(taken).into_actor(self);
        ctx.spawn(taken.map(|taken, actor, ctx| {
            actor.history.taking = None;
            if let Some(done) = actor.history.ending.take() {
                return actor.end(done, ctx);
            }
            match taken.unwrap_or(Err(ImportError::Stopped)) {
                Ok(()) => {
                    actor.history.is_optional = false;
                    actor.remove_predecessor();
                    actor.resume(ctx);
                    actor.hold();
                }
                Err(error) => actor.import_failed(&error, ctx),
            }
        }));
    }

    fn import_failed(&mut self, error: &ImportError, ctx: &mut Context<Self>) {
        let (view, partition) = (self.parts.part.name(), self.parts.part.partition());
        let asked_enough = TRIES_MAX <= self.history.tries && !self.parts.is_built;
        // Other nodes may still be copying the state of a predecessor.
        let is_nowhere = matches!(error, ImportError::NoSource) && self.parts.predecessor.is_none();
        // Starting from the retained events would silently drop the history of lost state.
        let is_lost = self.parts.part.stored().is_lost().unwrap_or(true);
        let has_base = !self.is_new()
            || self.parts.lineage.is_none() && self.parts.log.view().start == Offset::ZERO;
        if self.history.is_optional && has_base && (is_nowhere || TRIES_MAX <= self.history.tries) {
            tracing::warn!(view, %partition, %error, "the view goes on with compacted records");
            self.history.is_optional = false;
            return self.resume(ctx);
        }
        let may_start = match &self.parts.lineage {
            Some(lineage) => {
                self.has_nothing_to_inherit(lineage, is_nowhere && TRIES_MAX <= self.history.tries)
            }
            None => (asked_enough || is_nowhere) && !self.copies_unfinished_heir(),
        };
        if may_start && self.is_new() && !is_lost {
            tracing::info!(view, %partition, %error, "the view starts from the retained events");
            self.resume(ctx);
            // Other replicas, and an heir after a crash, need a checkpoint even if no event comes.
            if !self.parked {
                self.take_checkpoint(ctx);
            }
            return;
        }
        if self.history.tries == TRIES_MAX {
            let remedy = "if no node has it, restore a backup or run REBUILD VIEW";
            tracing::warn!(view, %partition, %error, remedy, "the view's state is not imported yet");
        }
        self.history.waits = true;
        ctx.run_later(IMPORT_RETRY_INTERVAL, |actor, ctx| {
            actor.history.waits = false;
            actor.import_history(ctx);
        });
    }
}

/// Imports from the first node that has any state, trying the owner first and the `former`
/// replicas last.
async fn take(
    peers: &Peers,
    group: GroupId,
    former: &[NodeId],
    stored: &StoredPart,
    mut stopped: watch::Receiver<()>,
) -> Result<(), ImportError> {
    let cluster = peers.cluster();
    let owner = cluster.owner(group);
    let others = cluster.candidates(group).into_iter().filter(|node| Some(*node) != owner);
    let nodes = owner.into_iter().chain(others).filter(|node| *node != cluster.me());
    let mut failed = ImportError::NoSource;
    let mut is_lost = false;
    for node in nodes.chain(former.iter().copied()) {
        let asked = async {
            let mut sent = peers.export_view(node, group, stored.view()).await?;
            let first = sent.next().await;
            is_lost |= sent.is_lost;
            Ok::<_, PeerError>((sent, first?))
        };
        let asked = tokio::select! {
            biased;
            _ = stopped.changed() => return Err(ImportError::Stopped),
            asked = asked => asked,
        };
        match asked {
            Ok((sent, Some(first))) => {
                let stored = stored.clone();
                let import = blocking(move || stored.import()).await??;
                return import_chunks(import, first, sent, stopped).await;
            }
            Ok((_, None)) => {}
            // Such a node may never have had the partition.
            Err(_) if former.contains(&node) => {}
            Err(error) => failed = error.into(),
        }
    }
    Err(if is_lost { ImportError::Lost } else { failed })
}

/// Imports all chunks. An interrupted import leaves no partial state.
async fn import_chunks(
    mut import: ViewImport,
    first: ViewChunk,
    mut sent: ExportedView,
    mut stopped: watch::Receiver<()>,
) -> Result<(), ImportError> {
    let mut next = Some(first);
    while let Some(chunk) = next {
        let written;
        (import, written) = blocking(move || {
            let written = import.write(chunk);
            (import, written)
        })
        .await?;
        written?;
        next = tokio::select! {
            biased;
            _ = stopped.changed() => return Err(ImportError::Stopped),
            next = sent.next() => next?,
        };
    }
    Ok(blocking(move || import.finish()).await??)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ImportError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| ImportError::Stopped)
}
