//! Finds the end offsets of a stream for linearizable view reads.
//!
//! Concurrent readers of one stream share a round of requests to the partitions' owners. If this
//! node is the only voter of every partition, it knows the ends without a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_base::coalesce::ReadCoalescer;
use alluvium_core::ids::StreamId;
use alluvium_core::stream::Frontier;
use alluvium_runtime::error::ReadError;
use alluvium_runtime::ingest::streams::ServedStream;
use futures::future::try_join_all;
use parking_lot::Mutex;

/// The end of each partition, or the reason why an owner did not report one.
type Ends = Result<Frontier, ReadError>;

/// One read coalescer for each stream.
#[derive(Debug, Default)]
pub struct StreamEnds {
    coalescers: Mutex<BTreeMap<StreamId, Arc<ReadCoalescer<Ends>>>>,
}

impl StreamEnds {
    /// Returns a frontier that covers every event acknowledged before this call.
    pub async fn read(&self, stream: &ServedStream) -> Ends {
        if let Some(ends) = stream.sole_voter_ends() {
            let numbers = stream.partitions.iter().map(|partition| partition.number);
            return Ok(Frontier(numbers.zip(ends).collect()));
        }
        let coalescer = Arc::clone(self.coalescers.lock().entry(stream.stream.id).or_default());
        coalescer.read(request_ends(stream)).await
    }
}

async fn request_ends(stream: &ServedStream) -> Ends {
    let reads = stream.partitions.iter().map(|partition| async move {
        Ok::<_, ReadError>((partition.number, partition.end().await?))
    });
    Ok(Frontier(try_join_all(reads).await?.into_iter().collect()))
}
