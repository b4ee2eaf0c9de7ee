//! The query with which asyncpg learns about array types.
//!
//! The engine cannot serve it: the driver needs the types `oid[]` and `"char"` on the wire, and
//! would look up any other array type with this same query, without end.

use std::sync::Arc;

use alluvium_core::schema::ColumnType;
use alluvium_formats::postgres::types::{PG_TYPES, PgTypeRow};
use alluvium_formats::rows::array_items;
use alluvium_query::Parameter;
use arrow::array::{ArrayRef, Int32Array, StringArray};
use arrow::record_batch::RecordBatch;

use super::protocol_violation;
use crate::pgwire::message::Fault;
use crate::pgwire::values::Columns;

const CHAR: u32 = 18;
const INTEGER: u32 = 23;
const TEXT: u32 = 25;
const OID: u32 = 26;
const TEXT_ARRAY: u32 = 1_009;
const OID_ARRAY: u32 = 1_028;

/// Returns true for the query.
pub(super) fn is_query(sql: &str) -> bool {
    sql.starts_with("WITH RECURSIVE typeinfo_tree(") && sql.contains("ti.oid = any($1::oid[])")
}

/// Returns the type of the only parameter, which lists the types to look up, and its OID.
pub(super) fn parameter() -> (ColumnType, u32) {
    (ColumnType::List(Box::new(ColumnType::Integer)), OID_ARRAY)
}

/// A row of the result.
struct Found {
    base: &'static PgTypeRow,
    /// True for the array type of `base`.
    is_array: bool,
    /// 1 for the element of a requested type.
    depth: i32,
}

/// Returns the requested types, preceded by their elements.
pub(super) fn result(
    parameters: &[Parameter],
    formats: &[i16],
) -> Result<(Columns, RecordBatch), Fault> {
    let list = parameters.first().and_then(|parameter| parameter.text.as_deref());
    let items = array_items(list.unwrap_or("{}")).map_err(protocol_violation)?;
    let oids: Vec<u32> = items.iter().filter_map(|item| item.as_ref()?.parse().ok()).collect();
    let mut rows = Vec::new();
    for base in PG_TYPES.iter() {
        if oids.contains(&base.oid) {
            rows.push(Found { base, is_array: false, depth: 0 });
        }
        if base.array != 0 && oids.contains(&base.array) {
            rows.push(Found { base, is_array: false, depth: 1 });
            rows.push(Found { base, is_array: true, depth: 0 });
        }
    }
    rows.sort_by_key(|row| -row.depth);
    let numbers = |value: fn(&Found) -> Option<u32>| -> ArrayRef {
        Arc::new(rows.iter().map(|row| value(row).map(u32::cast_signed)).collect::<Int32Array>())
    };
    let texts = |value: fn(&Found) -> Option<String>| -> ArrayRef {
        Arc::new(rows.iter().map(value).collect::<StringArray>())
    };
    let columns = [
        ("oid", OID, numbers(|it| Some(if it.is_array { it.base.array } else { it.base.oid }))),
        ("ns", TEXT, texts(|_| Some("pg_catalog".into()))),
        ("name", TEXT, texts(|it| Some("_".repeat(it.is_array.into()) + it.base.name))),
        ("kind", CHAR, texts(|_| Some("b".into()))),
        ("basetype", OID, numbers(|_| None)),
        ("elemtype", OID, numbers(|it| Some(if it.is_array { it.base.oid } else { 0 }))),
        ("elemdelim", CHAR, texts(|it| it.is_array.then(|| ",".into()))),
        ("range_subtype", OID, numbers(|_| None)),
        ("attrtypoids", OID_ARRAY, texts(|_| None)),
        ("attrnames", TEXT_ARRAY, texts(|_| None)),
        ("depth", INTEGER, numbers(|it| Some(it.depth.cast_unsigned()))),
        ("basetype_name", TEXT, texts(|_| None)),
        (
            "elemtype_name",
            TEXT,
            texts(|it| Some(if it.is_array { it.base.shown } else { "-" }.into())),
        ),
        ("range_subtype_name", TEXT, texts(|_| None)),
    ];
    let oids = columns.each_ref().map(|(_, oid, _)| *oid);
    let rows = RecordBatch::try_from_iter(columns.map(|(name, _, values)| (name, values)));
    let rows = rows.map_err(protocol_violation)?;
    let columns = Columns::new(&rows.schema(), formats).map_err(protocol_violation)?;
    Ok((columns.with_oids(&oids), rows))
}
