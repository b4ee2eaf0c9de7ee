//! An emulation of PostgreSQL's `pg_catalog`, sufficient for psql's `\d`, drivers and schema
//! browsers. The tables are read-only and are computed for each statement that names them.
//!
//! Tables for features that do not exist here (indexes, constraints, triggers, …) are present but
//! empty. Clients join them in ways that DataFusion cannot plan, so `parser::pg_empty_tables`
//! removes the affected subqueries before planning. `parser::pg_syntax` rewrites
//! PostgreSQL-specific syntax such as `OPERATOR(pg_catalog.~)` and `::regclass`.
//!
//! The emulation has no state of its own. It presents streams and views as tables and views, and
//! their types by PostgreSQL's OIDs.

mod attributes;
pub(crate) mod dependencies;
mod functions;
pub(crate) mod path_functions;
pub(crate) mod relations;
pub(crate) mod tables;
mod values;

pub(crate) use self::attributes::columns;
pub(crate) use self::functions::{declarations, register};
pub(crate) use self::tables::table;
pub(crate) use alluvium_sql::pg_tables::is_table;

use alluvium_sql::settings::SERVER_VERSION;
