//! Watermarks, and the gate at which late events expire.
//!
//! Each partition has its own watermark, as in a fold, and its own *horizon* behind that:
//!
//! ```text
//! watermark = newest event time − lateness          horizon = watermark − final_after
//! ```
//!
//! An event that is older than the horizon of its partition *expires*: it is counted, and has no
//! other effect. That depends only on the earlier events of the same log, so neither the order of
//! the partitions nor the division into steps shows. The horizon of the view is the lowest of all.
//! No later event passes a gate with a time before it, which is what [`super::expiry`] relies on.
//!
//! A partition that has been silent for `idle_after` follows the clock: at a time `t`, it counts as
//! having an event of `t − idle_after`. For an event, `t` is its append time. For the view, it is a
//! [closed](Closed) time. No later event has an earlier append time, so the two agree.
//!
//! A partition that the stream has gained starts with the mark that its parent had at the split.
//!
//! A gate that is [added later](super::succession) has not seen the first events of its logs. It
//! takes over the marks of an older gate at fixed offsets. From there, both admit the same events.
//!
//! Layout of [`Marks`], in the notation of [`alluvium_core::codec`]:
//!
//! ```text
//! expired u64 | watermark | horizon | swept | since i64 | until i64
//! | list of (node u16 | partition u32 | newest | appended at i64)
//! watermark, horizon, swept, newest: has time flag | time i64
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::time::Time;
use arrow::array::{Array, AsArray};
use arrow::datatypes::{Int32Type, Int64Type, TimestampMicrosecondType};
use arrow::error::ArrowError;

use super::changes::Changes;
use super::graph::{Graph, NodeId, Operator};
use super::progress::Progress;
use crate::fold::watermark::{allowance, mark};

/// The options of a view that decide its watermarks and horizons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delays {
    /// The distance from the newest event time to the watermark.
    pub lateness: Duration,
    /// The distance from the watermark to the horizon.
    pub final_after: Duration,
    /// The silence after which a partition follows the clock.
    pub idle_after: Option<Duration>,
}

/// Passes on the events of a stream that have not expired.
#[derive(Debug)]
pub struct Gate {
    /// The options of the view.
    pub delays: Delays,
    /// The number of partitions of the stream.
    pub partitions: u32,
    /// The parent and the split of each partition that the stream has gained.
    pub parents: BTreeMap<u32, (u32, Offset)>,
    /// The columns of the event time, the partition, the offset and the append time.
    pub columns: [usize; 4],
    /// False if an earlier gate counts the expired events of the same stream.
    pub counts: bool,
    /// If the gate is that of a view which the dataflow reads, the creation of that view. It takes
    /// the place of [`Closed::since`].
    pub view_created_at: Option<Time>,
    /// It is empty unless the gate was added later.
    pub handover: Handover,
}

/// For each partition, an offset and the mark that an older gate had before it.
#[derive(Debug, Default)]
pub struct Handover(BTreeMap<u32, (Offset, PartitionMark)>);

/// The period in which the silence of partitions counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Closed {
    /// The creation of the view. A partition without events has been silent since then.
    pub since: Time,
    /// A time before which the copy has all events that its streams will ever have.
    pub until: Time,
}

/// The position of a dataflow in event time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// The number of events that have expired.
    pub expired: u64,
    /// The lowest watermark, once every partition has one.
    pub watermark: Option<Time>,
    /// The lowest horizon.
    pub horizon: Option<Time>,
    /// No schedule has an entry that is due before this.
    pub(super) swept: Option<Time>,
    /// It stays at its default unless the view has `idle_after`.
    pub closed: Closed,
    /// The partitions that have had events, by the node of their gate and their number.
    partitions: BTreeMap<(u16, u32), PartitionMark>,
}

/// What a gate remembers of the events of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PartitionMark {
    /// The newest event time that counts.
    newest: Option<Time>,
    /// The append time of the last event.
    appended_at: Time,
}

