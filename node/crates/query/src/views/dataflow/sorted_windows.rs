//! Derives what the horizon frees in a window that is sorted by a time with a lag.
//!
//! Every later change lies at the late end of its partition, and so reads few of the earlier rows.

use alluvium_dataflow::bound::StateBound;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Extent, Functions, Lifetime, NodeId, Reach, SortKey};

use super::bounds::Bounds;
use super::builder::{Edge, unstorable};
use super::lags::is_time;

/// The rows that the functions of a window read for one row.
#[derive(Clone, Copy)]
pub(super) enum Reads {
    /// Those within a reach.
    Near(Reach),
    /// Those that come before it, and its peers.
    Earlier,
    /// The same, but from a subtotal on.
    Running,
    /// Any of its partition.
    All,
}

/// What the bounds need to know of a window.
pub(super) struct SortedWindow {
    pub partition: Vec<usize>,
    /// The first sort key.
    pub time: SortKey,
    pub reads: Reads,
    /// The number of leading columns of the input that the output has.
    pub shown: usize,
}

impl Reads {
    pub fn of(functions: &Functions) -> Reads {
        match functions {
            // A horizon frees by rows and by times, but not by groups or values.
            Functions::Frames(frames)
                if frames.reach.before.groups != 0
                    || frames.reach.after.groups != 0
                    || !frames.sparse_columns.is_empty() =>
            {
                Reads::All
            }
            Functions::Frames(frames) => Reads::Near(frames.reach),
            Functions::Ranks(_) => Reads::Earlier,
            Functions::Running(_) => Reads::Running,
            Functions::Others(_) => Reads::All,
        }
    }

    /// Returns by how many microseconds the rows that a change alters can be earlier than it.
    fn alters_back(self, is_descending: bool) -> Option<i64> {
        match self {
            Reads::Near(reach) => micros_of(if is_descending { reach.before } else { reach.after }),
            Reads::Earlier | Reads::Running if !is_descending => Some(0),
            Reads::Earlier | Reads::Running | Reads::All => None,
        }
    }
}

impl Bounds {
    /// Refines [`Bounds::window`] by the order of the rows.
    pub fn sorted_window(
        &mut self,
        output: &Edge,
        input: &Edge,
        window: SortedWindow,
    ) -> Result<(), SqlError> {
        let SortedWindow { partition, time, reads, shown } = window;
        let (column, order) = time;
        let node = output.node;
        let Some((lag, _)) = self.least_lag(input, &[column]) else { return Ok(()) };

        // A row without a time can come whenever it likes, so it must sort at the late end too.
        if order.descending != order.nulls_first {
            return Ok(());
        }

        // Rows in the order of a date can become final, but only a timestamp frees them.
        if !is_time(input.schema.field(column).data_type()) {
            if column < shown && reads.alters_back(order.descending) == Some(0) {
                self.nodes[node].lags[column] = Some(lag);
            }
            return Ok(());
        }
        if !order.descending {
            self.nodes[node].order_lag = Some(lag);
        }

        // The time keeps a lag if a change alters no rows long before its own.
        if column < shown
            && let Some(back) = reads.alters_back(order.descending)
        {
            self.nodes[node].lags[column] = lag.checked_add(back);
        }

        // A partition with a time is freed as a whole.
        let is_freed = self.least_lag(input, &partition).is_some();
        let reads_few = match reads {
            Reads::Near(_) => true,
            Reads::Running => !order.descending,
            Reads::Earlier | Reads::All => false,
        };
        if is_freed || !reads_few {
            return Ok(());
        }
        self.mark(node, if partition.is_empty() { StateBound::Horizon } else { StateBound::Keys });
        if self.delays.is_some() {
            let lifetime =
                Lifetime::of_window(node, input.node, &input.schema, partition, time, lag);
            self.lifetimes.push(lifetime.map_err(unstorable)?);
        }

        // Frames of times do not reach the last row of a key for ever.
        if let Reads::Near(reach) = reads
            && let Some((before, after)) = micros_of(reach.before).zip(micros_of(reach.after))
        {
            self.forget_after(node, before.saturating_add(after));
        }
        Ok(())
    }

    /// Records that a window needs no row for longer than `gap` after its time, not even the last
    /// of its key.
    pub fn forget_after(&mut self, node: NodeId, gap: i64) {
        let lifetime = self.lifetimes.iter_mut().find(|lifetime| lifetime.node == node);
        if lifetime.is_some_and(|lifetime| lifetime.end_after(gap)) {
            self.nodes[node].state = Some(StateBound::Horizon);
        }
    }
}

/// Returns the length of an extent of times, unless it counts rows.
fn micros_of(extent: Extent) -> Option<i64> {
    i64::try_from(extent.distance.unwrap_or(0)).ok().filter(|_| extent.rows == 0)
}
