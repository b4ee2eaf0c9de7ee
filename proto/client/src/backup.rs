//! Everything a cluster holds, as one node offers it for a backup.
//!
//! `alluvium backup` makes a folder of it that `alluvium backup restore` takes; what is in the form
//! of the program, no other program reads.

use std::collections::BTreeMap;

use alluvium_proto::v1;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::error::Node;
use crate::{Client, ClientError};

/// Files asked for and not here yet: the node reads the next while one is written.
const ASKED_MAX: usize = 4;

/// What can be had, as of one frontier.
#[derive(Clone, Debug)]
pub struct Offered {
    /// Whose it is.
    pub cluster_id: String,
    /// Streams, views, producers and rights, in the form of the program.
    pub catalogue: Bytes,
    /// Every partition of every stream, by the number of its group.
    pub partitions: BTreeMap<u64, OfferedPartition>,
}

/// One partition. Its events are `[start, end)`.
#[derive(Clone, Debug)]
pub struct OfferedPartition {
    /// Where its log stands.
    pub index: u64,
    /// Of the entry there.
    pub term: u64,
    /// Its producers and where it stands, in the form of the program.
    pub state: Bytes,
    /// The offset of its first event.
    pub start: u64,
    /// The offset after its last event.
    pub end: u64,
    /// Its segments, in the order of their events.
    pub segments: Vec<OfferedSegment>,
}

/// One file. Its events are `[first, end)`.
#[derive(Clone, Debug)]
pub struct OfferedSegment {
    /// Its number in the partition.
    pub id: u64,
    /// The offset of its first event.
    pub first: u64,
    /// The offset after its last event.
    pub end: u64,
    /// Its length.
    pub file_bytes: u64,
    /// CRC32 of it.
    pub file_crc: u32,
    /// What the node knows of it, in the form of the program.
    pub row: Bytes,
}

/// The files of what was offered. It stays as it is until this is dropped.
#[derive(Debug)]
pub struct BackupFiles {
    node: Node,
    requests: mpsc::Sender<v1::BackUpRequest>,
    parts: tonic::Streaming<v1::BackUpResponse>,
}

impl Client {
    /// Has everything sealed that was acknowledged so far, and says what there is.
    ///
    /// # Errors
    /// When the caller may not have it, or part of the cluster cannot be reached.
    pub async fn back_up(&self) -> Result<(Offered, BackupFiles), ClientError> {
        use v1::back_up_response::Part;
        let (requests, asked) = mpsc::channel(ASKED_MAX);
        let response = self.admin().back_up(ReceiverStream::new(asked)).await;
        let parts = response.map_err(|status| self.node.unanswered(&status))?.into_inner();
        let mut files = BackupFiles { node: self.node.clone(), requests, parts };
        let Part::Head(head) = files.next().await? else {
            return Err(self.node.garbled("a backup does not begin with its head"));
        };
        let mut partitions = BTreeMap::new();
        for _ in 0..head.partitions {
            let Part::Partition(partition) = files.next().await? else {
                return Err(self.node.garbled("a partition is missing"));
            };
            partitions.insert(partition.group, offered(partition));
        }
        let (cluster_id, catalogue) = (head.cluster_id, head.catalogue);
        Ok((Offered { cluster_id, catalogue, partitions }, files))
    }
}

impl BackupFiles {
    /// Asks for a file. Its bytes come after those of all files asked for before.
    ///
    /// # Errors
    /// When the node has ended the backup.
    pub async fn ask(&self, group: u64, segment: u64) -> Result<(), ClientError> {
        let sent = self.requests.send(v1::BackUpRequest { group, segment }).await;
        sent.map_err(|_| self.node.broken("the node takes no more questions"))
    }

    /// The next bytes.
    ///
    /// # Errors
    /// When the node has ended the backup, or the connection breaks.
    pub async fn read(&mut self) -> Result<Bytes, ClientError> {
        match self.next().await? {
            v1::back_up_response::Part::Data(data) => Ok(data),
            v1::back_up_response::Part::Head(_) | v1::back_up_response::Part::Partition(_) => {
                Err(self.node.garbled("there is something else in a file"))
            }
        }
    }

    async fn next(&mut self) -> Result<v1::back_up_response::Part, ClientError> {
        let message = self.parts.message().await;
        let message = message.map_err(|status| self.node.failed(&status))?;
        let response = message.ok_or_else(|| self.node.broken("the node ended the backup"))?;
        response.part.ok_or_else(|| self.node.garbled("a part of a backup is empty"))
    }
}

fn offered(partition: v1::BackUpPartition) -> OfferedPartition {
    let segments = partition.segments.into_iter().map(|segment| OfferedSegment {
        id: segment.id,
        first: segment.first,
        end: segment.end,
        file_bytes: segment.file_bytes,
        file_crc: segment.file_crc,
        row: segment.row,
    });
    OfferedPartition {
        index: partition.index,
        term: partition.term,
        state: partition.state,
        start: partition.start,
        end: partition.end,
        segments: segments.collect(),
    }
}
