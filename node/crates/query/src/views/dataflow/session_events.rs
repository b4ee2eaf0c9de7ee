//! Lets a new [part](super::parts) scan the events from which a kept one forms its sessions.
//!
//! The first window below such an aggregate stores the keys and the time of each event whose
//! session is not freed, even if retention has deleted the event.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use alluvium_views::dataflow::{KeptEvents, Operator};
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, LogicalPlan, Window};

use super::builder::Builder;
use super::parts::{Parts, scan_of};
use super::sessions;
use super::windows::function_of;
use crate::views::window_rewrite;

/// The name by which they are scanned.
const EVENTS: &str = "events of the kept sessions";

impl Parts {
    /// Returns a scan of those events, and their keys followed by their time.
    pub fn scan_session_events(&self) -> Result<Option<(LogicalPlan, Vec<Expr>)>, SqlError> {
        let Some((window, keys)) = self.all.iter().find_map(|part| session_window(&part.plan))
        else {
            return Ok(None);
        };
        let rows = scan_of(EVENTS.to_owned(), &window.input)?;
        let scanned = |part: Expr| {
            let Expr::Column(column) = &part else { return Ok(Transformed::no(part)) };
            let index = window.input.schema().index_of_column(column)?;
            Ok(Transformed::yes(Expr::from(rows.schema().qualified_field(index))))
        };
        let mut values = Vec::new();
        for key in keys {
            values.push(key.unalias().transform_up(scanned)?.data);
        }
        Ok(Some((rows, values)))
    }
}

impl Builder<'_> {
    /// Offers the events of a plan that has just been lowered, if it is the first with sessions.
    pub fn share_session_events(&mut self, plan: &LogicalPlan) -> Option<KeptEvents> {
        let (window, _) = session_window(plan).filter(|_| !self.parts.contains_key(EVENTS))?;
        let rows = self.lowered.get(window.input.as_ref())?.clone();
        let input = rows.node;

        // A projection in between appends the keys that are computed.
        let reader_of = |id| self.nodes.iter().position(|node| node.inputs == [id]);
        let mut readers = std::iter::successors(reader_of(input), |id| reader_of(*id)).take(2);
        let node = readers.find(|id| matches!(self.nodes[*id].operator, Operator::Window(_)))?;
        self.parts.insert(EVENTS.to_owned(), (rows, Arc::clone(window.input.schema())));
        Some(KeptEvents { input, window: node })
    }
}

/// Returns true for the scan of those events.
pub(super) fn is_scan(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::TableScan(scan) if scan.table_name.table() == EVENTS)
}

/// Returns the first window that sorts events into sessions, and its keys followed by the time.
fn session_window(plan: &LogicalPlan) -> Option<(&Window, Vec<Expr>)> {
    plan.inputs().into_iter().find_map(session_window).or_else(|| {
        let LogicalPlan::Window(window) = plan else { return None };
        let params = &function_of(window.window_expr.first()?)?.params;
        let time = &params.order_by.first()?.expr;
        let is_session =
            [sessions::TIME, window_rewrite::TIME].contains(&time.try_as_col()?.name());
        is_session.then(|| (window, params.partition_by.iter().chain([time]).cloned().collect()))
    })
}
