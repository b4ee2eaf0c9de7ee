//! The forwarder's access to the local replica of its partition.

use actix::WeakAddr;
use actix::prelude::SendError;
use alluvium_core::ids::{Epoch, ProducerId};
use alluvium_core::partition::ProducerState;
use tokio::sync::oneshot;

use super::mailbox::Host;
use super::{Append, Fence, Mailbox};

/// A weak reference to the local replica. It does not keep the actor running.
#[derive(Debug)]
pub struct LocalReplica(WeakAddr<Host>);

impl LocalReplica {
    /// Creates a weak reference from the actor's mailbox.
    pub fn new(mailbox: &Mailbox) -> LocalReplica {
        LocalReplica(mailbox.addr().downgrade())
    }

    /// Sends a part to the replica. Returns the part if the mailbox is full or closed.
    pub fn append(&self, part: Append) -> Result<(), Append> {
        match self.0.upgrade() {
            Some(addr) => addr.try_send(part).map_err(SendError::into_inner),
            None => Err(part),
        }
    }

    /// Starts a new producer epoch. Returns `None` on failure, such as when the replica does not
    /// lead.
    pub async fn fence(&self, producer: ProducerId, epoch: Epoch) -> Option<ProducerState> {
        let (reply, answer) = oneshot::channel();
        self.0.upgrade()?.try_send(Fence { producer, epoch, reply }).ok()?;
        answer.await.ok()?.ok()
    }
}
