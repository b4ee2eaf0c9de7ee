//! Delivers messages to a partition's actor, on its arbiter or on a [lent](lending) thread.
//!
//! Invariant: a message that is handled on its sender's thread overtakes none that went through
//! [`Mailbox::send`] or [`Mailbox::notify_persisted`].

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

use actix::dev::channel::{AddressReceiver, channel};
use actix::prelude::SendError;
use actix::{Actor, ActorContext, Addr, ArbiterHandle, Context, Handler, Message};
use alluvium_core::replica::Persisted;
use alluvium_store::LogWriter;
use parking_lot::Mutex;

use super::{PartitionActor, Stop};
use crate::replication::effects::PersistedNotice;
use crate::replication::lending;

/// The mailbox capacity: 256 callers with a few appends each, plus the node's own notices. The
/// append budget bounds their bytes.
const MESSAGES_MAX: usize = 4_096;

/// The size limit of a message that is handled on its sender's thread.
pub const LONE_BYTES_MAX: usize = 16 << 10;

/// A sender's thread is used only after this many lone messages in a row. Where requests come in
/// groups, the statements behind the sender would wait for its sync instead of joining a group.
const LONE_MESSAGES_MIN: u32 = 8;

/// The handler of one type of message.
pub trait Receive<M> {
    /// Handles a message.
    fn receive(&mut self, message: M);
}

/// The way to a partition's actor.
pub struct Mailbox {
    addr: Addr<Host>,
    arbiter: ArbiterHandle,
    writer: LogWriter,
    /// True while the replica is the sole voter. Others coalesce their messages on the arbiter.
    alone: Arc<AtomicBool>,
    /// `None` unless the actor runs.
    actor: Mutex<Option<PartitionActor>>,
    /// The number of [`Ordered`] messages that are not handled yet.
    ordered_count: AtomicUsize,
    /// The number of the latest messages that were lone, up to [`LONE_MESSAGES_MIN`].
    lone_count: AtomicU32,
}

/// The receiving end of a mailbox whose actor has not started.
pub struct Unstarted(Arc<Mailbox>, AddressReceiver<Host>);

/// Serves the queue of a mailbox on its arbiter.
#[derive(Debug)]
pub struct Host(Arc<Mailbox>);

/// A queued message that no later one may overtake.
struct Ordered<M>(M);

/// The rest of some work that the actor has started.
#[derive(Message)]
#[rtype(result = "()")]
struct Continuation(Box<dyn FnOnce(&mut PartitionActor) + Send>);

impl Mailbox {
    /// Creates a mailbox, which queues messages until [`Unstarted::start`].
    pub fn new(
        arbiter: ArbiterHandle,
        writer: LogWriter,
        alone: Arc<AtomicBool>,
    ) -> (Arc<Mailbox>, Unstarted) {
        let (sender, receiver) = channel(MESSAGES_MAX);
        let (actor, ordered_count, lone_count) = Default::default();
        let addr = Addr::new(sender);
        let mailbox = Mailbox { addr, arbiter, writer, alone, actor, ordered_count, lone_count };
        let mailbox = Arc::new(mailbox);
        (Arc::clone(&mailbox), Unstarted(mailbox, receiver))
    }

    /// Returns the address of the queue. Each clone adds a slot to that.
    pub fn addr(&self) -> &Addr<Host> {
        &self.addr
    }

    /// Delivers a message that no later one of its sender overtakes.
    ///
    /// A *lone* message is small, serves one statement and shares its sync with no other. It may
    /// run on the calling thread, which then takes as long as a sync.
    pub(super) fn send<M>(&self, message: M, is_lone: bool) -> Result<(), SendError<M>>
    where
        M: Send + 'static,
        PartitionActor: Receive<M>,
    {
        // An update that a concurrent sender overwrites only shifts the start of a series.
        let before = self.lone_count.load(Ordering::Relaxed);
        let lone_count = if is_lone { LONE_MESSAGES_MIN.min(before + 1) } else { 0 };
        self.lone_count.store(lone_count, Ordering::Relaxed);
        let left = match lone_count {
            LONE_MESSAGES_MIN => lending::lend(&self.writer, || self.run_here(message)),
            _ => Some(message),
        };
        let Some(message) = left else { return Ok(()) };

        self.ordered_count.fetch_add(1, Ordering::SeqCst);
        self.addr.try_send(Ordered(message)).map_err(|error| {
            self.ordered_count.fetch_sub(1, Ordering::SeqCst);
            match error {
                SendError::Full(Ordered(message)) => SendError::Full(message),
                SendError::Closed(Ordered(message)) => SendError::Closed(message),
            }
        })
    }

