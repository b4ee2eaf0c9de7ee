//! The patterns of `to_char`, `to_timestamp` and `to_date`.
//!
//! A pattern for times is in PostgreSQL's syntax (`YYYY-MM-DD`), unless it has a `%` directive, as
//! in `%Y-%m-%d`. Names of months and days are English.

mod number;
mod read;
pub(super) mod strftime;
mod template;
mod value;
mod write;

use alluvium_formats::zone::Zone;

use self::template::Item;
use crate::scalar::call::Computed;

pub use self::number::NumberPattern;
pub use self::value::Value;

/// A parsed pattern for times.
pub struct Pattern(Syntax);

enum Syntax {
    Postgres(Vec<Item>),
    Strftime(String),
}

impl Pattern {
    /// Parses a pattern.
    pub fn parse(text: &str) -> Pattern {
        Pattern(if strftime::is_pattern(text) {
            Syntax::Strftime(text.into())
        } else {
            Syntax::Postgres(template::parse(text))
        })
    }

    /// Appends a formatted value to `text`.
    pub fn write(&self, value: Value, text: &mut String) -> Computed<()> {
        match &self.0 {
            Syntax::Postgres(items) => write::write(items, value, text),
            Syntax::Strftime(pattern) => strftime::write(pattern, value, text),
        }
    }

    /// Returns the local time in a text, and its zone if it names one.
    pub fn read(&self, text: &str) -> Computed<(i64, Option<Zone>)> {
        match &self.0 {
            Syntax::Postgres(items) => read::read(items, text),
            Syntax::Strftime(pattern) => strftime::read(pattern, text),
        }
    }
}
