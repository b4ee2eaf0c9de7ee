//! Recognizes the queries whose result is the start of one range in which a dataflow, a table or
//! an index stores its rows: lookups by leading columns, first rows, and all rows of a small view.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::schema::ColumnType;
use alluvium_core::stream::Stream;
use alluvium_core::view::{Companion, View};
use alluvium_formats::columns::{column_type_of_field, log_type};
use alluvium_formats::value::row_format::can_decode;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_views::dataflow::SortKey;
use arrow::datatypes::{DataType, Field, SchemaRef};
use datafusion::sql::sqlparser::ast::Expr;

use super::cell::{Cell, is_integer};
use super::policy::Policy;
use super::syntax::{ColumnNames, Limit, PlainQuery};
use crate::context::Context;
use crate::context::stored::{ReadStored, StoredRows};
use crate::output::plain_schema;
use crate::views::compile::ranking::FirstRows;

/// The only index of a [`Companion::Ranked`].
const RANKING_ORDER: usize = 1;

/// A query of a range.
#[derive(Debug)]
pub(crate) struct RangeTemplate {
    pub(super) relation: Relation,
    /// The dataflow that stores its rows.
    pub(super) stored_as: ViewId,
    /// The number of the stored order.
    pub(super) order: usize,
    /// The values of its leading columns.
    pub(super) key: Vec<(ColumnType, Cell)>,
    pub(super) sorting: Sorting,
    pub(super) limit: Limit,
    /// The most rows of the range that belong to the relation.
    pub(super) rows_max: usize,
    /// The stored columns that the query selects.
    pub(super) returned: Vec<usize>,
    /// The stored column of each of the relation's.
    pub(super) columns: Vec<usize>,
    /// What the policies demand of a row with the relation's columns.
    pub(super) policy: Policy,
    /// The number of stored columns that the relation uses, if all have plain values.
    pub(super) plain_width: Option<usize>,
    /// The schema that the planner has given the result.
    pub(super) schema: SchemaRef,
}

#[derive(Debug)]
pub(super) enum Relation {
    Table(Arc<Stream>),
    Dataflow(Arc<View>),
    /// A view whose rows are in a companion, once that is built.
    Companion(Arc<View>),
}

/// How a query gets the order of its `ORDER BY`.
#[derive(Debug)]
pub(super) enum Sorting {
    Unordered,
    Stored,
    /// The whole range is read, and sorted by these stored columns.
    AtRead(Vec<SortKey>),
}

impl RangeTemplate {
    pub(super) fn of(
        context: &Context,
        query: &PlainQuery<'_>,
        parameters: &[Parameter],
        schema: &SchemaRef,
    ) -> Option<RangeTemplate> {
        let Storage { relation, stored, first } = Storage::of(context, &query.relation)?;

        // A view may have few rows by its definition, as a top 10 does.
        let is_view = !matches!(relation, Relation::Table(_));
        if !is_view && query.condition.is_none() && query.limit.is_none() {
            return None;
        }
        let fields = stored.schema.fields();
        let names = ColumnNames(fields.iter().map(|field| field.name().clone()).collect());

        // Find the stored column of each. The planner would cast one that has another type.
        let stored_schema = plain_schema(stored.rows.plan.graph.output.schema());
        let stored_type = |column: usize| stored_schema.field(column).data_type();
        let own_columns = || Vec::from_iter(0..fields.len());
        let columns = first.as_ref().map_or_else(own_columns, |first| first.columns.clone());
        if fields.iter().zip(&columns).any(|(field, at)| field.data_type() != stored_type(*at)) {
            return None;
        }
        let width = columns.iter().max()? + 1;
        let stored_types = stored_schema.fields().iter().map(|field| field.data_type());
        let is_plain = can_decode(stored_types.enumerate(), width);

        // Each column is compared at most once.
        let equalities = names.equalities(query.condition)?;
        let mut values = BTreeMap::from_iter(equalities.iter().copied());
        if values.len() != equalities.len() || first.is_some() && !values.is_empty() {
            return None;
        }

        // Choose a stored order that the query can follow, or else one that has its range.
        let sort_keys = query.sort_keys(&names)?;
        if !sort_keys.iter().all(|(column, _)| is_sortable(&fields[*column])) {
            return None;
        }
        let order_for = |sort_keys: &[SortKey]| match first {
            Some(_) => sort_keys.is_empty().then_some(RANKING_ORDER),
            None => order_for(&stored, &values, sort_keys),
        };
        let (order, sorting) = match order_for(&sort_keys) {
            Some(order) if sort_keys.is_empty() => (order, Sorting::Unordered),
            Some(order) => (order, Sorting::Stored),
            None if is_view && is_plain => {
                let keys = sort_keys.iter().map(|&(column, options)| (columns[column], options));
                (order_for(&[])?, Sorting::AtRead(keys.collect()))
            }
            None => return None,
        };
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

        let selected = names.selected(query.items)?;
        let types = selected.iter().map(|column| fields[*column].data_type());
        if !types.eq(schema.fields().iter().map(|field| field.data_type())) {
            return None;
        }
        Some(RangeTemplate {
            policy: policy_of(
                context,
                &query.relation,
                &names,
                &stored.rows.plan.streams,
                is_plain,
            )?,
            relation,
            stored_as: stored.rows.view.id,
            order,
            key,
            sorting,
            limit: Limit::of(query, parameters)?,
            rows_max: first.map_or(usize::MAX, |first| first.count),
            returned: selected.iter().map(|column| columns[*column]).collect(),
            columns,
            plain_width: is_plain.then_some(width),
            schema: Arc::clone(schema),
        })
    }
}

