//! Unit tests of `alluvium-sql`.

mod copy_out;
mod error_phrases;
mod error_position;
mod error_retries;
mod fuzz;
mod metered_dialect;
mod parameters;
mod pg_syntax;
mod privileges;
mod round_trip;
mod setting_table;
mod setting_values;
mod type_names;
