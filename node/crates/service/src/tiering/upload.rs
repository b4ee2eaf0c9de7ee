//! Writes files to the store.
//!
//! The owner of a partition uploads new events, uploads deleted ones again without their values,
//! and forgets expired files. Any replica that has the events of a lost object uploads them again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_core::ids::{GroupId, Offset};
use alluvium_core::meta::{MetaCommand, MetaOutcome, TierChange, TieredFile};
use alluvium_core::schema::OffsetSet;
use alluvium_core::time::Time;
use alluvium_store::{PartitionLog, PartitionView, Segment};

use super::losses::LostObject;
use super::ownership::Standing;
use super::{Access, TierError, TieredLog, Tiering, covering, keys, stays_local};
use crate::node::Node;

/// The size from which sealed events are uploaded at once. A file is held in memory meanwhile, and
/// has at most about twice this size.
const FILE_BYTES: u64 = 32 << 20;

/// The longest time for which sealed events wait for more.
const WAIT_MAX: Duration = Duration::from_secs(15 * 60);

/// The time after which another node's upload counts as interrupted. It exceeds the time limit of
/// the request for the largest file.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(90);

/// Makes the uploads of this node, one at a time.
pub(super) struct Uploader<'a> {
    tiering: Tiering<'a>,
    pending: BTreeMap<GroupId, Pending>,
}

/// The pending upload of a partition.
struct Pending {
    id: u64,
    /// The time since this node first saw it, or `None` if this node began it.
    seen: Option<Stopwatch>,
}

/// The events of a file to upload.
enum Content {
    /// They are read from the segments.
    Read(Range<Offset>),
    /// They are lost and deleted, so a file of blank events takes their place.
    Blank(Range<Offset>),
}

