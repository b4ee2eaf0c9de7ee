//! The functions whose value follows from the position of a row and of its peers.

use alluvium_views::dataflow::{ColumnReader, PartitionRows, StreamError};
use datafusion::common::ScalarValue;

use super::bounds::Peers;
use super::{OverPartition, RowFunction};

#[derive(Clone, Copy)]
pub(super) enum Formula {
    RowNumber,
    Rank,
    DenseRank,
    PercentRank,
    CumulativeShare,
    /// `ntile` with this number of tiles.
    Tile(u64),
}

pub(super) struct Ranking {
    formula: Formula,
    current: Peers,
    next_group: Peers,
    last: ColumnReader,
}

impl Ranking {
    pub fn new(function: &OverPartition, formula: Formula) -> Ranking {
        Ranking {
            formula,
            current: Peers::new(function),
            next_group: Peers::new(function),
            last: ColumnReader::new(Vec::new()),
        }
    }
}

impl RowFunction for Ranking {
    fn value(
        &mut self,
        rows: &mut PartitionRows<'_>,
        row: u64,
    ) -> Result<ScalarValue, StreamError> {
        self.current.move_to(rows, row)?;
        let ordinal = |index: u64| ScalarValue::from(index.cast_signed() + 1);
        let share = |part: u64, whole: u64| ScalarValue::from(part as f64 / whole.max(1) as f64);
        Ok(match self.formula {
            Formula::RowNumber => ordinal(row),
            Formula::Rank => ordinal(self.current.first),
            Formula::DenseRank => ordinal(self.current.group),
            Formula::PercentRank => share(self.current.first, self.last.limit(rows, u64::MAX)? - 1),
            Formula::CumulativeShare => share(
                self.next_group.start_of(rows, self.current.group + 1)?,
                self.last.limit(rows, u64::MAX)?,
            ),
            Formula::Tile(tiles) => {
                // The rows that are left over go to the first tiles, one to each.
                let count = self.last.limit(rows, u64::MAX)?;
                let size = count / tiles;
                let left_over = count % tiles;
                let tile = row / (size + 1);
                ordinal(if tile < left_over { tile } else { (row - left_over) / size })
            }
        })
    }
}
