//! Gathers the parts of a large load into runs, and encodes each run once, as row groups.
//!
//! A run becomes one log entry, and every replica copies its row groups into a segment. Parts are
//! held while their sender says that more follow. Other producers' parts do not wait for them, but
//! the later parts of the same producer do, so each producer's order is kept.

use std::collections::VecDeque;
use std::sync::LazyLock;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::ProducerId;
use alluvium_core::meta::version::ENCODED_LOADS;
use alluvium_formats::layout::version_of;
use alluvium_store::EncodedRows;
use tokio::sync::Semaphore;

use super::load_pace::{LoadPace, QUIET_MIN};
use super::{Append, PartitionActor};

/// The size from which a run is cut in two halves. A half is about the size of a sealed tail.
const RUN_BYTES_MAX: usize = 24 << 20;

/// The most parts in a run, which bounds the wait of a slow load's first part.
const RUN_PARTS_MAX: usize = 256;

/// A run with fewer events and fewer bytes than this is logged as Arrow. Its row group would be
/// so small that a merge must encode it again soon.
const ENCODED_EVENTS_MIN: usize = 16 << 10;
const ENCODED_BYTES_MIN: usize = 2 << 20;

/// The places of the runs that this process encodes at one time.
static ENCODERS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)));

/// The parts of loads that have not been proposed.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    /// The runs that have ended, in order.
    runs: VecDeque<Run>,
    /// The parts after them.
    open: Vec<Append>,
    /// The time since the last part, if that has announced a successor.
    last_arrival: Option<Stopwatch>,
    pace: LoadPace,
    is_timed: bool,
    next_id: u64,
}

/// Consecutive parts with one schema version and one routing.
#[derive(Debug)]
pub(super) struct Run {
    id: u64,
    pub(super) parts: Vec<Append>,
    is_encoding: bool,
    /// The events of all parts, unless they are logged as Arrow.
    pub(super) encoded: Option<EncodedRows>,
}

fn producer_of(part: &Append) -> Option<ProducerId> {
    part.part.producer.map(|stamp| stamp.producer)
}

fn schema_version(part: &Append) -> Option<u32> {
    part.rows.as_ref().map(|rows| version_of(rows.schema_ref()))
}

/// Returns true if these parts are large enough to be encoded together.
fn are_worth_encoding(parts: &[Append]) -> bool {
    let events = parts.iter().filter_map(|part| part.rows.as_ref()).map(|rows| rows.num_rows());
    ENCODED_EVENTS_MIN <= events.sum::<usize>()
        || ENCODED_BYTES_MIN <= parts.iter().map(|part| part.bytes).sum::<usize>()
}

impl Run {
    /// Returns true if the run has a part of the same producer as `other`.
    pub(super) fn shares_producer(&self, other: &Append) -> bool {
        self.parts.iter().any(|part| producer_of(part) == producer_of(other))
    }
}

impl Gathering {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.open.is_empty()
    }

    pub(super) fn count(&self) -> usize {
        self.open.len() + self.runs.iter().map(|run| run.parts.len()).sum::<usize>()
    }

    /// Removes and returns all parts in order.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Append> + use<> {
        let ended = std::mem::take(&mut self.runs).into_iter().flat_map(|run| run.parts);
        ended.chain(std::mem::take(&mut self.open))
    }

    /// Removes the first run, if it is ready and `may_go` accepts it.
    pub(super) fn take_ready(&mut self, may_go: impl FnOnce(&Run) -> bool) -> Option<Run> {
        let first = self.runs.front()?;
        if first.is_encoding || !may_go(first) { None } else { self.runs.pop_front() }
    }

    fn has_producer_of(&self, other: &Append) -> bool {
        self.open.iter().any(|part| producer_of(part) == producer_of(other))
            || self.runs.iter().any(|run| run.shares_producer(other))
    }

    /// Returns the number of open parts that must form a run before `next` is added.
    fn due_before(&self, next: &Append) -> usize {
        let versions = self.open.iter().find_map(schema_version).zip(schema_version(next));
        let differs = versions.is_some_and(|(open, next)| open != next)
            || self.open.last().is_some_and(|last| last.routing != next.routing);
        if differs || self.open.len() == RUN_PARTS_MAX || RUN_BYTES_MAX / 2 < next.bytes {
            return self.open.len();
        }
        let mut bytes = next.bytes + self.open.iter().map(|part| part.bytes).sum::<usize>();
        if bytes <= RUN_BYTES_MAX {
            return 0;
        }
        let leading = self.open.iter().take_while(|part| {
            let is_taken = RUN_BYTES_MAX / 2 < bytes;
            bytes -= part.bytes;
            is_taken
        });
        leading.count()
    }
}