/// The watermark and the horizon of one partition at one gate.
struct Position {
    gate: NodeId,
    partition: u32,
    watermark: Option<Time>,
    horizon: Option<Time>,
}

impl PartitionMark {
    fn latest(self, other: PartitionMark) -> PartitionMark {
        let appended_at = self.appended_at.max(other.appended_at);
        PartitionMark { newest: self.newest.max(other.newest), appended_at }
    }
}

impl Gate {
    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        let Delays { lateness, final_after, idle_after } = self.delays;
        let idle_after = idle_after.map_or("none".to_owned(), |it| it.as_micros().to_string());
        let delays = format!("{} {} {idle_after}", lateness.as_micros(), final_after.as_micros());
        let first_partitions = self.partitions as usize - self.parents.len();
        format!("gate {} of {first_partitions} after {delays}", self.columns[0])
    }

    /// Moves the marks of the partitions past some events, and returns those that have not expired.
    pub(super) fn apply(
        &self,
        node: u16,
        events: &Changes,
        marks: &mut Marks,
    ) -> Result<Changes, ArrowError> {
        let [times, partitions, offsets, appended] = self.columns.map(|it| events.rows.column(it));
        let times = times.as_primitive::<TimestampMicrosecondType>();
        let partitions = partitions.as_primitive::<Int32Type>();
        let offsets = offsets.as_primitive::<Int64Type>();
        let appended = appended.as_primitive::<TimestampMicrosecondType>();

        // A step gets its events in any order, but each is judged by those before it in its log.
        let mut order = Vec::from_iter(0..events.len());
        order.sort_unstable_by_key(|row| (partitions.value(*row), offsets.value(*row)));

        let delay = self.delays.lateness.saturating_add(self.delays.final_after);
        let allowance = allowance(delay);
        let mut kept = Vec::with_capacity(order.len());
        for log in order.chunk_by(|one, other| partitions.value(*one) == partitions.value(*other)) {
            let key = (node, partitions.value(log[0]).cast_unsigned());
            let mut known = marks.partition(self, key);
            let handover = self.handover.0.get(&key.1);

            // A gate that has missed the first events must not take them for a silence.
            let offset = offsets.value(log[0]).cast_unsigned();
            let is_before_handover = handover.is_some_and(|(first, _)| offset < first.0);
            if is_before_handover && offset != 0 && !marks.partitions.contains_key(&key) {
                known.appended_at = Time(appended.value(log[0]));
            }
            let mut children = self.children_of(key.1);
            for &row in log {
                let offset = Offset(offsets.value(row).cast_unsigned());
                while let Some((_, child)) = children.pop_if(|(split, _)| *split <= offset) {
                    marks.partitions.entry((node, child)).or_insert(known);
                }
                if let Some((first, older)) = handover
                    && first.0 <= offsets.value(row).cast_unsigned()
                {
                    known = known.latest(*older);
                }
                let appended_at = Time(appended.value(row));
                let newest = self.newest_at(known, appended_at);
                let time = times.is_valid(row).then(|| times.value(row));

                // The view's horizon is the higher one only if a log has broken the promise of a
                // closed time. The state that such an event needs may be gone.
                let horizon = newest.map(|newest| newest.before(delay)).max(marks.horizon);
                if time.is_none() || horizon <= time.map(Time) {
                    kept.push(row as u32);
                }
                let own = time.and_then(|time| mark(time, appended_at.0, allowance));
                known = PartitionMark { newest: newest.max(own.map(Time)), appended_at };
            }
            marks.partitions.insert(key, known);
        }

        if self.counts {
            marks.expired += (events.len() - kept.len()) as u64;
        }
        if kept.len() == events.len() { Ok(events.clone()) } else { events.take(&kept) }
    }

    /// Returns those of some events that it has had before which would not expire if they came now.
    /// The state that the others need may be freed.
    pub(super) fn apply_again(
        &self,
        node: u16,
        events: &Changes,
        marks: &Marks,
    ) -> Result<Changes, ArrowError> {
        let [times, partitions, ..] = self.columns.map(|it| events.rows.column(it));
        let times = times.as_primitive::<TimestampMicrosecondType>();
        let partitions = partitions.as_primitive::<Int32Type>();

        let delay = self.delays.lateness.saturating_add(self.delays.final_after);
        let mut kept = Vec::with_capacity(events.len());
        for row in 0..events.len() {
            let known = marks.partition(self, (node, partitions.value(row).cast_unsigned()));
            let newest = self.newest_at(known, marks.closed.until);
            let horizon = newest.map(|newest| newest.before(delay)).max(marks.horizon);
            if times.is_null(row) || horizon <= Some(Time(times.value(row))) {
                kept.push(row as u32);
            }
        }
        events.take(&kept)
    }

    /// Returns the split and the number of each child of a partition, the newest first.
    fn children_of(&self, partition: u32) -> Vec<(Offset, u32)> {
        let children = self.parents.iter().rev().filter(|(_, (parent, _))| *parent == partition);
        children.map(|(child, (_, split))| (*split, *child)).collect()
    }

    /// Returns the newest event time of a partition that has had no further event until `time`.
    fn newest_at(&self, known: PartitionMark, time: Time) -> Option<Time> {
        let idle_after = self.delays.idle_after;
        let elapsed = idle_after.filter(|idle_after| known.appended_at.after(*idle_after) <= time);
        known.newest.max(elapsed.map(|idle_after| time.before(idle_after)))
    }
}

