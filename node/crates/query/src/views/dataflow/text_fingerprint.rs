//! The fingerprint by which releases up to cluster version 10 know the state of a dataflow.
//!
//! It is a hash of the plan's text. It stays in the stored progress for two reasons: such a release
//! can go on with the state, and state that it wrote is recognized. State that has the fingerprint
//! of its graph is judged by that alone, so a change of DataFusion's wording does not discard it.

use std::sync::Arc;

use alluvium_core::ids::{StreamId, ViewId};
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_core::stream::Stream;
use alluvium_views::dataflow::{Node, Operator};
use alluvium_views::fingerprint::{hash, list, quoted};
use datafusion::logical_expr::LogicalPlan;

/// The versions of the state, of Arrow and of DataFusion in those releases. They stay as long as
/// operators and rows are stored as they were then; a test pins both.
const VERSIONS: &str = r#"(1, "59.3.2", "55.2.0")"#;

/// Returns the fingerprint of a view, into which the generations `inlined` were put.
pub(super) fn of_view(
    streams: &[Arc<Stream>],
    inlined: &[ViewId],
    plan: &LogicalPlan,
    nodes: &[Node],
) -> u64 {
    let inlined = list(inlined.iter().map(|view| format!("ViewId({})", view.0)));
    // Neither release may take state for its own that the other has stored or computed otherwise.
    let is_newer = |node: &Node| match &node.operator {
        Operator::Join(join) => join.bands.is_some() || join.stores_all,
        Operator::Window(window) => window.is_revised(),
        _ => false,
    };
    let suffix = if nodes.iter().any(is_newer) { "|newer" } else { "" };
    let ids = streams.iter().map(|stream| stream.id);
    of_text(ids, &format!("{inlined}|{}{suffix}", plan.display_indent_schema()))
}

/// Returns the fingerprint of the rows of a table.
pub(super) fn of_table(table: &Arc<Stream>) -> u64 {
    of_text([table.id], &list(column_texts(&table.definition.schema)))
}

/// Returns the fingerprints of rows that were built with the first `built` columns of a table: the
/// one that they had then, and the one after each further column was added.
pub(super) fn of_growing_table(table: &Stream, built: usize) -> Vec<u64> {
    let columns = column_texts(&table.definition.schema);
    let mut fingerprint = of_text([table.id], &list(&columns[..built]));
    let mut fingerprints = vec![fingerprint];
    for column in &columns[built..] {
        fingerprint = hash(&format!("{fingerprint}|added {column}"));
        fingerprints.push(fingerprint);
    }
    fingerprints
}

fn of_text(streams: impl IntoIterator<Item = StreamId>, text: &str) -> u64 {
    let ids = list(streams.into_iter().map(|stream| format!("StreamId({})", stream.0)));
    hash(&format!("{VERSIONS}|{ids}|{text}"))
}

/// Returns the stored name and the type of each column of a table.
fn column_texts(schema: &StreamSchema) -> Vec<String> {
    let columns = schema.stored_columns().iter().zip(schema.own_columns());
    Vec::from_iter(columns.map(|(stored, column)| {
        format!("({}, {})", quoted(&stored.name), type_text(&column.column_type))
    }))
}

fn type_text(column_type: &ColumnType) -> String {
    match column_type {
        ColumnType::Boolean => "Boolean".into(),
        ColumnType::SmallInt => "SmallInt".into(),
        ColumnType::Integer => "Integer".into(),
        ColumnType::BigInt => "BigInt".into(),
        ColumnType::Real => "Real".into(),
        ColumnType::Double => "Double".into(),
        ColumnType::Numeric { precision, scale } => {
            format!("Numeric {{ precision: {precision}, scale: {scale} }}")
        }
        ColumnType::Text => "Text".into(),
        ColumnType::Bytes => "Bytes".into(),
        ColumnType::Date => "Date".into(),
        ColumnType::Time => "Time".into(),
        ColumnType::Timestamp => "Timestamp".into(),
        ColumnType::TimestampTz => "TimestampTz".into(),
        ColumnType::Interval => "Interval".into(),
        ColumnType::Json | ColumnType::Jsonb => "Json".into(),
        ColumnType::Uuid => "Uuid".into(),
        ColumnType::List(item) => format!("List({})", type_text(item)),
        ColumnType::Struct(fields) => format!("Struct({})", list(fields.iter().map(field_text))),
    }
}

/// A field of a struct has no options, so their text is always the same.
fn field_text(field: &Column) -> String {
    format!(
        "Column {{ name: {}, column_type: {}, nullable: {}, options: ColumnOptions {{ \
         computed: None, epoch_unit: None, former_names: [], is_key: false }} }}",
        quoted(&field.name),
        type_text(&field.column_type),
        field.nullable,
    )
}