/// Returns the policy for reading a relation with these columns, unless it cannot test its rows.
fn policy_of(
    context: &Context,
    relation: &str,
    names: &ColumnNames,
    origins: &[Arc<Stream>],
    is_plain: bool,
) -> Option<Policy> {
    let rights = context.rights();
    if rights.sees_all(relation) {
        return Some(Policy::default());
    }
    let columns = context.policy_columns(relation).ok()?;
    let has_names = columns.fields().iter().map(|field| field.name()).eq(&names.0);
    if !rights.sees(relation) || !is_plain || !has_names {
        return None;
    }
    let policy = Policy::of_columns(context, relation, &columns, origins, &rights.rows(relation));
    (!policy.is_planned()).then_some(policy)
}

/// The place of a relation's rows.
struct Storage {
    relation: Relation,
    stored: StoredRows,
    /// Is set if the relation has only some of the stored rows.
    first: Option<FirstRows>,
}

impl Storage {
    fn of(context: &Context, name: &str) -> Option<Storage> {
        let (streams, views) = context.host.catalogs();
        let view = views.get(name).map(|entry| &entry.current);
        if let Some(view) = view.filter(|view| !view.definition.options.dataflow) {
            let own = context.compiler.referenced(view, &streams, &views).ok()?;
            let companion = context.query_companion(&own, &streams, &views)?;
            let is_ranked = companion.view.id == view.id.with_companion(Companion::Ranked);
            let first = if is_ranked { Some(companion.compiled.first_rows()?) } else { None };
            let stored = StoredRows::of_view(companion)?;
            return Some(Storage { relation: Relation::Companion(own.view), stored, first });
        }
        let stored = context.stored(name).ok()??;
        let relation = match stored.table() {
            // The catalog of streams, by which plans expire, changes a moment before that of views.
            Some(table) => Relation::Table(
                context.host.catalog().get(name).filter(|it| *it == table).cloned()?,
            ),
            None => Relation::Dataflow(Arc::clone(&stored.rows.view)),
        };
        Some(Storage { relation, stored, first: None })
    }
}

/// Returns the first order that begins with the compared columns, and goes on with the sort keys.
fn order_for(
    stored: &StoredRows,
    compared: &BTreeMap<usize, &Expr>,
    sort_keys: &[SortKey],
) -> Option<usize> {
    let plan = &stored.rows.plan;
    let field = |(column, _): &SortKey| stored.schema.fields().get(*column);

    // Without an `ORDER BY` of its own, a query gets the rows in that of the view.
    let inherits_order = sort_keys.is_empty() && !plan.is_table && !plan.order.is_empty();
    if inherits_order && !plan.order.iter().all(|key| field(key).is_some_and(|it| is_sortable(it)))
    {
        return None;
    }

    // An index has canonical floats, which the planner also returns if it sorts by them.
    let is_exact = |key: &SortKey| {
        sort_keys.contains(key) || field(key).is_some_and(|field| comparable_type(field).is_some())
    };
    stored.orders().iter().enumerate().position(|(order, columns)| {
        let keys = &plan.order(order).order()[..columns.len()];
        let Some((leading, rest)) = keys.split_at_checked(compared.len()) else { return false };
        leading.iter().all(|(column, _)| compared.contains_key(column))
            && rest.starts_with(sort_keys)
            && (order == 0 || !inherits_order && keys.iter().all(is_exact))
    })
}

/// Returns true if the stored bytes of a column have the order that `ORDER BY` gives its values.
fn is_sortable(field: &Field) -> bool {
    matches!(field.data_type(), DataType::Float32 | DataType::Float64)
        || comparable_type(field).is_some()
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
                | ColumnType::Bytes
                | ColumnType::Date
                | ColumnType::Time
                | ColumnType::Timestamp
                | ColumnType::TimestampTz
        );
    (is_comparable && log_type(&column_type) == *field.data_type()).then_some(column_type)
}
