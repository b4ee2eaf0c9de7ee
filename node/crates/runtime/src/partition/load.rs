//! Keeps the events of a [load](alluvium_core::transaction::Load) in the store, unseen by readers.

use alluvium_core::partition::{LoadChange, Release};
use alluvium_formats::columns;

use super::PartitionActor;

impl PartitionActor {
    /// Carries out the steps of transactions that an entry has applied.
    pub(super) fn transacted(&mut self, load: &[LoadChange], releases: &[Release]) {
        for change in load {
            match change {
                LoadChange::Staged(piece) if piece.first < piece.end => {
                    let events = self.decode(piece);
                    self.observe_events(&events, piece);
                    let rows = columns::with_hidden(&events, piece.first, piece.appended_at);
                    self.log.add_to_load(piece.first, piece.appended_at, rows).expect(
                        "the pieces of a load follow each other and have the table's schema",
                    );
                }
                LoadChange::Staged(_) => {}
                LoadChange::Discarded => self.log.discard_load(),
            }
        }
        for Release { loaded, pieces, .. } in releases {
            if !loaded.is_empty() {
                self.log.release_load(loaded.end).expect("the store has all pieces of the load");
                self.metrics.append_applied(loaded.end.since(loaded.start));
                self.advanced.send_replace(loaded.end);
            }
            pieces.iter().for_each(|piece| self.appended(None, piece));
        }
    }
}