    /// Tells the actor that some writes are durable.
    pub fn notify_persisted(&self, persisted: Persisted) {
        if let Some(notice) = self.run_here(PersistedNotice(persisted)) {
            // There is one notice for each write of the replica, so admission bounds them.
            self.ordered_count.fetch_add(1, Ordering::SeqCst);
            self.addr.do_send(Ordered(notice));
        }
    }

    /// Runs `work` on the arbiter, and gives its result to `rest` unless the actor has stopped.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
        rest: impl FnOnce(&mut PartitionActor, T) + Send + 'static,
    ) {
        let addr = self.addr.clone();
        self.arbiter.spawn(async move {
            let result = work.await;
            addr.do_send(Continuation(Box::new(move |actor| rest(actor, result))));
        });
    }

    /// Handles a message on the calling thread, or returns it.
    fn run_here<M>(&self, message: M) -> Option<M>
    where
        PartitionActor: Receive<M>,
    {
        if lending::is_lent()
            && self.alone.load(Ordering::Acquire)
            && let Some(mut slot) = self.actor.try_lock()
            && self.ordered_count.load(Ordering::SeqCst) == 0
            && let Some(actor) = slot.as_mut()
        {
            actor.receive(message);
            return None;
        }
        Some(message)
    }

    fn with_actor(&self, turn: impl FnOnce(&mut PartitionActor)) {
        if let Some(actor) = self.actor.lock().as_mut() {
            turn(actor);
        }
    }
}

impl Unstarted {
    /// Creates and starts the actor on the arbiter of its mailbox, whose thread it then reports.
    pub fn start(self, create: impl FnOnce() -> PartitionActor + Send + 'static) {
        let Unstarted(mailbox, receiver) = self;
        let arbiter = mailbox.arbiter.clone();
        arbiter.spawn_fn(move || {
            *mailbox.actor.lock() = Some(create());
            drop(Context::with_receiver(receiver).run(Host(mailbox)));
        });
    }
}

impl Actor for Host {
    type Context = Context<Self>;

    fn started(&mut self, _ctx: &mut Self::Context) {
        self.0.with_actor(PartitionActor::started);
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // The actor and its mailbox refer to each other.
        drop(self.0.actor.lock().take());
    }
}

impl<M: Message<Result = ()>> Handler<M> for Host
where
    PartitionActor: Receive<M>,
{
    type Result = ();

    fn handle(&mut self, message: M, _ctx: &mut Self::Context) {
        self.0.with_actor(|actor| actor.receive(message));
    }
}

impl<M> Message for Ordered<M> {
    type Result = ();
}

impl<M> Handler<Ordered<M>> for Host
where
    PartitionActor: Receive<M>,
{
    type Result = ();

    fn handle(&mut self, Ordered(message): Ordered<M>, _ctx: &mut Self::Context) {
        self.0.with_actor(|actor| {
            self.0.ordered_count.fetch_sub(1, Ordering::SeqCst);
            actor.receive(message);
        });
    }
}

impl Handler<Stop> for Host {
    type Result = ();

    fn handle(&mut self, Stop(done): Stop, ctx: &mut Self::Context) {
        let actor = self.0.actor.lock().take();
        actor.into_iter().for_each(PartitionActor::stop);
        ctx.stop();
        // The caller may have gone away.
        let _ = done.send(());
    }
}

impl Receive<Continuation> for PartitionActor {
    fn receive(&mut self, Continuation(rest): Continuation) {
        rest(self);
    }
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").finish_non_exhaustive()
    }
}

impl fmt::Debug for Unstarted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unstarted").finish_non_exhaustive()
    }
}
