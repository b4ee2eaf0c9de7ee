//! Keeps reads out of the changes that a source writes in parts (ADR 0017).
//!
//! A gate closes in the catalog before the first hidden event is appended. A catalog that has
//! caught up after a read's offsets were chosen therefore knows whether they are hidden.

use alluvium_core::foreign::replication::Admission;
use alluvium_core::meta::version::SCHEMA_SOURCES;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_dataflow::maintainer::ends;
use alluvium_query::host::{CutRead, CutSource, Freshness, HostError, PartitionPin};

use super::NodeHost;

/// The most cuts that a read takes. It needs another only if a gate has moved meanwhile.
const CUTS_MAX: usize = 16;

impl NodeHost {
    pub(super) async fn pin_within_gates(
        &self,
        streams: &[&Stream],
        mut freshness: &Freshness,
    ) -> Result<Vec<Vec<PartitionPin>>, HostError> {
        'cut: for _ in 0..CUTS_MAX {
            let mut pins = self.pin_at_cut(streams, freshness).await?;
            let mut reads = Vec::new();
            for (index, stream) in streams.iter().enumerate() {
                if !freshness.is_exact(stream.id) && self.has_gate(stream) {
                    reads.push((index, *stream, ends(&pins[index])));
                }
            }
            let is_fresh = matches!(freshness, Freshness::Linearizable | Freshness::AsOf(_));
            for (index, admission) in self.admit(reads, is_fresh).await? {
                match admission {
                    Admission::Granted => {}
                    Admission::Limited(frontier) => {
                        let exact = Freshness::AsOf(vec![(streams[index].id, frontier)]);
                        pins[index] =
                            self.pin_at_cut(&[streams[index]], &exact).await?.swap_remove(0);
                    }
                    Admission::Behind(_) => {
                        if !is_fresh {
                            freshness = &Freshness::Linearizable;
                        }
                        continue 'cut;
                    }
                }
            }
            return Ok(pins);
        }
        Err(moving())
    }

    pub(super) async fn read_within_gates(
        &self,
        sources: &[CutSource],
    ) -> Result<Vec<CutRead>, HostError> {
        let mut sources = std::borrow::Cow::Borrowed(sources);
        for _ in 0..CUTS_MAX {
            let mut cut = self.read_at_cut(&sources).await?;
            let mut reads = Vec::new();
            for (index, source) in sources.iter().enumerate() {
                if self.has_gate(&source.stream) {
                    reads.push((index, source.stream.as_ref(), cut[index].frontier.clone()));
                }
            }
            let admissions = self.admit(reads, false).await?;
            let mut is_behind = false;
            for (index, admission) in admissions {
                match admission {
                    Admission::Granted => {}
                    Admission::Limited(frontier) => cut[index].frontier = frontier,
                    Admission::Behind(floor) => {
                        let source = &mut sources.to_mut()[index];
                        source.freshness = Freshness::AtLeast(vec![(source.stream.id, floor)]);
                        is_behind = true;
                    }
                }
            }
            if !is_behind {
                return Ok(cut);
            }
        }
        Err(moving())
    }

    pub(super) fn has_gate(&self, stream: &Stream) -> bool {
        let known = self.cluster.known();
        stream.definition.schema.is_table()
            && SCHEMA_SOURCES <= known.version
            && known.foreign.values().any(|source| source.replicates(&stream.definition.name))
    }

    /// Decides on the numbered reads of one cut, by one version of the catalog.
    async fn admit(
        &self,
        reads: Vec<(usize, &Stream, Frontier)>,
        is_fresh: bool,
    ) -> Result<Vec<(usize, Admission)>, HostError> {
        if reads.is_empty() {
            return Ok(Vec::new());
        }
        // Tables without new events need no request, unless a gate may have opened.
        let is_checked = {
            let checked = self.checked_ends.lock();
            reads.iter().all(|(_, table, read)| checked.get(&table.id) == Some(read))
        };
        let admissions = self.admissions(&reads);
        let is_granted = admissions.iter().all(|(_, admission)| *admission == Admission::Granted);
        if is_checked && (is_granted || !is_fresh) {
            return Ok(admissions);
        }
        if self.meta.catch_up().await.is_err() {
            let retried = self.meta.catch_up().await;
            retried.map_err(|error| HostError::Unavailable { reason: error.to_string() })?;
        }
        let admissions = self.admissions(&reads);
        self.checked_ends.lock().extend(reads.into_iter().map(|(_, table, read)| (table.id, read)));
        Ok(admissions)
    }

    fn admissions(&self, reads: &[(usize, &Stream, Frontier)]) -> Vec<(usize, Admission)> {
        let mut admissions = Vec::new();
        for source in self.cluster.known().foreign.values() {
            for (index, table, read) in reads {
                let status = source.replication.tables.get(&table.definition.name);
                admissions.extend(status.map(|status| (*index, status.gate.admit(read))));
            }
        }
        admissions
    }
}

fn moving() -> HostError {
    HostError::Unavailable { reason: "a source keeps replacing the table's rows; try again".into() }
}