impl Graph {
    /// Returns true if the graph has a horizon, before which events expire.
    #[must_use]
    pub fn has_horizon(&self) -> bool {
        self.gates().next().is_some()
    }

    /// Returns true if the graph contains another view that has a horizon.
    #[must_use]
    pub fn reads_view_with_horizon(&self) -> bool {
        self.gates().any(|(_, gate)| gate.view_created_at.is_some())
    }

    /// Returns true if the horizon can move without an event.
    #[must_use]
    pub fn has_idle_after(&self) -> bool {
        self.gates().any(|(_, gate)| gate.delays.idle_after.is_some())
    }

    /// Lets the gates after the first `kept` nodes take over from those among them, whose position
    /// was `cut`. `streams` has the stream of each source.
    pub fn hand_over(&mut self, kept: usize, streams: &[StreamId], cut: &Progress) {
        let stream_of = |gate: u16| streams[self.source_of(gate.into())];
        let mut handovers = Vec::new();
        for (node, gate) in self.gates().filter(|(node, _)| kept <= usize::from(*node)) {
            // Gates with the same stream and options have the same marks.
            let stream = stream_of(node);
            let older = self.gates().find(|(other, older)| {
                usize::from(*other) < kept
                    && stream_of(*other) == stream
                    && older.delays == gate.delays
                    && older.view_created_at == gate.view_created_at
            });
            let Some((older, _)) = older else { continue };
            let mut handover = Handover::default();
            for (&(_, partition), known) in
                cut.marks.partitions.range((older, 0)..=(older, u32::MAX))
            {
                let first = cut.next(stream, PartitionNumber(partition));
                handover.0.insert(partition, (first, *known));
            }
            handovers.push((usize::from(node), handover));
        }
        for (node, handover) in handovers {
            if let Operator::Gate(gate) = &mut self.nodes[node].operator {
                gate.handover = handover;
            }
        }
    }

    /// Returns the index of the source whose events a gate gets.
    fn source_of(&self, gate: NodeId) -> usize {
        let Operator::Source(source) = self.nodes[self.nodes[gate].inputs[0]].operator else {
            unreachable!("a gate follows a source")
        };
        source
    }

    fn gates(&self) -> impl Iterator<Item = (u16, &Gate)> {
        (0..).zip(&self.nodes).filter_map(|(id, node)| match &node.operator {
            Operator::Gate(gate) => Some((id, gate)),
            _ => None,
        })
    }
}

