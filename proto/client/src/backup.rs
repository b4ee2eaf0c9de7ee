//! Reads a backup of a whole cluster through one node.
//!
//! `alluvium backup` writes this data to a directory that `alluvium backup restore` reads. Fields
//! in Alluvium's internal encoding are opaque to other programs.

use std::collections::BTreeMap;

use alluvium_proto::v1;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::error::Node;
use crate::{Client, ClientError};

/// Maximum number of queued file requests. Pipelining lets the node read the next file while the
/// client writes the current one.
const REQUESTS_MAX: usize = 4;

/// A backup manifest: the cluster's contents as of one frontier.
#[derive(Clone, Debug)]
pub struct Offered {
    /// The id of the source cluster.
    pub cluster_id: String,
    /// The catalog (streams, views, producers and access control) in Alluvium's internal encoding.
    pub catalogue: Bytes,
    /// All partitions of all streams, by Raft group id.
    pub partitions: BTreeMap<u64, OfferedPartition>,
}

/// A partition in a backup manifest, with the offset range `[start, end)`.
#[derive(Clone, Debug)]
pub struct OfferedPartition {
    /// The Raft log index of the partition's checkpoint.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// The partition's offsets and producers, in Alluvium's internal encoding.
    pub state: Bytes,
    /// The offset of its first event.
    pub start: u64,
    /// The offset after its last event.
    pub end: u64,
    /// The partition's segments, in offset order.
    pub segments: Vec<OfferedSegment>,
}

/// A segment file in a backup manifest, with the offset range `[first, end)`.
#[derive(Clone, Debug)]
pub struct OfferedSegment {
    /// The segment's id.
    pub id: u64,
    /// The offset of its first event.
    pub first: u64,
    /// The offset after its last event.
    pub end: u64,
    /// The file's size.
    pub file_bytes: u64,
    /// The file's CRC32.
    pub file_crc: u32,
    /// The segment's metadata in Alluvium's internal encoding.
    pub row: Bytes,
}

/// The state of one view over one partition, as a file in Alluvium's internal encoding.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct OfferedViewState {
    /// The id of the view's generation.
    pub view: u64,
    /// The partition's Raft group id.
    pub group: u64,
    /// The state reflects the events before this offset.
    pub next: u64,
    /// The file's size.
    pub file_bytes: u64,
    /// The file's CRC32.
    pub file_crc: u32,
}

/// A handle for downloading a backup's files, which stay available until it is dropped.
#[derive(Debug)]
pub struct BackupFiles {
    node: Node,
    requests: mpsc::Sender<v1::BackUpRequest>,
    parts: tonic::Streaming<v1::BackUpResponse>,
    offers_view_state: bool,
    has_view_state: bool,
    view_states: Vec<OfferedViewState>,
}

impl Client {
    /// Starts a backup: seals all acknowledged events into segments and returns the manifest and a
    /// download handle.
    ///
    /// # Errors
    /// Fails if the caller lacks permission or part of the cluster is unreachable.
    pub async fn back_up(&self) -> Result<(Offered, BackupFiles), ClientError> {
        let (requests, asked) = mpsc::channel(REQUESTS_MAX);
        let response = self.admin().back_up(ReceiverStream::new(asked)).await;
        let parts = response.map_err(|status| self.node.unanswered(&status))?.into_inner();
        let (node, view_states) = (self.node.clone(), Vec::new());
        let mut files = BackupFiles {
            node,
            requests,
            parts,
            offers_view_state: false,
            has_view_state: false,
            view_states,
        };
        Ok((files.offer().await?, files))
    }

    /// Like [`Client::back_up`], but includes the state of views, which
    /// [`BackupFiles::view_states`] lists. A node of an older version yields a backup without it.
    ///
    /// # Errors
    /// Also fails if the state of a view is needed and cannot be read.
    pub async fn back_up_with_views(&self) -> Result<(Offered, BackupFiles), ClientError> {
        let (offered, mut files) = self.back_up().await?;
        if !files.offers_view_state {
            return Ok((offered, files));
        }
        files.send(v1::BackUpRequest { with_view_state: true, ..Default::default() }).await?;
        files.has_view_state = true;
        Ok((files.offer().await?, files))
    }
}

impl BackupFiles {
    /// Requests a segment file. Files arrive in request order.
    ///
    /// # Errors
    /// Fails if the node has ended the backup.
    pub async fn ask(&self, group: u64, segment: u64) -> Result<(), ClientError> {
        self.send(v1::BackUpRequest { group, segment, ..Default::default() }).await
    }

    /// Returns true if the node took the state of its views for this backup.
    pub fn has_view_state(&self) -> bool {
        self.has_view_state
    }

    /// Returns the view states in the backup. A view that has no checkpoint for a partition has
    /// none.
    pub fn view_states(&self) -> &[OfferedViewState] {
        &self.view_states
    }

    /// Requests the file of a view state. Files arrive in request order.
    ///
    /// # Errors
    /// Fails if the node has ended the backup.
    pub async fn ask_view_state(&self, state: &OfferedViewState) -> Result<(), ClientError> {
        let (group, view) = (state.group, Some(state.view));
        self.send(v1::BackUpRequest { group, view, ..Default::default() }).await
    }

    /// Returns the next chunk of the requested files.
    ///
    /// # Errors
    /// Fails if the node has ended the backup or the connection breaks.
    pub async fn read(&mut self) -> Result<Bytes, ClientError> {
        match self.next().await? {
            v1::back_up_response::Part::Data(data) => Ok(data),
            v1::back_up_response::Part::Head(_) | v1::back_up_response::Part::Partition(_) => {
                Err(self.node.garbled("unexpected message in a file's data"))
            }
        }
    }

    async fn send(&self, request: v1::BackUpRequest) -> Result<(), ClientError> {
        let sent = self.requests.send(request).await;
        sent.map_err(|_| self.node.broken("the node accepts no more requests"))
    }

    /// Reads a head and its partitions.
    async fn offer(&mut self) -> Result<Offered, ClientError> {
        use v1::back_up_response::Part;
        let Part::Head(head) = self.next().await? else {
            return Err(self.node.garbled("a backup does not begin with its head"));
        };
        self.offers_view_state = head.offers_view_state;
        let mut partitions = BTreeMap::new();
        for _ in 0..head.partitions {
            let Part::Partition(partition) = self.next().await? else {
                return Err(self.node.garbled("a partition is missing"));
            };
            let group = partition.group;
            for &v1::BackUpViewState { view, next, file_bytes, file_crc } in &partition.views {
                self.view_states.push(OfferedViewState { view, group, next, file_bytes, file_crc });
            }
            partitions.insert(group, offered(partition));
        }
        Ok(Offered { cluster_id: head.cluster_id, catalogue: head.catalogue, partitions })
    }

    async fn next(&mut self) -> Result<v1::back_up_response::Part, ClientError> {
        let message = self.parts.message().await;
        let message = message.map_err(|status| self.node.failed(&status))?;
        let response = message.ok_or_else(|| self.node.broken("the node ended the backup"))?;
        response.part.ok_or_else(|| self.node.garbled("a backup response is empty"))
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