impl PartitionActor {
    /// Returns true if a part belongs to a load, or must wait behind one.
    pub(super) fn gathers(&self, part: &Append) -> bool {
        self.appends.gathering.has_producer_of(part)
            || part.is_followed
                && producer_of(part).is_some()
                && self.shell.leads()
                && !self.stream.definition.schema.is_table()
                && ENCODED_LOADS <= self.peers.cluster().known().version
    }

    /// Adds a part to the open run, and ends that if no other part follows.
    pub(super) fn gather(&mut self, part: Append) {
        self.end_run(self.appends.gathering.due_before(&part));
        let (gathering, is_followed) = (&mut self.appends.gathering, part.is_followed);
        gathering.open.push(part);
        if let Some(previous) = gathering.last_arrival {
            gathering.pace.record(previous.elapsed());
        }
        gathering.last_arrival = is_followed.then(Stopwatch::start);
        if !is_followed {
            self.end_run(self.appends.gathering.open.len());
        } else if !gathering.is_timed {
            self.end_run_when_quiet();
        }
    }

    /// Ends the open run if no part has come for a while, and otherwise looks again later.
    fn end_run_when_quiet(&mut self) {
        let gathering = &mut self.appends.gathering;
        let limit = match are_worth_encoding(&gathering.open) {
            true => QUIET_MIN,
            false => gathering.pace.quiet_time(),
        };
        let left = limit.saturating_sub(gathering.last_arrival.map_or(limit, |it| it.elapsed()));
        gathering.is_timed = !left.is_zero() && !gathering.open.is_empty();
        if gathering.is_timed {
            // The next part may shorten the limit.
            let wait = async move { tokio::time::sleep(left.min(QUIET_MIN)).await };
            self.mailbox.spawn(wait, |actor, ()| actor.end_run_when_quiet());
        } else {
            self.end_run(self.appends.gathering.open.len());
            self.propose_pending();
        }
    }

    /// Makes a run of the first `count` open parts, and starts to encode it if that pays.
    fn end_run(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        let (gathering, layout) = (&mut self.appends.gathering, self.log.layout());
        let parts = Vec::from_iter(gathering.open.drain(..count));
        let batches = Vec::from_iter(parts.iter().filter_map(|part| part.rows.clone()));
        // Only the present layout is known to have the Bloom filters that its version needs.
        let is_encoding = are_worth_encoding(&parts)
            && parts.iter().find_map(schema_version) == Some(layout.version());
        let id = gathering.next_id;
        gathering.next_id += 1;
        gathering.runs.push_back(Run { id, parts, is_encoding, encoded: None });
        if !is_encoding {
            return;
        }
        let group = self.log.group();
        let encoding = async move {
            let _place = ENCODERS.acquire().await;
            let encode = move || EncodedRows::encode(group, &batches, layout.filtered());
            let encoded = tokio::task::spawn_blocking(encode).await.ok()?;
            encoded.inspect_err(|error| tracing::warn!(%error, "cannot encode a load")).ok()
        };
        self.mailbox.spawn(encoding, move |actor, encoded| {
            // The parts may have gone to another owner meanwhile.
            if let Some(run) = actor.appends.gathering.runs.iter_mut().find(|run| run.id == id) {
                (run.is_encoding, run.encoded) = (false, encoded);
                actor.propose_pending();
            }
        });
    }
}