impl Marks {
    fn partition(&self, gate: &Gate, key: (u16, u32)) -> PartitionMark {
        let since = gate.view_created_at.unwrap_or(self.closed.since);
        let empty = PartitionMark { newest: None, appended_at: since };
        // A child gets a mark of its own before its parent passes the split.
        let inherited = || Some(self.partition(gate, (key.0, gate.parents.get(&key.1)?.0)));
        self.partitions.get(&key).copied().or_else(inherited).unwrap_or(empty)
    }

    /// Returns the marks of each partition of each gate.
    fn positions(&self, graph: &Graph) -> Vec<Position> {
        let mut positions = Vec::new();
        for (node, gate) in graph.gates() {
            for partition in 0..gate.partitions {
                let newest =
                    gate.newest_at(self.partition(gate, (node, partition)), self.closed.until);
                let watermark = newest.map(|time| time.before(gate.delays.lateness));
                let horizon = watermark.map(|time| time.before(gate.delays.final_after));
                positions.push(Position { gate: usize::from(node), partition, watermark, horizon });
            }
        }
        positions
    }

    /// Moves the watermark and the horizon of the view to the lowest of its partitions.
    pub(super) fn advance(&mut self, graph: &Graph) {
        // A partition without a watermark sorts first, and leaves the view without one.
        let positions = self.positions(graph);
        let watermark = positions.iter().map(|it| it.watermark).min().flatten();
        let horizon = positions.iter().map(|it| it.horizon).min().flatten();
        self.watermark = self.watermark.max(watermark);
        self.horizon = self.horizon.max(horizon);
    }

    /// Adds what the gates of one shard have seen since it had the marks `before`.
    pub(super) fn add_shard(&mut self, before: &Marks, shard: &Marks) {
        self.expired += shard.expired - before.expired;
        let moved =
            shard.partitions.iter().filter(|(key, mark)| before.partitions.get(key) != Some(mark));
        self.partitions.extend(moved);
    }

    /// Moves to later marks. The next step finds what has become due.
    pub fn move_to(&mut self, later: &Marks) {
        *self = Marks { swept: self.swept, ..later.clone() };
    }

    /// Returns the marks of a state in which nothing is due.
    #[must_use]
    pub fn after_sweep(self) -> Marks {
        Marks { swept: self.horizon, ..self }
    }

    /// Returns the lowest horizon of the partitions whose events reach a node.
    pub(super) fn horizon_at(&self, graph: &Graph, node: NodeId) -> Option<Time> {
        // Each node comes after its inputs, so one pass backwards finds all that lead to it.
        let mut leads_there = vec![false; graph.nodes.len()];
        leads_there[node] = true;
        for id in (0..=node).rev() {
            if leads_there[id] {
                graph.nodes[id].inputs.iter().for_each(|input| leads_there[*input] = true);
            }
        }
        let positions = self.positions(graph).into_iter().filter(|it| leads_there[it.gate]);
        positions.map(|it| it.horizon).min().flatten().max(self.horizon)
    }

    /// Returns the partition with the lowest watermark: the index of its source, and its number.
    #[must_use]
    pub fn slowest_partition(&self, graph: &Graph) -> Option<(usize, u32)> {
        let slowest = self.positions(graph).into_iter().min_by_key(|it| it.watermark)?;
        Some((graph.source_of(slowest.gate), slowest.partition))
    }

    /// Returns the marks for a graph whose kept nodes have these former nodes.
    #[must_use]
    pub fn renumbered(&self, origins: &BTreeMap<NodeId, NodeId>) -> Marks {
        let mut partitions = BTreeMap::new();
        for (&node, &origin) in origins {
            let known = self.partitions.range((origin as u16, 0)..=(origin as u16, u32::MAX));
            partitions.extend(known.map(|((_, number), mark)| ((node as u16, *number), *mark)));
        }
        Marks { partitions, ..self.clone() }
    }

