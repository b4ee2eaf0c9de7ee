//! Gives the JSON columns of a recursive term the type that they have in the first term.
//! DataFusion requires equal marks, and `JSON` and `JSONB` can stand for each other.

use std::sync::Arc;

use alluvium_formats::columns::{JSONB_COLUMN, JSONB_KEY, TYPE_JSON, TYPE_KEY};
use alluvium_functions::text::json::document::{AS_JSON, AS_JSONB, AS_JSONB_COLUMN};
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, RecursiveQuery, cast};

/// Returns true if the query has changed.
pub(super) fn align(query: &mut RecursiveQuery) -> Result<bool> {
    let mut columns = Vec::new();
    let mut is_changed = false;
    for ((table, field), first) in
        query.recursive_term.schema().iter().zip(query.static_term.schema().fields())
    {
        let mut column = Expr::from((table, field));
        let mark = |key: &str| first.metadata().get(key).map(String::as_str);
        if first.data_type().is_string()
            && mark(TYPE_KEY) == Some(TYPE_JSON)
            && field.metadata() != first.metadata()
        {
            let convert = match mark(JSONB_KEY) {
                None => AS_JSON,
                Some(JSONB_COLUMN) => AS_JSONB_COLUMN,
                Some(_) => AS_JSONB,
            };
            column = cast(convert.call(vec![column]), first.data_type().clone())
                .alias_qualified(table.cloned(), field.name());
            is_changed = true;
        }
        columns.push(column);
    }
    if is_changed {
        let rows = Projection::try_new(columns, Arc::clone(&query.recursive_term))?;
        query.recursive_term = Arc::new(LogicalPlan::Projection(rows));
    }
    Ok(is_changed)
}
