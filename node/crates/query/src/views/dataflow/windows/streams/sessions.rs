//! The first and the last time of the [session](crate::views::dataflow::sessions) of each row.

use std::sync::Arc;

use alluvium_views::dataflow::{ColumnReader, PartitionRows, StreamError};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::TimestampMicrosecondType;
use datafusion::common::{Result, ScalarValue, exec_err};

use super::{OverPartition, RowFunction, failed};
use crate::views::dataflow::session_markers::{MARKED_FIRST, MarkedSessions, marker_at, marks_of};
use crate::views::dataflow::sessions::{FIRST, LAST, NO_TIMESTAMP, is_near};

/// Reads a run of rows that share their session before it returns their values.
struct SessionEnds {
    is_first: bool,
    gap: i64,
    /// With markers, a run has the rows of one time. Otherwise it is a whole session.
    marked: Option<MarkedSessions>,
    zone: Option<Arc<str>>,
    reader: ColumnReader,
    /// The position after the current run, and its session.
    end: u64,
    session: Option<(i64, i64)>,
}

pub(super) fn function(function: &OverPartition, gap: i64) -> Result<Box<dyn RowFunction>> {
    let ScalarValue::TimestampMicrosecond(_, zone) = function.null()? else {
        return exec_err!("{NO_TIMESTAMP}");
    };
    let name = function.call.fun.name();
    Ok(Box::new(SessionEnds {
        is_first: matches!(name, FIRST | MARKED_FIRST),
        gap,
        marked: (!matches!(name, FIRST | LAST)).then(|| MarkedSessions::new(gap)),
        zone,
        reader: function.read_arguments(),
        end: 0,
        session: None,
    }))
}

impl SessionEnds {
    fn read_run(&mut self, rows: &mut PartitionRows<'_>) -> Result<(), StreamError> {
        let start = self.end;
        let mut first = None;
        let mut last = None;
        let mut marker = None;
        while let Some((columns, index)) = self.reader.at(rows, self.end)? {
            let time = time_at(&columns[0], index);
            let goes_on =
                if self.marked.is_some() { time == last } else { is_near(last, time, self.gap) };
            if self.end != start && !goes_on {
                break;
            }
            if self.marked.is_some() {
                marker = marker.max(marker_at(marks_of(columns).map_err(failed)?, index));
            }
            first = first.or(time);
            last = time;
            self.end += 1;
        }
        self.session = match &mut self.marked {
            Some(marked) => marked.pass(last, marker),
            None => first.zip(last),
        };
        Ok(())
    }
}

impl RowFunction for SessionEnds {
    fn value(
        &mut self,
        rows: &mut PartitionRows<'_>,
        row: u64,
    ) -> Result<ScalarValue, StreamError> {
        if row == self.end {
            self.read_run(rows)?;
        }
        let time = self.session.map(|(first, last)| if self.is_first { first } else { last });
        Ok(ScalarValue::TimestampMicrosecond(time, self.zone.clone()))
    }
}

fn time_at(times: &ArrayRef, index: usize) -> Option<i64> {
    let times = times.as_primitive_opt::<TimestampMicrosecondType>()?;
    times.is_valid(index).then(|| times.value(index))
}
