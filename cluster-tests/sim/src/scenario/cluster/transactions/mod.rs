//! Transactions and the cluster's clock, as an optional load on the cluster scenario.
//!
//! Each partition holds a few accounts beside the events of its producers. Clients move amounts
//! between accounts, and readers add up all of them at one closed time.
//!
//! | subject | module |
//! |---|---|
//! | clocks that jump, and the closed time on Raft messages | [`clocks`] |
//! | clients and their coordinators | [`transfers`], [`sessions`] |
//! | the owner of a partition | [`writer`], [`locking`] |
//! | reads of all partitions | [`cuts`] |
//! | transfers that are loads, or delete events | [`loads`], [`deletions`] |
//! | checking | [`ledger`] |

mod clocks;
mod cuts;
mod deletions;
mod ledger;
mod loads;
mod locking;
mod sessions;
mod transfers;
mod writer;

use std::collections::BTreeMap;

use alluvium_core::cluster_clock::ClusterClock;
use alluvium_core::ids::{GroupId, NodeId, Offset, Term};
use alluvium_core::meta::DeletionStep;
use alluvium_core::time::Time;
use alluvium_core::timeline::Boundary;
use alluvium_core::transaction::{Coordinator, Participant, Status, Step, Token, TransactionId};

use self::ledger::Kind;
use super::rpc::Rpc;
use super::{ClusterEvent, ClusterScenario};
use crate::harness::requests::Completion;
use crate::harness::{Counter, Event, MILLI, Result, SECOND, World};

/// The global state of the load.
#[derive(Default)]
pub struct Transactions {
    /// True if the run has this load.
    pub is_enabled: bool,
    /// True if owners check writes by their locks. Otherwise they compare versions, so that only
    /// the state machine's guards keep concurrent writes apart.
    has_locks: bool,
    /// The kind of some of the transfers. The others are plain.
    special: Kind,
    /// The token that each transfer sends with its write to a partition.
    tokens: BTreeMap<(u64, GroupId), Token>,
    transfer_every: u64,
    jump_every: u64,
    /// How far each node's wall clock is ahead of the true time.
    clock_errors: BTreeMap<NodeId, i64>,
    /// The ceiling on each node's disk.
    ceilings: BTreeMap<NodeId, Time>,
    ledger: ledger::Ledger,
}

/// What a node keeps in memory.
#[derive(Default)]
pub struct TransactionState {
    clock: ClusterClock,
    is_syncing_ceiling: bool,
    sessions: BTreeMap<TransactionId, sessions::Session>,
    locks: BTreeMap<(GroupId, Term), locking::OwnerLocks>,
    coordinators: BTreeMap<TransactionId, Coordinator>,
    /// The end offsets that the coordinators of deletions have heard.
    ends: BTreeMap<TransactionId, BTreeMap<GroupId, Offset>>,
    /// The steps that wait for the next entry of each partition.
    queues: BTreeMap<GroupId, Vec<writer::QueuedStep>>,
    /// The reads that this node serves, by id.
    cuts: BTreeMap<u64, cuts::Cut>,
    /// The reads that wait for this node's replicas.
    waiters: Vec<cuts::Waiter>,
}

/// The events of the load.
pub enum TransactionEvent {
    /// A client starts a transfer.
    Transfer,
    /// A client starts a read of all partitions.
    Read,
    /// The wall clock of a random node jumps.
    Jump,
    /// All wall clocks jump back while owners change.
    Rewind,
    /// A node has synced a ceiling. The number is the boot in which it wrote it.
    CeilingSynced(NodeId, u64, Time),
}

impl From<TransactionEvent> for Event<ClusterEvent> {
    fn from(event: TransactionEvent) -> Event<ClusterEvent> {
        ClusterEvent::Transaction(event).into()
    }
}

