//! The work of a partition's owner: uploading new events, uploading deleted ones again without
//! their values, and forgetting expired files.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_connectors::TierClient;
use alluvium_core::ids::Offset;
use alluvium_core::meta::{MetaCommand, MetaOutcome, TierChange, TieredFile};
use alluvium_store::{PartitionLog, PartitionView, Segment};

use super::{TierError, keys};
use crate::node::Node;

/// The size from which sealed events are uploaded at once. A file is held in memory meanwhile, and
/// has at most about twice this size.
const FILE_BYTES: u64 = 32 << 20;

/// The longest time for which sealed events wait for more.
const WAIT_MAX: Duration = Duration::from_secs(15 * 60);

/// Makes one change, if one is due.
pub(super) async fn step(
    node: &Node,
    client: &TierClient,
    log: &Arc<PartitionLog>,
) -> Result<bool, TierError> {
    let (tier, view, group) = (Arc::clone(&node.cluster.known().tier), log.view(), log.group());
    let (files, stream) = (tier.files(group), log.stream());
    let change = |change| node.meta.change(MetaCommand::Tier { group, change });
    let deleted = stream.definition.schema.deleted().of(log.number());
    let outdated = files
        .iter()
        .find(|it| it.deleted < deleted.count(it.first..it.end) && it.end <= view.sealed_end);
    let oldest = view.segments.first().map_or(view.sealed_end, |segment| segment.first);
    let range = match outdated {
        Some(file) => Some(file.first.max(oldest)..file.end),
        None => due(&view, files, stream.definition.local_retention),
    };
    let has_expired = files.first().is_some_and(|file| file.end <= view.start);
    let Some(range) = range.filter(|_| !has_expired) else {
        // An upload that is pending although none is due was interrupted.
        let is_due = has_expired || tier.is_uploading(group);
        if is_due {
            change(TierChange::Expire(view.start)).await?;
        }
        return Ok(has_expired);
    };
    drop(view);
    let begun = change(TierChange::Begin(clock::random_id().max(1))).await?;
    let MetaOutcome::TierChanged { token, upload: id } = begun else { return Ok(false) };
    let file = TieredFile {
        id,
        first: range.start,
        end: range.end,
        deleted: deleted.count(range.clone()),
    };
    let (key, source) = (keys::file(token, log, range.start, id), Arc::clone(log));
    let prepare = move || source.prepare_upload(range, id, &key).map(|upload| (upload, key));
    let (upload, key) = tokio::task::spawn_blocking(prepare).await??;
    client.write(&key, upload.file).await?;
    client.write(&keys::stub(token, id), upload.stub).await?;
    Ok(change(TierChange::Commit(file)).await? != MetaOutcome::NothingToDo)
}

/// Returns the size of the local segments that are not wholly in tiered storage.
pub(super) fn waiting_bytes(node: &Node, log: &PartitionLog) -> u64 {
    let (known, view) = (node.cluster.known(), log.view());
    waiting(&view, known.tier.files(log.group())).iter().map(|segment| segment.file_bytes).sum()
}

fn waiting<'a>(view: &'a PartitionView, files: &[TieredFile]) -> &'a [Arc<Segment>] {
    let next = files.last().map_or(view.start, |last| last.end);
    &view.segments[view.segments.partition_point(|segment| segment.end <= next)..]
}

/// Returns the events of the next file, if there are enough or they have waited long enough.
fn due(
    view: &PartitionView,
    files: &[TieredFile],
    local_retention: Option<Duration>,
) -> Option<Range<Offset>> {
    let waiting = waiting(view, files);
    let oldest = waiting.first()?;
    let first = files.last().map_or(oldest.first, |last| last.end);
    let (mut end, mut bytes) = (first, 0);
    for segment in waiting {
        let event_bytes = segment.parquet_bytes().div_ceil(segment.event_count());
        let count = segment.end.since(end).min((2 * FILE_BYTES - bytes).div_ceil(event_bytes));
        (end, bytes) = (end.advance(count), bytes + count * event_bytes);
        if FILE_BYTES <= bytes {
            return Some(first..end);
        }
    }
    let wait = local_retention.unwrap_or(WAIT_MAX).min(WAIT_MAX);
    (wait <= clock::now().since(oldest.oldest_appended_at)).then_some(first..end)
}
