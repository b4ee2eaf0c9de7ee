//! The owner's commands that drop expired segments and record the events that are exempt from the
//! bound on event times.

use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::meta::version::RETENTION_EXEMPTIONS;
use alluvium_core::partition::Command;
use alluvium_core::partition::retention::{self, Exempt};

use super::PartitionActor;

/// The time after which the owner repeats an exempt command that has not been applied.
const EXEMPT_RETRY: Duration = Duration::from_secs(1);

impl PartitionActor {
    /// Proposes a later start when old segments have outlived the stream's retention or exceed
    /// its size, or after DeleteRecords.
    pub(super) fn retain_if_due(&mut self) {
        let stream = self.log.stream();
        let keep = stream.definition.retention;
        if !stream.definition.expires() {
            return;
        }
        let Some(now) = self.peers.cluster().clock().for_expiry() else { return };
        let view = self.log.view();
        // Retain events that a fold or a dataflow has not made durable, regardless of age.
        let by_dataflows = self.peers.cluster().known().holds.first_held(stream.id, self.number);
        let held = self.log.held().into_iter().chain(by_dataflows).min().unwrap_or(view.end);
        let aged = view
            .segments
            .iter()
            .take_while(|segment| segment.end <= held)
            .map(|segment| segment.for_retention(stream.definition.stored_event_time()));
        let deleted = stream.definition.schema.deleted().of(self.number);
        let start = retention::start_after(self.start(), aged, keep, self.exempt(), &deleted, now);

        let sizes = view.segments.iter().map(|segment| segment.parquet_bytes());
        let bytes_max = stream.definition.schema.topic().retention_bytes();
        let excess =
            &view.segments[..bytes_max.map_or(0, |max| retention::count_beyond(sizes, max))];
        let by_size = excess.iter().map(|segment| segment.end).rfind(|end| *end <= held);
        let requested = self.peers.cluster().known().holds.cleanup(stream.id, self.number).start;
        self.delete_before(start.max(by_size.unwrap_or_default()).max(requested.min(held)));
    }

    /// Records that the events up to here are exempt and later ones are not, if the stream is from
    /// an older release and every member understands the command.
    pub(super) fn record_exempt_if_due(&mut self) {
        let is_due = self.has_unrecorded_exempt()
            && RETENTION_EXEMPTIONS <= self.peers.cluster().known().version
            && self.exempt_proposed.as_ref().is_none_or(|since| EXEMPT_RETRY < since.elapsed());
        // A new leader counts as changing its members until it has applied the log that it found,
        // which may still hold exempt events.
        if !is_due || !self.shell.leads() || self.shell.status().changing {
            return;
        }
        let stream = self.log.stream();
        let view = self.log.view();
        let newest =
            stream.definition.stored_event_time().and_then(|name| view.newest_event_time(name));
        let exempt =
            newest.map_or(Exempt::NONE, |newest_event| Exempt { end: view.end, newest_event });
        let now = self.peers.cluster().clock().physical();
        if now.after(retention::AHEAD_MAX) < exempt.newest_event {
            tracing::warn!(
                stream = %stream.definition.name,
                partition = %self.number,
                end_offset = exempt.end.0,
                "events of an older release are dated far ahead; retention keeps them and all \
                 later events until those dates have expired; see docs/OPERATIONS.md"
            );
        }
        self.exempt_proposed = Some(Stopwatch::start());
        self.propose_own(&Command::Exempt(exempt));
    }

    /// Returns the exempt events. Until their end is recorded, that is all events.
    fn exempt(&self) -> Exempt {
        let unrecorded = if self.has_unrecorded_exempt() { Exempt::ALL } else { Exempt::NONE };
        self.shell.machine().exempt().unwrap_or(unrecorded)
    }

    fn has_unrecorded_exempt(&self) -> bool {
        self.stream.definition.event_time.is_some()
            && self.shell.machine().exempt().is_none()
            && Some(self.stream.id) <= self.peers.cluster().known().last_exempt_stream
    }
}
