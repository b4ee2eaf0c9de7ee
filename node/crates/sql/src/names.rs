//! The built-in names, and the comparison of identifiers.

use alluvium_core::meta::{PUBLIC, table_name};
use datafusion::common::TableReference;
use datafusion::sql::planner::object_name_to_table_reference;
use datafusion::sql::sqlparser::ast::{Ident, ObjectName};

/// The name of the only catalog, as shown in `information_schema`.
pub const CATALOG: &str = "alluvium";

/// The schema of system tables.
pub const SYSTEM: &str = "system";

/// An unlisted schema that holds the target of an `INSERT`, without its hidden columns.
pub const TARGET: &str = "_target";

/// An unlisted schema that holds a table for each call of a function that reads files.
pub const FILES: &str = "_files";

/// The unlisted schema of PostgreSQL's catalog tables.
pub const PG_CATALOG: &str = "pg_catalog";

/// The unlisted schema of the SQL standard's catalog tables.
pub const INFORMATION: &str = "information_schema";

/// Returns an identifier as the planner compares it: lowercased unless it is quoted.
pub fn folded(name: &Ident) -> String {
    match name.quote_style {
        Some(_) => name.value.clone(),
        None => name.value.to_lowercase(),
    }
}

/// Returns the parts of a name as the planner compares them.
pub fn folded_parts(name: &ObjectName) -> Vec<String> {
    name.0.iter().filter_map(|part| part.as_ident()).map(folded).collect()
}

/// Returns true if the schema cannot hold streams and views.
pub fn is_reserved(schema: &str) -> bool {
    [SYSTEM, TARGET, FILES, PG_CATALOG, INFORMATION].contains(&schema)
}

/// Returns the catalog name of the stream or view that a reference would denote. A name without a
/// schema is in `public`, since the search path has been applied before.
pub fn table_of(reference: &TableReference) -> Option<String> {
    let (schema, name) = (reference.schema().unwrap_or(PUBLIC), reference.table());
    let is_ours = reference.catalog().is_none_or(|catalog| catalog == CATALOG);
    (is_ours && !is_reserved(schema)).then(|| table_name(schema, name))
}

/// Like [`table_of`], for a name in a syntax tree.
pub fn table_named(name: &ObjectName) -> Option<String> {
    table_of(&object_name_to_table_reference(name.clone(), true).ok()?)
}

/// Starts the part of a column's name that only keeps it apart from others of the same name.
/// Unicode reserves this noncharacter for internal use.
pub const DISTINGUISHER: char = '\u{fdd1}';

/// The name of the table function and of the aggregate.
pub const SHORTEST_PATH: &str = "shortest_path";
