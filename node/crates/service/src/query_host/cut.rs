//! Reads the folds of several streams at one cut.

use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::stream::Frontier;
use alluvium_query::host::{CutRead, CutSource, HostError};
use alluvium_runtime::ingest::streams::ServedStream;
use futures::future::try_join_all;

use super::NodeHost;
use super::views::finish_all;
use crate::read::cut::{self, Point};
use crate::read::pin::required_offset;
use crate::view::holds::{Holds, points_of};
use crate::view::partitions::{self, Retries, ViewPartitionError};

impl NodeHost {
    pub(super) async fn read_at_cut(
        &self,
        sources: &[CutSource],
    ) -> Result<Vec<CutRead>, HostError> {
        for source in sources {
            self.learn_partitions(&source.freshness).await;
        }
        let mut tries = Retries::default();
        loop {
            match self.try_read_at_cut(sources, &tries).await {
                Ok(reads) => return Ok(reads),
                Err(error) => tries.after(error).await?,
            }
        }
    }

    async fn try_read_at_cut(
        &self,
        sources: &[CutSource],
        tries: &Retries,
    ) -> Result<Vec<CutRead>, ViewPartitionError> {
        // The points of all streams are in one list, in which each stream has a range.
        let mut streams = Vec::new();
        let mut folded = Vec::new();
        let mut count = 0;
        for source in sources {
            let served = self.served(&source.stream)?;
            if !source.folds.is_empty() {
                folded.extend(served.partitions.iter().map(Arc::clone));
            }
            let range = count..count + served.partitions.len();
            count = range.end;
            streams.push((source, served, range));
        }
        let floors =
            Vec::from_iter(streams.iter().map(|(source, served, _)| floor(source, served)));
        let mut points = try_join_all(floors).await?.concat();

        // Read the folds.
        let mut holds = None;
        if tries.torn != 0 {
            holds = Some(Holds::place(tries, &folded, &mut points).await?);
        }
        let mut reads = Vec::new();
        for (source, served, range) in &streams {
            let ends = cut::ends(&points[range.clone()]);
            reads.push(self.gather(served, &source.folds, &source.freshness, ends));
        }
        let gathered = try_join_all(reads).await?;

        // Take the cut that includes the folds. It must not go beyond any of them.
        for ((_, served, range), folds) in streams.iter().zip(&gathered) {
            if let Some(fold) = folds.first() {
                points[range.clone()].copy_from_slice(&points_of(served, fold)?);
            }
        }
        drop(holds);
        cut::extend(&mut points).await?;
        let mut found = Vec::new();
        for ((_, _, range), folds) in streams.iter().zip(gathered) {
            let frontier = frontier(&points[range.clone()]);
            if folds.iter().any(|fold| fold.frontier != frontier) {
                return Err(ViewPartitionError::Torn);
            }
            found.push(CutRead { frontier, folds: finish_all(folds).await? });
        }
        Ok(found)
    }
}

/// Returns the earliest points that are fresh enough.
async fn floor<'a>(
    source: &CutSource,
    served: &'a ServedStream,
) -> Result<Vec<Point<'a>>, ViewPartitionError> {
    let known: Option<Vec<Offset>> = served
        .partitions
        .iter()
        .map(|handle| required_offset(&served.stream, handle, &source.freshness))
        .collect();
    let ends = match known {
        Some(ends) if source.folds.is_empty() => ends,
        Some(_) | None => partitions::ends(served, &source.freshness).await?,
    };
    Ok(cut::points(served, &ends).await?)
}

fn frontier(points: &[Point<'_>]) -> Frontier {
    Frontier(points.iter().map(|point| (point.handle.number, point.end)).collect())
}
