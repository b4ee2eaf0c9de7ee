//! Replaces the views in a query by their queries, so that a dataflow reads nothing but streams.
//!
//! All operators of the dataflow then advance in the same steps, and two views of one stream can be
//! joined without ever disagreeing.
//!
//! A view with a horizon stays in the query as a scan, and is planned apart. Its events must expire
//! and its rows become final by its own options, so the optimizer must not mix it with its reader.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};

use crate::views::placeholder::{PlaceholderKind, stands_for};

/// The maximum number of references to views, which multiply when views read views twice.
const INLINED_MAX: usize = 256;

/// A view that a query reads.
pub(crate) struct Inlined {
    pub(crate) view: Arc<View>,
    /// Its query, over placeholders.
    pub(crate) query: LogicalPlan,
    pub(crate) is_outdated: bool,
}

/// The views that a query reads, directly or through others.
#[derive(Clone, Default)]
pub(crate) struct ViewsRead {
    /// The generation of each reference.
    pub(crate) generations: Vec<ViewId>,
    /// The views whose scans remain, by name.
    pub(crate) with_horizon: BTreeMap<String, HorizonView>,
}

/// A view with a horizon that a dataflow reads.
#[derive(Clone)]
pub(crate) struct HorizonView {
    pub(crate) view: Arc<View>,
    /// Its query, over streams and other views with a horizon.
    pub(crate) query: LogicalPlan,
}

/// Returns the query over streams and views with a horizon, and the views that it reads.
pub(crate) fn inline(
    query: &LogicalPlan,
    find: &dyn Fn(&str) -> Result<Inlined, SqlError>,
) -> Result<(LogicalPlan, ViewsRead), SqlError> {
    let mut read = ViewsRead::default();
    let inlined = inline_into(query, find, &mut read)?;
    Ok((inlined, read))
}

fn inline_into(
    query: &LogicalPlan,
    find: &dyn Fn(&str) -> Result<Inlined, SqlError>,
    read: &mut ViewsRead,
) -> Result<LogicalPlan, SqlError> {
    let inlined = query.clone().rewrite_all_down(|node| {
        let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
        let Some((PlaceholderKind::View(name), _)) = stands_for(scan) else {
            return Ok(Transformed::no(node));
        };
        let Inlined { view, query, is_outdated } = find(&name)?;
        if is_outdated {
            return Err(SqlError::unsupported(format!(
                "view \"{name}\" keeps its old meaning, so a dataflow cannot compute it again: \
                 read its stream"
            ))
            .into());
        }
        // The retention of a fold lets other events expire than a gate would.
        let options = &view.definition.options;
        if options.retention.is_some() && !options.dataflow {
            return Err(SqlError::unsupported(format!(
                "view \"{name}\" has a retention and is no dataflow, so a dataflow cannot compute \
                 it again: create it WITH (dataflow = true), or read its stream"
            ))
            .into());
        }
        read.generations.push(view.id_in_plans());
        if INLINED_MAX < read.generations.len() {
            let reason = format!("the query reads views more than {INLINED_MAX} times");
            return Err(SqlError::unsupported(reason).into());
        }
        if options.dataflow && options.horizon_delay().is_some() {
            let query = inline_into(&query, find, read)?;
            read.with_horizon.insert(name, HorizonView { view, query });
            return Ok(Transformed::no(node));
        }
        let named = LogicalPlanBuilder::from(query).alias(scan.table_name.clone())?;
        Ok(Transformed::yes(named.build()?))
    })?;
    alluvium_sql::limits::check_plan(&inlined.data)?;
    Ok(inlined.data)
}
