//! The parts of the engine that `tests/it/units` tests on their own.

use std::sync::Arc;

use alluvium_dataflow::plan::DataflowPlan;

use crate::StoredRows;
pub use crate::catalog::system::queries;
pub use crate::context::literals::parameterize;
pub use crate::context::memory_quota::QuotaPool;
pub use crate::distributed::codec::Codec;
pub use crate::distributed::pull::{Order, RemoteExec, RemoteRange, STARTING_FRAGMENTS_MAX};
pub use crate::distributed::request::{Request, TaskId};
pub use crate::distributed::routing::{Choice, Readers, assign};
pub use crate::distributed::scan::{OffsetRange, Scan};
pub use crate::optimizer::dictionary_like::CachedLikeExpr;
pub use crate::sequences::draw_queue::DrawQueue;
pub use crate::session::base as base_session;
pub use crate::statements::view::history::{Deleted, Likeness, Succession};
pub use crate::views::dataflow::reference::exact_sum::Expansion;
pub use crate::views::dataflow::stored::reencode_plan;
pub use crate::views::evaluate_error::{from_sql, to_sql};
pub use crate::views::fold::lookup::{compares_parameters, value_of};

/// Returns the plan of the dataflow that stores some rows.
#[must_use]
pub fn plan_of(stored: &StoredRows) -> Arc<DataflowPlan> {
    Arc::clone(&stored.rows.plan)
}
