//! Recognizes the queries whose result is the start of one range in which a dataflow, a table or
//! an index stores its rows: lookups by leading columns, and first rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::schema::ColumnType;
use alluvium_core::stream::Stream;
use alluvium_core::view::View;
use alluvium_formats::columns::{column_type_of_field, log_type};
use alluvium_sql::parser::parameters::Parameter;
use alluvium_views::dataflow::SortKey;
use arrow::datatypes::{Field, SchemaRef};
use datafusion::sql::sqlparser::ast::Expr;

use super::syntax::{ColumnNames, Limit, PlainQuery};
use crate::context::Context;
use crate::context::prepared_insert::{Cell, is_integer};
use crate::context::stored::{ReadStored, StoredRows};
use crate::output::plain_schema;

/// A query of a range.
#[derive(Debug)]
pub(crate) struct RangeTemplate {
    pub(super) relation: Relation,
    /// The number of the stored order.
    pub(super) order: usize,
    /// The values of its leading columns.
    pub(super) key: Vec<(ColumnType, Cell)>,
    /// True if the query has `ORDER BY`.
    pub(super) is_sorted: bool,
    pub(super) limit: Limit,
    pub(super) returned: Vec<usize>,
    /// The schema that the planner has given the result.
    pub(super) schema: SchemaRef,
}

#[derive(Debug)]
pub(super) enum Relation {
    Table(Arc<Stream>),
    Dataflow(Arc<View>),
}

impl RangeTemplate {
    pub(super) fn of(
        context: &Context,
        query: &PlainQuery<'_>,
        parameters: &[Parameter],
        schema: &SchemaRef,
    ) -> Option<RangeTemplate> {
        let is_bounded = query.condition.is_some() || query.limit.is_some();
        if !is_bounded || !context.rights().sees_all(&query.relation) {
            return None;
        }
        let (relation, stored) = Relation::named(context, &query.relation)?;
        let fields = stored.schema.fields();
        let names = ColumnNames(fields.iter().map(|field| field.name().clone()).collect());

        // Each column is compared at most once.
        let equalities = names.equalities(query.condition)?;
        let mut values = BTreeMap::from_iter(equalities.iter().copied());
        if values.len() != equalities.len() {
            return None;
        }

        let sort_keys = query.sort_keys(&names)?;
        let order = order_for(&stored, &values, &sort_keys)?;
        let mut key = Vec::new();
        for (column, _) in &stored.rows.plan.order(order).order()[..equalities.len()] {
            let column_type = comparable_type(&fields[*column])?;
            let cell = Cell::of(
                values.remove(column)?,
                &column_type,
                parameters,
                &context.settings.time_zone,
            )?;
            key.push((column_type, cell));
        }

        // The planner would cast a column that is stored in another type.
        let returned = names.selected(query.items)?;
        let stored_schema = plain_schema(stored.rows.plan.graph.output.schema());
        let mut pairs = fields.iter().zip(stored_schema.fields());
        let is_as_stored = pairs.all(|(shown, stored)| shown.data_type() == stored.data_type());
        let types = returned.iter().map(|column| fields[*column].data_type());
        if !is_as_stored || !types.eq(schema.fields().iter().map(|field| field.data_type())) {
            return None;
        }
        let limit = Limit::of(query, parameters)?;
        let is_sorted = !sort_keys.is_empty();
        Some(RangeTemplate {
            relation,
            order,
            key,
            is_sorted,
            limit,
            returned,
            schema: Arc::clone(schema),
        })
    }
}

impl Relation {
    fn named(context: &Context, name: &str) -> Option<(Relation, StoredRows)> {
        let views = context.host.views();
        if views.get(name).is_some_and(|entry| !entry.current.definition.options.dataflow) {
            return None;
        }
        let stored = context.stored(name).ok()??;
        let Some(table) = stored.table() else {
            return Some((Relation::Dataflow(Arc::clone(&stored.rows.view)), stored));
        };

        // The catalog of streams, by which plans expire, changes a moment before that of views.
        let table =
            context.host.catalog().get(name).filter(|present| *present == table).cloned()?;
        Some((Relation::Table(table), stored))
    }
}

/// Returns the first order that begins with the compared columns, and goes on with the sort keys.
fn order_for(
    stored: &StoredRows,
    compared: &BTreeMap<usize, &Expr>,
    sort_keys: &[SortKey],
) -> Option<usize> {
    let plan = &stored.rows.plan;
    let is_comparable = |(column, _): &SortKey| {
        stored.schema.fields().get(*column).is_some_and(|field| comparable_type(field).is_some())
    };

    // Without an `ORDER BY` of its own, a query gets the rows in that of the view.
    let inherits_order = sort_keys.is_empty() && !plan.is_table && !plan.order.is_empty();
    if !sort_keys.iter().all(is_comparable)
        || inherits_order && !plan.order.iter().all(is_comparable)
    {
        return None;
    }
    stored.orders().iter().enumerate().position(|(order, columns)| {
        let keys = &plan.order(order).order()[..columns.len()];
        let Some((leading, rest)) = keys.split_at_checked(compared.len()) else { return false };
        leading.iter().all(|(column, _)| compared.contains_key(column))
            && rest.starts_with(sort_keys)
            && (order == 0 || !inherits_order && keys.iter().all(is_comparable))
    })
}

/// Returns the type of a column whose values compare as their stored bytes do.
fn comparable_type(field: &Field) -> Option<ColumnType> {
    let column_type = column_type_of_field(field)?;
    let is_comparable = is_integer(&column_type)
        || matches!(
            column_type,
            ColumnType::Boolean
                | ColumnType::Numeric { .. }
                | ColumnType::Text
                | ColumnType::Uuid
                | ColumnType::Date
                | ColumnType::Timestamp
                | ColumnType::TimestampTz
        );
    (is_comparable && log_type(&column_type) == *field.data_type()).then_some(column_type)
}
