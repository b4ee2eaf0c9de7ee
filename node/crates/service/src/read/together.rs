//! Pins several streams at one cut.
//!
//! Each partition is first pinned on its own. Only those whose ends are not in the cut are pinned
//! again, so streams without transactions need no further request.

use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::slice::Slice;
use alluvium_core::stream::Frontier;
use alluvium_formats::layout::Layout;
use alluvium_query::host::{Freshness, HostError, PartitionPin};
use alluvium_runtime::error::ReadError;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::partition::PartitionHandle;
use futures::future::try_join_all;

use super::cut::{self, CutError, Point};
use super::pin::{self, PinError};

/// A stream to pin.
pub(crate) struct Source {
    pub served: Arc<ServedStream>,
    /// The layout against which the statement was planned.
    pub layout: Arc<Layout>,
    /// The slices whose partitions are pinned.
    pub slices: Vec<Slice>,
}

/// Returns the pins of each stream. A stream with an exact frontier is not a part of the cut.
pub(crate) async fn pin_together(
    sources: &[Source],
    freshness: &Freshness,
) -> Result<Vec<Vec<PartitionPin>>, CutError> {
    let requests = Vec::from_iter(sources.iter().map(|source| source.pin_each(freshness)));
    let mut all = try_join_all(requests).await?;

    // Find the releases that each pin includes.
    let mut members = Vec::new();
    let mut points = Vec::new();
    for (source, pins) in sources.iter().zip(&mut all) {
        if freshness.is_exact(source.served.stream.id) {
            continue;
        }
        for pin in pins {
            let handle = &source.served.partitions[pin.partition.0 as usize];
            points.push(cut::point(handle, pin.end).await?);
            members.push((source, pin));
        }
    }

    // Where the freshness allows it, leave out the releases that would need a request to an owner.
    let complete = points.iter().map(|point| point.boundary.complete).min().unwrap_or_default();
    for ((source, pin), point) in members.iter().zip(&mut points) {
        if complete < point.boundary.shared
            && pin.remote.is_none()
            && let Some(floor) = source.floor(point.handle, freshness)
        {
            let known = point.handle.end_here_at(complete).unwrap_or_default();
            let floor = floor.max(known).max(pin.start).min(pin.end);
            *point = cut::point(point.handle, floor).await?;
        }
    }

    // Move the pins to the cut.
    cut::extend(&mut points).await?;
    let mut moves = Vec::new();
    for ((source, pin), point) in members.into_iter().zip(points) {
        if pin.end != point.end {
            moves.push(source.move_pin(pin, point));
        }
    }
    try_join_all(moves).await?;
    for (source, pins) in sources.iter().zip(&all) {
        source.check_growth(pins)?;
    }
    Ok(all)
}

impl Source {
    async fn pin_each(&self, freshness: &Freshness) -> Result<Vec<PartitionPin>, CutError> {
        let is_read = |number| self.slices.iter().any(|slice| slice.reads(number));
        let handles = Vec::from_iter(self.served.partitions.iter().filter(|it| is_read(it.number)))
            .into_iter();
        let pins = handles.map(|handle| pin::pin(&self.served, &self.layout, handle, freshness));
        try_join_all(pins).await.map_err(|error| self.failed(error))
    }

    /// Fails if the pins show a growth that this node's catalog did not have yet.
    fn check_growth(&self, pins: &[PartitionPin]) -> Result<(), CutError> {
        let routed = self.served.stream.definition.routed_partitions();
        let is_early = pins.iter().any(|pin| routed <= pin.partition.0 && pin.end != Offset::ZERO);
        if is_early || self.served.is_outgrown() {
            Err(self.failed(PinError::Moved))
        } else {
            Ok(())
        }
    }

    /// Returns the earliest end that a read accepts, if it sets one. A read that does not name a
    /// partition gets all that the replica has, so that it makes progress when it is repeated.
    fn floor(&self, handle: &PartitionHandle, freshness: &Freshness) -> Option<Offset> {
        let stream = &self.served.stream;
        if let Freshness::AtLeast(frontiers) = freshness {
            let (_, frontier) = frontiers.iter().find(|(id, _)| *id == stream.id)?;
            let named = frontier.0.get(&handle.number).copied()?;
            return Some(named.max(handle.read_floor()));
        }
        pin::required_offset(stream, handle, freshness)
    }

    async fn move_pin(&self, pinned: &mut PartitionPin, to: Point<'_>) -> Result<(), CutError> {
        if pinned.remote.is_some() {
            pinned.end = to.end;
            return Ok(());
        }
        let stream = &self.served.stream;
        let partition = pinned.partition;
        let exact = Freshness::AsOf(vec![(stream.id, Frontier([(partition, to.end)].into()))]);
        match pin::pin(&self.served, &self.layout, to.handle, &exact).await {
            Ok(moved) if moved.start == pinned.start => {
                *pinned = moved;
                Ok(())
            }
            // Retention or compaction has discarded events since the cut was chosen.
            Ok(_) | Err(PinError::Host(HostError::OutOfRange { .. })) => {
                Err(CutError::new(to.handle, &ReadError::Moved { partition }))
            }
            Err(error) => Err(self.failed(error)),
        }
    }

    fn failed(&self, error: PinError) -> CutError {
        let is_transient = matches!(error, PinError::Moved);
        CutError { is_transient, error: error.into_host(&self.served) }
    }
}