/// A request to the owner of a partition or to the meta leader, or its response.
pub enum Message {
    /// Requests the locks of a transaction's rows.
    Lock(TransactionId),
    /// The token of the locks, and the end offset at which the rows are to be read.
    Granted { transaction: TransactionId, token: Token, end: u64 },
    /// The number of pieces of a transaction that has not prepared.
    Staged(TransactionId, u32),
    /// The partition has begun a load, at this end offset.
    Loading(TransactionId, u64),
    /// Requests a step of a deletion from the meta leader.
    Deletion(TransactionId, DeletionStep),
    /// The deletion is pending in a catalog with this number.
    Pending(TransactionId, u64),
    /// The number of the newest deletion that the partition has logged.
    Announced(TransactionId, u64),
    /// Requests a step of a transaction.
    Step(TransactionId, Step),
    /// The status and the end offset after a step.
    Status(TransactionId, Status, Offset),
    /// Requests the end offset for a read.
    GetNewest { read: u64 },
    /// The end offset, and its boundary.
    Newest { read: u64, end: u64, boundary: Boundary },
    /// Requests that a time be closed for a read.
    Close { read: u64, time: Time },
    /// The offset after the last release up to the closed time, and the newest logged deletion.
    Closed { read: u64, end: u64, heard_deletion: u64 },
}

/// A request that a replica has yet to complete.
#[derive(Debug)]
pub enum TransactionRequest {
    /// The read index for [`Message::Lock`].
    Lock { client: NodeId, transaction: TransactionId },
    /// An entry, with the coordinator and the transaction of each step.
    Entry(Vec<(NodeId, TransactionId)>),
    /// The command that makes a deletion pending.
    Deletion { client: NodeId, transaction: TransactionId },
    /// The command with the outcome of a deletion.
    Resolution,
    /// The read index for [`Message::GetNewest`].
    Newest { reader: NodeId, read: u64 },
    /// The read index for [`Message::Close`].
    Close { reader: NodeId, read: u64, time: Time },
}

impl World<ClusterScenario> {
    /// Adds the load to a run that has not started.
    pub fn add_transactions(&mut self) {
        self.add_transfers(Kind::Plain, &Counter::TRANSACTIONS);
    }

    /// Like [`World::add_transactions`], but some transfers are loads.
    pub fn add_loads(&mut self) {
        self.add_transfers(Kind::Load, &Counter::LOADS);
    }

    /// Like [`World::add_transactions`], but some transfers also delete an event.
    pub fn add_deletions(&mut self) {
        self.add_transfers(Kind::Deletion, &Counter::DELETIONS);
    }

    fn add_transfers(&mut self, special: Kind, counters: &[Counter]) {
        let transfer_every = self.rng.between(30 * MILLI, 300 * MILLI);
        let jump_every = self.rng.between(SECOND / 5, 3 * SECOND);
        self.scenario.transactions =
            Transactions { is_enabled: true, transfer_every, jump_every, ..Default::default() };
        self.scenario.transactions.has_locks = self.rng.coin();
        self.scenario.transactions.special = special;
        self.coverage.require(counters);
        for event in [TransactionEvent::Transfer, TransactionEvent::Read, TransactionEvent::Jump] {
            self.schedule(SECOND, event.into());
        }
    }

    pub(super) fn on_transaction_event(&mut self, event: &TransactionEvent) -> Result {
        match *event {
            TransactionEvent::Transfer => self.start_transfer(),
            TransactionEvent::Read => self.start_cut()?,
            TransactionEvent::Jump => self.jump_clock(),
            TransactionEvent::Rewind => self.rewind_clocks()?,
            TransactionEvent::CeilingSynced(id, boot, time) => {
                self.on_ceiling_synced(id, boot, time)
            }
        }
        Ok(())
    }

    /// Runs the periodic tasks of a node.
    pub(super) fn tick_transactions(&mut self, id: NodeId) -> Result {
        if !self.scenario.transactions.is_enabled || !self.is_up(id) {
            return Ok(());
        }
        self.sample_clocks(id);
        self.retry_sessions(id);
        self.retry_transactions(id);
        self.recover_deletions(id);
        self.node(id).groups().into_iter().try_for_each(|group| self.tick_writer(id, group))
    }

