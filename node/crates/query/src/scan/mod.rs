//! Scans of streams.
//!
//! `snapshot` selects the segments and tail rows that a query reads, `table` plans the scan, and
//! `segments` reads the Parquet files, unless `positions` can do without them.
//! `narrow_footer` lets it read decimals in 64 bits. `estimates` informs the plans of distributed
//! joins, and `estimated` those of joins with tables and views.

pub(crate) mod deferred;
pub(crate) mod estimated;
mod estimates;
mod gaps;
mod key_partitions;
pub(crate) mod narrow_footer;
mod positions;
pub(crate) mod segments;
pub(crate) mod snapshot;
pub(crate) mod table;
mod versions;
