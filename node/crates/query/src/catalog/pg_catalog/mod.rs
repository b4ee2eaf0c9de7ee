//! PostgreSQL's `pg_catalog` and `information_schema`, for psql, drivers, ORMs and `pg_dump`.
//!
//! The tables have no state of their own. A statement that names one collects the [`objects`] that
//! its caller may see, and the tables and [`lookups`] present those.
//!
//! Tables for features that do not exist here, such as triggers, are empty. The modules
//! `parser::pg_*` remove the subqueries over those, and rewrite syntax such as `::regclass`.

mod attributes;
mod constraints;
mod dependencies;
mod functions;
mod indexes;
pub(crate) mod lookups;
pub(crate) mod objects;
pub(crate) mod path_functions;
pub(crate) mod relations;
mod routines;
mod sequences;
pub(crate) mod tables;
mod values;

pub(crate) use self::functions::{declarations, register};
pub(crate) use self::tables::{INFORMATION_TABLES, table};
pub(crate) use alluvium_sql::pg_tables::is_table;

use alluvium_sql::settings::SERVER_VERSION;
