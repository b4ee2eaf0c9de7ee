//! Utilities for SQL text that need no planner: the dialect, script splitting, redaction, DDL
//! rendering and `SUBSCRIBE`.

pub mod ddl;
pub mod dialect;
pub mod redact;
pub mod script;
pub mod subscribe;
