//! The tables that describe columns: `pg_attribute`, `pg_attrdef` and
//! `information_schema.columns`.

use std::sync::Arc;

use alluvium_core::schema::Computed;
use alluvium_formats::postgres::types::shown;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::CATALOG;
use arrow::array::{ArrayRef, Int16Array, Int32Array, RecordBatch};

use super::relations::{Column, Relation};
use super::values::{all_flags, ids, no_texts, same, shorts, words};
use crate::catalog::system::{Rows, flag, maybe_text, text};

/// Returns all columns, each with its relation and its 1-based position.
fn columns_of(relations: &[Relation]) -> Vec<(&Relation, usize, &Column)> {
    let each = relations.iter().flat_map(|relation| {
        (1..).zip(&relation.columns).map(move |(index, column)| (relation, index, column))
    });
    each.collect()
}

/// Builds `information_schema.columns` with PostgreSQL's type names.
pub(crate) fn columns(relations: &[Relation]) -> Result<RecordBatch, SqlError> {
    let all = columns_of(relations);
    let columns = || all.iter().map(|(.., column)| *column);
    // Only numerics have a modifier: precision and scale, 16 bits each, plus 4.
    let digits = |shift: u32| -> ArrayRef {
        let of = |modifier: i32| (4 <= modifier).then(|| (modifier - 4) >> shift & 0xffff);
        Arc::new(columns().map(|column| of(column.pg_type.modifier)).collect::<Int32Array>())
    };
    Rows::default()
        .add("table_catalog", words(all.len(), CATALOG))
        .add("table_schema", text(all.iter().map(|(relation, ..)| relation.schema.clone())))
        .add("table_name", text(all.iter().map(|(relation, ..)| relation.name.clone())))
        .add("column_name", text(columns().map(|column| column.name.clone())))
        .add("ordinal_position", shorts(all.iter().map(|(_, index, _)| *index)))
        .add("column_default", maybe_text(columns().map(default)))
        .add("is_nullable", text(columns().map(|it| if it.nullable { "YES" } else { "NO" }.into())))
        .add("data_type", maybe_text(columns().map(|column| shown(column.pg_type.oid, None))))
        .add("character_maximum_length", Arc::new(Int32Array::new_null(all.len())))
        .add("numeric_precision", digits(16))
        .add("numeric_scale", digits(0))
        .add(
            "is_generated",
            text(columns().map(|it| generation(it).map_or("NEVER", |_| "ALWAYS").into())),
        )
        .add("generation_expression", maybe_text(columns().map(generation)))
        .build()
}

pub(super) fn attributes(relations: &[Relation]) -> Result<RecordBatch, SqlError> {
    let all = columns_of(relations);
    let all_columns = || all.iter();
    let count = all.len();
    let oid_of = |oid: u32| i32::try_from(oid).unwrap_or(i32::MAX);
    let no = || all_flags(count, false);
    Rows::default()
        .add("attrelid", ids(all_columns().map(|(relation, ..)| relation.oid)))
        .add("attname", text(all_columns().map(|(.., column)| column.name.clone())))
        .add("atttypid", ids(all_columns().map(|(.., column)| oid_of(column.pg_type.oid))))
        .add("attstattarget", same(count, -1))
        .add(
            "attlen",
            Arc::new(Int16Array::from_iter_values(
                all_columns().map(|(.., column)| column.pg_type.size),
            )),
        )
        .add("attnum", shorts(all_columns().map(|(_, index, _)| *index)))
        .add("attndims", same(count, 0))
        .add("atttypmod", ids(all_columns().map(|(.., column)| column.pg_type.modifier)))
        .add("attbyval", no())
        .add("attstorage", words(count, "p"))
        .add("attalign", words(count, "i"))
        .add("attnotnull", flag(all_columns().map(|(.., column)| !column.nullable)))
        .add("atthasdef", flag(all_columns().map(|(.., column)| column.computed.is_some())))
        .add("atthasmissing", no())
        .add("attidentity", words(count, ""))
        .add(
            "attgenerated",
            text(all_columns().map(|(.., it)| generation(it).map_or("", |_| "s").into())),
        )
        .add("attcompression", words(count, ""))
        .add("attisdropped", no())
        .add("attislocal", all_flags(count, true))
        .add("attinhcount", same(count, 0))
        .add("attcollation", same(count, 0))
        .add("attacl", no_texts(count))
        .add("attoptions", no_texts(count))
        .add("attfdwoptions", no_texts(count))
        .build()
}

/// Builds `pg_attrdef`, which holds both defaults and generation expressions.
pub(super) fn defaults(relations: &[Relation]) -> Result<RecordBatch, SqlError> {
    let mut all = columns_of(relations);
    all.retain(|(.., column)| column.computed.is_some());
    let expressions = all.iter().map(|(.., column)| default(column).or_else(|| generation(column)));
    Rows::default()
        .add("oid", ids((1..).take(all.len())))
        .add("adrelid", ids(all.iter().map(|(relation, ..)| relation.oid)))
        .add("adnum", shorts(all.iter().map(|(_, index, _)| *index)))
        .add("adbin", maybe_text(expressions))
        .build()
}

fn default(column: &Column) -> Option<String> {
    if let Some(Computed::Default(text)) = &column.computed { Some(text.clone()) } else { None }
}

fn generation(column: &Column) -> Option<String> {
    if let Some(Computed::Generated(text)) = &column.computed { Some(text.clone()) } else { None }
}
