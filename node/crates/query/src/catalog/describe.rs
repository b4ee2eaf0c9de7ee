//! The result of `DESCRIBE`.

use std::sync::Arc;

use alluvium_core::schema::Computed;
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::columns::column_type_of_field;
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;
use arrow::datatypes::{Field, SchemaRef};

use super::system::{Rows, flag, maybe_text, text, text_lists};

/// Describes the columns of a stream, one per row.
pub(crate) fn describe_stream(definition: &StreamDefinition) -> Result<RecordBatch, SqlError> {
    let columns = definition.schema.own_columns();
    let role = |index: usize| {
        let mut roles = Vec::new();
        if definition.partition_by.contains(&index) {
            roles.push(if definition.schema.is_table() { "primary key" } else { "partition key" });
        }
        if definition.event_time == Some(index) {
            roles.push("event time");
        }
        if roles.is_empty() { None } else { Some(roles.join(", ")) }
    };
    let options = || columns.iter().map(|column| &column.options);
    let (defaults, generations): (Vec<_>, Vec<_>) = options()
        .map(|options| match options.computed.clone() {
            None => (None, None),
            Some(Computed::Default(text)) => (Some(text), None),
            Some(Computed::Generated(text)) => (None, Some(text)),
        })
        .unzip();
    Rows::default()
        .add("column_name", text(columns.iter().map(|column| column.name.clone())))
        .add("data_type", text(columns.iter().map(|column| column.column_type.to_string())))
        .add("nullable", flag(columns.iter().map(|column| column.nullable)))
        .add("role", maybe_text((0..columns.len()).map(role)))
        .add("default_value", maybe_text(defaults.into_iter()))
        .add("generated_as", maybe_text(generations.into_iter()))
        .add("epoch_unit", maybe_text(options().map(|it| Some(it.epoch_unit?.name().to_owned()))))
        .add("former_names", text_lists(options().map(|it| it.former_names.as_slice())))
        .build()
}

/// Describes the columns of any other table, one per row.
pub(crate) fn describe_schema(schema: &SchemaRef) -> Result<RecordBatch, SqlError> {
    describe_columns(schema, vec![None; schema.fields().len()])
}

/// Describes columns with the given roles, one per row.
pub(crate) fn describe_columns(
    schema: &SchemaRef,
    roles: Vec<Option<String>>,
) -> Result<RecordBatch, SqlError> {
    let type_name = |field: &Arc<Field>| {
        let known = column_type_of_field(field);
        known.map_or_else(|| field.data_type().to_string(), |known| known.to_string())
    };
    let fields = schema.fields();
    Rows::default()
        .add("column_name", text(fields.iter().map(|field| field.name().clone())))
        .add("data_type", text(fields.iter().map(type_name)))
        .add("nullable", flag(fields.iter().map(|field| field.is_nullable())))
        .add("role", maybe_text(roles.into_iter()))
        .build()
}