    pub(super) fn on_transaction_message(
        &mut self,
        from: NodeId,
        id: NodeId,
        group: GroupId,
        message: Message,
    ) -> Result {
        match message {
            Message::Lock(transaction) => {
                self.confirm(id, group, TransactionRequest::Lock { client: from, transaction })?;
            }
            Message::Granted { transaction, token, end } => {
                self.on_granted(id, group, transaction, token, end);
            }
            Message::Staged(transaction, count) => self.on_staged(id, group, transaction, count),
            Message::Loading(transaction, end) => self.on_loading(id, group, transaction, end),
            Message::Deletion(transaction, step) => {
                self.propose_deletion(id, from, transaction, step)?;
            }
            Message::Pending(transaction, serial) => self.on_pending(id, transaction, serial),
            Message::Announced(transaction, serial) => {
                self.on_deletion_announced(id, group, transaction, serial);
            }
            Message::Step(transaction, step) => {
                self.on_step(id, group, writer::QueuedStep { from, transaction, step })?;
            }
            Message::Status(transaction, status, end) => {
                self.record_end(id, group, transaction, end);
                self.on_status(id, group, transaction, status)?;
            }
            Message::GetNewest { read } => {
                self.confirm(id, group, TransactionRequest::Newest { reader: from, read })?;
            }
            Message::Newest { read, end, boundary } => {
                self.on_newest(id, group, read, end, boundary)?;
            }
            Message::Close { read, time } => self.on_close(id, group, from, read, time)?,
            Message::Closed { read, end, heard_deletion } => {
                self.hear_deletion(id, read, heard_deletion);
                self.on_closed(id, group, read, end)?;
            }
        }
        Ok(())
    }

    pub(super) fn on_transaction_completion(
        &mut self,
        id: NodeId,
        group: GroupId,
        request: TransactionRequest,
        completion: &Completion,
    ) -> Result {
        // A coordinator retries, and a reader gives up.
        if matches!(completion, Completion::NotOwner(_) | Completion::Failed) {
            return Ok(());
        }
        match request {
            TransactionRequest::Lock { client, transaction } => {
                self.try_grant(id, group, client, transaction);
            }
            TransactionRequest::Entry(callers) => {
                for (coordinator, transaction) in callers {
                    self.send_status(id, group, coordinator, transaction);
                }
            }
            TransactionRequest::Deletion { client, transaction } => {
                self.send_pending(id, client, transaction);
            }
            TransactionRequest::Resolution => {}
            TransactionRequest::Newest { reader, read } => {
                self.send_newest(id, group, reader, read)
            }
            TransactionRequest::Close { reader, read, time } => {
                self.wait_until_final(id, group, reader, read, time)?;
            }
        }
        Ok(())
    }

    /// Requires that every transfer is whole, and that nothing of any transaction is left.
    pub(super) fn unconverged_transaction(&self) -> Option<String> {
        for node in self.nodes.values() {
            if let Some(coordinator) = node.state.transactions.coordinators.values().next() {
                return Some(format!("{} still has {coordinator:?}", node.id));
            }
            if node.catalog().is_some_and(|meta| !meta.deletions().pending.is_empty()) {
                return Some(format!("{} still has a pending deletion", node.id));
            }
            for group in node.groups() {
                if let Some(left) = self.participant(node.id, group).filter(|left| !left.is_empty())
                {
                    return Some(format!("{} {group} still has {left:?}", node.id));
                }
            }
        }
        self.scenario.transactions.ledger.partial_transfer()
    }

    /// Picks the node of a new client, if that node runs and all partitions exist.
    fn pick_contact(&mut self) -> Option<NodeId> {
        let id = self.random_node();
        let expected: u32 = self.scenario.config.streams.iter().sum();
        let has_partitions = self.partitions().len() == expected as usize;
        (has_partitions && self.is_up(id) && self.paused_until(id).is_none()).then_some(id)
    }

    /// Sends a message to one of the nodes that consider themselves the owner, rightly or not.
    fn call_owner(&mut self, from: NodeId, group: GroupId, message: Message) {
        let owners = self.nodes.values().filter(|node| node.leads(group));
        let owners: Vec<NodeId> = owners.map(|node| node.id).collect();
        if !owners.is_empty() {
            let owner = *self.rng.pick(&owners);
            self.call(from, owner, Rpc::Transaction(group, message));
        }
    }

    fn participant(&self, id: NodeId, group: GroupId) -> Option<&Participant> {
        Some(self.replica(id, group)?.machine().partition()?.transactions())
    }

    fn kind_of(&self, transaction: TransactionId) -> Kind {
        self.scenario.transactions.ledger.kind(transaction.nonce)
    }

    fn transaction_state(&mut self, id: NodeId) -> &mut TransactionState {
        &mut self.node_mut(id).state.transactions
    }
}
