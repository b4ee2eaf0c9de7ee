//! A partition's steps in the growth of its stream (ADR 0032).
//!
//! A parent refuses the writes of the former routing, and its children then inherit its producers.
//! A batch that is sent again is thus a duplicate in a child exactly if it is one in the parent.

use super::producers::Producers;
use super::state::Partition;
use crate::codec::{Malformed, Reader, Writer};
use crate::growth::Routing;
use crate::ids::Offset;
use crate::time::Time;

/// The last growth in which a partition has taken part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Split {
    /// The earliest routing that the partition accepts.
    pub routing: Routing,
    /// The offset after the events of all earlier routings, once none of those is staged.
    pub end: Option<Offset>,
}

/// The state of a parent at its split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parent {
    /// The new routing.
    pub routing: Routing,
    /// The split.
    pub end: Offset,
    time: Time,
    producers: Producers,
}

impl Partition {
    /// Returns the earliest routing that the partition accepts.
    #[must_use]
    pub fn routing(&self) -> Routing {
        self.split.routing
    }

    /// Returns what its children inherit, once the partition has split for this routing.
    #[must_use]
    pub fn as_parent(&self, routing: Routing) -> Option<Parent> {
        let end = self.split.end.filter(|_| self.split.routing == routing)?;
        Some(Parent { routing, end, time: self.time, producers: self.producers.for_child() })
    }

    /// Applies [`super::Command::Split`]. A load may take long, so it ends first.
    pub(super) fn split(&mut self, routing: Routing, now: Time) {
        self.time = self.time.max(now);
        if self.split.routing < routing && self.transactions.load().is_none() {
            self.split = Split { routing, end: None };
        }
        if self.split.routing == routing && self.transactions.lowest_bid().is_none() {
            self.split.end.get_or_insert(self.end);
        }
    }

    /// Applies [`super::Command::Inherit`]. All events of the child will be later than the split.
    pub(super) fn inherit(&mut self, parent: Parent) {
        if self.split.routing < parent.routing {
            self.split = Split { routing: parent.routing, end: Some(self.end) };
            self.time = self.time.max(parent.time.next());
            self.producers = parent.producers;
        }
    }
}

impl Split {
    pub(super) fn encode(self, writer: &mut Writer) {
        writer.u32(self.routing.0);
        writer.flag(self.end.is_some());
        self.end.iter().for_each(|end| writer.u64(end.0));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Split, Malformed> {
        let routing = Routing(reader.u32()?);
        Ok(Split { routing, end: reader.flag()?.then(|| reader.u64().map(Offset)).transpose()? })
    }
}

impl Parent {
    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.u32(self.routing.0);
        writer.u64(self.end.0);
        writer.i64(self.time.0);
        self.producers.encode(writer);
        writer.flag(self.producers.keeps_named);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Parent, Malformed> {
        let routing = Routing(reader.u32()?);
        let end = Offset(reader.u64()?);
        let time = Time(reader.i64()?);
        let mut producers = Producers::decode(reader)?;
        producers.keeps_named = reader.flag()?;
        Ok(Parent { routing, end, time, producers })
    }
}
