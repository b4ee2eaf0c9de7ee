//! The requests that the nodes of a distributed statement send to each other.

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::NodeId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_sql::error::SqlError;
use bytes::Bytes;

use super::{begin_message, open_message};
use crate::integers::to_usize;

/// The name of a task in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TaskId {
    /// The identifier of the statement.
    pub statement: u128,
    /// The stage within the statement.
    pub stage: usize,
    /// The task within the stage.
    pub number: usize,
}

/// A request to a node that runs tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Succeeds if the receiver has the sender's version.
    Probe,
    /// Creates one of `count` tasks of a stage on `node`. The response is one empty message, and
    /// stays open: the task exists until the sender drops it.
    Create {
        /// The name of the task.
        task: TaskId,
        /// The number of tasks in its stage.
        count: usize,
        /// The node that runs the task.
        node: NodeId,
        /// The user of the statement.
        caller: Caller,
        /// The encoded plan.
        plan: Bytes,
    },
    /// Executes one plan partition of a task. The response is its schema and then its rows.
    Execute {
        /// The name of the task.
        task: TaskId,
        /// The partition of the plan.
        partition: usize,
    },
    /// Returns the metrics of a task.
    Report {
        /// The name of the task.
        task: TaskId,
    },
}

impl Request {
    /// Encodes the request, with this build's compatibility key.
    pub fn encode(&self) -> Bytes {
        let mut to = begin_message();
        match self {
            Request::Probe => to.u8(0),
            Request::Create { task, count, node, caller, plan } => {
                to.u8(1);
                task.write(&mut to);
                to.u64(*count as u64);
                to.u64(node.0);
                to.text(&caller.owner().unwrap_or_default());
                to.bytes(plan);
            }
            Request::Execute { task, partition } => {
                to.u8(2);
                task.write(&mut to);
                to.u64(*partition as u64);
            }
            Request::Report { task } => {
                to.u8(3);
                task.write(&mut to);
            }
        }
        to.finish()
    }

    /// Decodes a request, and refuses one with another compatibility key.
    pub fn decode(bytes: &[u8]) -> Result<Request, SqlError> {
        let mut from = open_message(bytes)?;
        let request = match from.u8()? {
            0 => Request::Probe,
            1 => Request::Create {
                task: TaskId::read(&mut from)?,
                count: to_usize(from.u64()?),
                node: NodeId(from.u64()?),
                caller: match from.text()? {
                    "" => Caller::Unrestricted,
                    role => Caller::Role(role.into()),
                },
                plan: Bytes::copy_from_slice(from.bytes()?),
            },
            2 => Request::Execute {
                task: TaskId::read(&mut from)?,
                partition: to_usize(from.u64()?),
            },
            3 => Request::Report { task: TaskId::read(&mut from)? },
            found => Err(Malformed::Unknown { what: "request", found: found.into(), at: 0 })?,
        };
        from.end()?;
        Ok(request)
    }
}

impl TaskId {
    fn write(self, to: &mut Writer) {
        to.raw(&self.statement.to_le_bytes());
        to.u64(self.stage as u64);
        to.u64(self.number as u64);
    }

    fn read(from: &mut Reader<'_>) -> Result<TaskId, Malformed> {
        let statement = u128::from_le_bytes(from.raw(16)?.try_into().expect("16 bytes were read"));
        Ok(TaskId { statement, stage: to_usize(from.u64()?), number: to_usize(from.u64()?) })
    }
}
