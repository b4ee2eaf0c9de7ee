//! Learns from a node how a stream takes its input.
//!
//! A node of an earlier release lacks some of the columns that are read here. It also lacks the
//! features that they describe, so a missing column counts as null.

use alluvium_client::{Client, Freshness, Part};
use alluvium_core::schema::{
    COLUMNS_MAX, Column, ColumnOptions, ColumnType, Computed, EpochUnit, HIDDEN_COLUMNS,
    InputPolicy, SchemaChange, StreamSchema, UnknownFields,
};
use alluvium_formats::columns;
use alluvium_formats::print::{self, Format};
use arrow::datatypes::Schema;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::CliError;

/// The stream that an ingest appends to.
#[derive(Debug)]
pub struct Target {
    /// The stream's present name.
    pub name: String,
    /// The stream's id, which stays when it is renamed.
    pub id: u64,
    /// The columns with their options, the input policy and the names of dropped columns.
    pub schema: StreamSchema,
}

/// A row of `system.streams`.
#[derive(Debug, Default, Deserialize)]
struct StreamRow {
    name: String,
    stream_id: u64,
    unknown_fields: Option<String>,
    unknown_fields_column: Option<String>,
    columns_max: Option<u32>,
    dead_letters: Option<String>,
    dropped_columns: Option<Vec<String>>,
    former_names: Option<Vec<String>>,
}

/// A row of `system.policies`.
#[derive(Debug, Deserialize)]
struct PolicyRow {
    on_name: String,
}

/// A row of `DESCRIBE`.
#[derive(Debug, Deserialize)]
struct ColumnRow {
    column_name: String,
    nullable: bool,
    role: Option<String>,
    default_value: Option<String>,
    generated_as: Option<String>,
    epoch_unit: Option<String>,
    former_names: Option<Vec<String>>,
}

impl Target {
    /// Fetches the stream that has or had the name `name`.
    pub async fn fetch(client: &Client, name: &str) -> Result<Target, CliError> {
        let mut streams = streams(client).await?;
        let had_name = |row: &StreamRow| row.former_names.iter().flatten().any(|it| it == name);
        let index = streams.iter().position(|row| row.name == name);
        let stream = match index.or_else(|| streams.iter().position(had_name)) {
            Some(index) => streams.swap_remove(index),
            // The next statement fails, with the node's reason.
            None => StreamRow { name: name.to_owned(), ..StreamRow::default() },
        };
        let mut columns = stream_schema(client, &stream.name).await?.columns().to_vec();
        for row in rows::<ColumnRow>(client, &format!("DESCRIBE {}", quoted(&stream.name))).await? {
            if let Some(column) = columns.iter_mut().find(|it| it.name == row.column_name) {
                (column.nullable, column.options) = (row.nullable, row.options());
            }
        }
        let is_table = columns.iter().any(|column| column.options.is_key);
        let create = if is_table { StreamSchema::of_table } else { StreamSchema::new };
        let schema = create(columns).and_then(|it| it.with_input(stream.policy()));
        let mut dropped = stream.dropped_columns.iter().flatten();
        let schema = dropped.try_fold(schema.map_err(garbled)?, with_dropped_column)?;
        Ok(Target { name: stream.name, id: stream.stream_id, schema })
    }
}

impl StreamRow {
    fn policy(&self) -> InputPolicy {
        let unknown_fields = match self.unknown_fields.as_deref() {
            Some("ignore") => UnknownFields::Ignore,
            Some("keep") => UnknownFields::Keep {
                column: self.unknown_fields_column.clone().unwrap_or_default(),
            },
            Some("add") => {
                UnknownFields::Add { columns_max: self.columns_max.unwrap_or(COLUMNS_MAX as u32) }
            }
            Some(_) | None => UnknownFields::Refuse,
        };
        InputPolicy { unknown_fields, dead_letters: self.dead_letters.clone() }
    }
}

impl ColumnRow {
    fn options(self) -> ColumnOptions {
        let generated = self.generated_as.map(Computed::Generated);
        ColumnOptions {
            computed: generated.or(self.default_value.map(Computed::Default)),
            epoch_unit: self.epoch_unit.as_deref().and_then(EpochUnit::from_name),
            former_names: self.former_names.unwrap_or_default(),
            is_key: self.role.is_some_and(|role| role.contains("primary key")),
            ..ColumnOptions::default()
        }
    }
}

/// Returns true if the user can see a stream of this name.
pub async fn exists(client: &Client, name: &str) -> Result<bool, CliError> {
    Ok(streams(client).await?.iter().any(|row| row.name == name))
}

/// Returns true if the user can see a row policy on the stream.
pub async fn has_policies(client: &Client, name: &str) -> Result<bool, CliError> {
    let policies = rows::<PolicyRow>(client, "SELECT on_name FROM system.policies").await?;
    Ok(policies.iter().any(|row| row.on_name == name))
}

/// Runs a statement that returns no rows.
pub async fn execute(client: &Client, sql: &str) -> Result<(), CliError> {
    client.query(sql, &Freshness::Latest).await?.collect().await?;
    Ok(())
}

/// Fetches the names, types and nullability of a stream's columns.
pub async fn stream_schema(client: &Client, stream: &str) -> Result<StreamSchema, CliError> {
    let sql = format!("SELECT * FROM {} LIMIT 0", quoted(stream));
    let mut result = client.query(&sql, &Freshness::Latest).await?;
    let mut schema = None;
    while let Some(part) = result.next().await? {
        if let Part::Schema(fields) = part {
            schema = Some(schema_of(&fields)?);
        }
    }
    schema.ok_or_else(|| CliError::Failed(format!("the node returned no schema for {stream}")))
}

/// Derives a stream's schema from the result schema of `SELECT *`.
fn schema_of(schema: &Schema) -> Result<StreamSchema, CliError> {
    let mut found = Vec::new();
    for field in schema.fields() {
        if HIDDEN_COLUMNS.contains(&field.name().as_str()) {
            continue;
        }
        let Some(column_type) = columns::column_type_of_field(field) else {
            return Err(garbled(format!("column \"{}\" is {}", field.name(), field.data_type())));
        };
        found.push(Column::new(field.name(), column_type, field.is_nullable()));
    }
    StreamSchema::new(found).map_err(garbled)
}

/// Makes a schema remember that it had the column `name`, by adding and dropping it.
fn with_dropped_column(schema: StreamSchema, name: &String) -> Result<StreamSchema, CliError> {
    let column = Column::new(name, ColumnType::Text, true);
    let added = schema.altered(SchemaChange::AddColumn { column, missing_value: None });
    let drop = SchemaChange::DropColumn(schema.own_columns().len());
    added.and_then(|added| added.altered(drop)).map_err(garbled)
}

async fn streams(client: &Client) -> Result<Vec<StreamRow>, CliError> {
    rows(client, "SELECT * FROM system.streams").await
}

/// Runs a query and deserializes its rows by column name.
async fn rows<T: DeserializeOwned>(client: &Client, sql: &str) -> Result<Vec<T>, CliError> {
    let (batches, _) = client.query(sql, &Freshness::Latest).await?.collect().await?;
    let Some(first) = batches.first() else { return Ok(Vec::new()) };
    let text = print::to_text(Format::Json, first.schema_ref(), &batches).map_err(garbled)?;
    serde_json::from_str(&text).map_err(garbled)
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn garbled(reason: impl std::fmt::Display) -> CliError {
    CliError::Failed(format!("the columns of the stream cannot be read: {reason}"))
}
