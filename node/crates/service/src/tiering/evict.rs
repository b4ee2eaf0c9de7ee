//! The work of every replica: replacing local segments with the stubs of tiered files.
//!
//! The store reads each file back first, so the last good copy of an event is never deleted.

use std::sync::Arc;

use alluvium_core::meta::TieredFile;
use alluvium_core::partition::retention::count_beyond;
use alluvium_store::{PartitionLog, Segment};
use tokio::task::spawn_blocking;

use super::losses::{self, LostObject};
use super::{Access, TierError, Tiering, covering, stays_local};

/// The most files that one step takes.
const FILES_MAX: usize = 64;

/// A step takes no further file once it has this much to read back, since uploads wait for it.
const STEP_BYTES: u64 = 256 << 20;

/// Replaces the first run of segments that is due, and returns true if there was one.
pub(super) async fn step(
    tiering: Tiering<'_>,
    log: &Arc<PartitionLog>,
    access: Access,
) -> Result<bool, TierError> {
    let tier = Arc::clone(&tiering.node.cluster.known().tier);
    let view = log.view();
    let local = Arc::clone(log);
    let files = tier.files(log.group());
    let is_forgotten = |segment: &&Arc<Segment>| {
        segment.tiered().is_some() && files.first().is_none_or(|file| segment.end <= file.first)
    };
    if let Some(end) = view.segments.first().filter(is_forgotten).map(|segment| segment.end) {
        spawn_blocking(move || local.abandon_before(end)).await??;
        return Ok(false);
    }
    let stream = log.stream();
    let deleted = stream.definition.schema.deleted().of(log.number());
    let now = tiering.node.cluster.clock().physical();
    let oldest_kept = stream.definition.kept_locally().map(|kept| now.before(kept));
    let sizes = view.segments.iter().map(|segment| segment.parquet_bytes());
    let bytes_max = stream.definition.schema.topic().number("local.retention.bytes");
    let excess = &view.segments[..bytes_max.map_or(0, |max| count_beyond(sizes, max))];
    let excess_end = excess.last().map(|segment| segment.end);
    let stays_local = stays_local(tiering.node, log);
    let is_old = |segment: &Arc<Segment>| {
        segment.tiered().is_none()
            && (Some(segment.newest_appended_at) <= oldest_kept || Some(segment.end) <= excess_end)
    };
    let is_due = |file: &&TieredFile| {
        let covering = covering(&view, file);
        let is_stale = |segment: &Arc<Segment>| {
            segment.damage().is_some() || segment.tiered().is_some_and(|old| old.upload < file.id)
        };
        // The stub of a file that awaits its replacement may have values that were deleted.
        let may_leave = access == Access::ReadWrite
            && !covering.is_empty()
            && covering.iter().all(is_old)
            && deleted.count(file.first..file.end) <= file.deleted;
        (may_leave || covering.iter().any(is_stale))
            && (!stays_local || covering.iter().all(|segment| segment.tiered().is_some()))
            && match tiering.losses.of(file.id) {
                None => true,
                Some(LostObject::File) => covering.iter().all(|segment| segment.tiered().is_some()),
                Some(LostObject::Stub) => false,
            }
    };
    let mut stubs = Vec::new();
    let mut bytes = 0;
    for file in files.iter().skip_while(|file| !is_due(file)).take_while(is_due).take(FILES_MAX) {
        let Some(stub) = losses::read_stub(tiering, tier.token, log, file).await? else { break };
        bytes += stub.file().file_bytes;
        stubs.push(stub);
        if STEP_BYTES <= bytes {
            break;
        }
    }
    drop(view);
    Ok(!stubs.is_empty() && spawn_blocking(move || local.evict(&stubs)).await??)
}