impl<'a> Uploader<'a> {
    pub(super) fn new(tiering: Tiering<'a>) -> Uploader<'a> {
        Uploader { tiering, pending: BTreeMap::new() }
    }

    /// Makes one change, if one is due.
    pub(super) async fn step(
        &mut self,
        replica: &TieredLog,
        access: Access,
    ) -> Result<bool, TierError> {
        let log = &replica.log;
        let tier = Arc::clone(&self.tiering.node.cluster.known().tier);
        let view = log.view();
        let files = tier.files(log.group());
        let pending = tier.pending_upload(log.group());
        let is_interrupted = self.is_interrupted(log.group(), pending);
        if replica.is_owner && files.first().is_some_and(|file| file.end <= view.start) {
            self.change(log, TierChange::Expire(view.start)).await?;
            return Ok(true);
        }
        let stream = log.stream();
        let deleted = stream.definition.schema.deleted().of(log.number());
        let mut content = self.replacement(replica, &view, files, &deleted);
        if replica.is_owner && content.is_none() && !stays_local(self.tiering.node, log) {
            let now = self.tiering.node.cluster.clock().physical();
            content = due(&view, files, stream.definition.kept_locally(), now).map(Content::Read);
        }
        // Beginning an upload gives up the pending one, which only the owner may cut short.
        let may_begin = replica.is_owner || pending.is_none() || is_interrupted;
        match content.filter(|_| may_begin && access == Access::ReadWrite) {
            Some(content) => {
                drop(view);
                self.upload(log, content, &deleted).await
            }
            None if replica.is_owner && is_interrupted => {
                self.change(log, TierChange::Expire(view.start)).await.map(|_| false)
            }
            None => Ok(false),
        }
    }

    /// Returns true if a partition has a pending upload that will not commit.
    fn is_interrupted(&mut self, group: GroupId, pending: Option<u64>) -> bool {
        let Some(id) = pending else {
            self.pending.remove(&group);
            return false;
        };
        match self.pending.get(&group).filter(|known| known.id == id) {
            Some(known) => known.seen.as_ref().is_none_or(|seen| UPLOAD_TIME_MAX <= seen.elapsed()),
            None => {
                self.pending.insert(group, Pending { id, seen: Some(Stopwatch::start()) });
                false
            }
        }
    }

    /// Returns the content for the first file that must be replaced, and that this replica can.
    fn replacement(
        &self,
        replica: &TieredLog,
        view: &PartitionView,
        files: &[TieredFile],
        deleted: &OffsetSet,
    ) -> Option<Content> {
        files.iter().enumerate().find_map(|(index, file)| {
            let loss = self.tiering.losses.of(file.id);
            let is_outdated = file.deleted < deleted.count(file.first..file.end);
            if loss.is_none() && !(replica.is_owner && is_outdated) {
                return None;
            }
            let covering = covering(view, file);
            let stored = file.first.max(covering.first()?.first)..file.end;
            let retained = stored.start.max(view.start)..file.end;
            let is_readable = |segment: &Arc<Segment>| match segment.tiered() {
                None => segment.damage().is_none(),
                Some(remote) => remote.upload == file.id && loss == Some(LostObject::Stub),
            };
            let content = if loss.is_none() || covering.iter().all(is_readable) {
                Content::Read(stored)
            } else if !retained.is_empty() && deleted.others(retained.clone()).is_empty() {
                Content::Blank(retained)
            } else {
                return None;
            };
            // Only the first file may be replaced by one that starts later.
            (index == 0 || content.offsets().start == file.first).then_some(content)
        })
    }

    /// Uploads one file, and returns true if the catalog lists it.
    async fn upload(
        &mut self,
        log: &Arc<PartitionLog>,
        content: Content,
        deleted: &OffsetSet,
    ) -> Result<bool, TierError> {
        let Tiering { client, ownership, .. } = self.tiering;
        let standing = ownership.renew().await?;
        let begun = self.change(log, TierChange::Begin(clock::random_id().max(1))).await?;
        let MetaOutcome::TierChanged { token, upload: id } = begun else { return Ok(false) };
        self.pending.insert(log.group(), Pending { id, seen: None });
        if standing == Standing::Vacant && !ownership.start_directory(id).await? {
            // Left pending, this upload would go before the next attempt of every other partition.
            self.change(log, TierChange::Expire(Offset::ZERO)).await?;
            return Ok(false);
        }
        let range = content.offsets().clone();
        let file =
            TieredFile { id, first: range.start, end: range.end, deleted: deleted.count(range) };
        let key = keys::file(token, log, &file);
        let source = Arc::clone(log);
        let name = key.clone();
        let prepare = move || match content {
            Content::Read(range) => source.prepare_upload(range, id, &name),
            Content::Blank(range) => source.prepare_blank_upload(range, id, &name),
        };
        let upload = tokio::task::spawn_blocking(prepare).await??;
        client.create(&key, upload.file).await?;
        client.create(&keys::stub(token, id), upload.stub).await?;
        let lost = self.lost_file_ending_at(log, file.end);
        let is_listed =
            self.change(log, TierChange::Commit(file)).await? != MetaOutcome::NothingToDo;
        if let Some(lost) = lost.filter(|_| is_listed) {
            let lost = keys::file(token, log, &lost);
            tracing::warn!(lost, key, "replaced a file that tiered storage had lost");
        }
        Ok(is_listed)
    }

    fn lost_file_ending_at(&self, log: &PartitionLog, end: Offset) -> Option<TieredFile> {
        let known = self.tiering.node.cluster.known();
        let file = known.tier.files(log.group()).iter().find(|file| file.end == end).copied();
        file.filter(|file| self.tiering.losses.of(file.id).is_some())
    }

    async fn change(
        &self,
        log: &PartitionLog,
        change: TierChange,
    ) -> Result<MetaOutcome, TierError> {
        let command = MetaCommand::Tier { group: log.group(), change };
        Ok(self.tiering.node.meta.change(command).await?)
    }
}

impl Content {
    fn offsets(&self) -> &Range<Offset> {
        match self {
            Content::Read(offsets) | Content::Blank(offsets) => offsets,
        }
    }
}

/// Returns the size of the local segments that are not wholly in tiered storage.
pub(super) fn waiting_bytes(node: &Node, log: &PartitionLog) -> u64 {
    if stays_local(node, log) {
        return 0;
    }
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
    now: Time,
) -> Option<Range<Offset>> {
    let waiting = waiting(view, files);
    let oldest = waiting.first()?;
    let first = files.last().map_or(oldest.first, |last| last.end);
    let (mut end, mut bytes) = (first, 0);
    for segment in waiting {
        let event_bytes = segment.parquet_bytes().div_ceil(segment.end.since(segment.first));
        let count = segment.end.since(end).min((2 * FILE_BYTES - bytes).div_ceil(event_bytes));
        (end, bytes) = (end.advance(count), bytes + count * event_bytes);
        if FILE_BYTES <= bytes {
            return Some(first..end);
        }
    }
    let wait = local_retention.unwrap_or(WAIT_MAX).min(WAIT_MAX);
    (wait <= now.since(oldest.oldest_appended_at)).then_some(first..end)
}