    /// Returns the marks for a graph with further gates, which have yet to see any event.
    pub(super) fn without_horizon(&self) -> Marks {
        let closed = Closed { since: self.closed.since, until: Time::default() };
        Marks { watermark: None, horizon: None, swept: None, closed, ..self.clone() }
    }

    /// Returns the marks for a graph that differs from `former` only in `idle_after`. A partition
    /// keeps what its silence has gained, so no horizon goes back.
    pub(super) fn for_other_idle_after(&self, former: &Graph, created_at: Time) -> Marks {
        let mut marks = Marks { swept: None, ..self.clone() };
        if marks.closed.since == Time::default() {
            marks.closed.since = created_at;
        }
        for (node, gate) in former.gates() {
            for partition in 0..gate.partitions {
                let known = self.partition(gate, (node, partition));
                let newest = gate.newest_at(known, self.closed.until);
                if newest != known.newest {
                    marks.partitions.insert((node, partition), PartitionMark { newest, ..known });
                }
            }
        }
        marks
    }

    /// Completes the handovers, once all gates have reached their offsets.
    pub(super) fn finish_handovers(&mut self, graph: &Graph) {
        for (node, gate) in graph.gates() {
            for (&partition, (_, older)) in &gate.handover.0 {
                let known = self.partition(gate, (node, partition));
                self.partitions.insert((node, partition), known.latest(*older));
            }
        }
    }

    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.expired);
        for time in [self.watermark, self.horizon, self.swept] {
            encode_time(writer, time);
        }
        writer.i64(self.closed.since.0);
        writer.i64(self.closed.until.0);
        writer.count(self.partitions.len());
        for ((node, partition), known) in &self.partitions {
            writer.u16(*node);
            writer.u32(*partition);
            encode_time(writer, known.newest);
            writer.i64(known.appended_at.0);
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Marks, Malformed> {
        let mut marks = Marks {
            expired: reader.u64()?,
            watermark: decode_time(reader)?,
            horizon: decode_time(reader)?,
            swept: decode_time(reader)?,
            closed: Closed { since: Time(reader.i64()?), until: Time(reader.i64()?) },
            partitions: BTreeMap::new(),
        };
        for _ in 0..reader.count(23)? {
            let key = (reader.u16()?, reader.u32()?);
            let newest = decode_time(reader)?;
            let appended_at = Time(reader.i64()?);
            marks.partitions.insert(key, PartitionMark { newest, appended_at });
        }
        Ok(marks)
    }
}

fn encode_time(writer: &mut Writer, time: Option<Time>) {
    writer.flag(time.is_some());
    writer.i64(time.unwrap_or_default().0);
}

fn decode_time(reader: &mut Reader<'_>) -> Result<Option<Time>, Malformed> {
    let has_time = reader.flag()?;
    let time = Time(reader.i64()?);
    Ok(has_time.then_some(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_keep_their_stored_form() {
        let marks = Marks {
            expired: 2,
            watermark: Some(Time(30)),
            horizon: Some(Time(20)),
            swept: None,
            closed: Closed { since: Time(5), until: Time(50) },
            partitions: [((1, 3), PartitionMark { newest: Some(Time(40)), appended_at: Time(41) })]
                .into(),
        };
        let word = |word: u64| word.to_le_bytes().to_vec();
        let time = |flag: u8, time: u64| [vec![flag], word(time)].concat();
        let head = [vec![4], vec![0; 24 + 5 * 4], time(0, 0)];
        let view = [word(2), time(1, 30), time(1, 20), time(0, 0), word(5), word(50)];
        let partitions = [vec![1, 0, 0, 0], vec![1, 0], vec![3, 0, 0, 0], time(1, 40), word(41)];
        let bytes = [head.concat(), view.concat(), partitions.concat()].concat();

        let progress = Progress { marks, ..Progress::default() };
        assert_eq!(progress.encode(), bytes);
        assert_eq!(Progress::decode(&bytes), Ok(progress));
        assert!((0..bytes.len()).all(|end| Progress::decode(&bytes[..end]).is_err()));
    }
}
