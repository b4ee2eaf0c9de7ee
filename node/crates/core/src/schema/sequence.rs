//! Sequences, and the text by which a default refers to one (ADR 0036).

use std::collections::BTreeMap;

use crate::ids::StreamId;
use crate::names::{split_table_name, table_name};
use crate::schema::{Column, ColumnType, Computed};

/// The maximum number of sequences. Every node holds all of them in memory.
pub const SEQUENCES_MAX: usize = 10_000;

const CALL_START: &str = "nextval('";
const CALL_END: &str = "')";

/// The sequences of the catalog, by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sequences(pub(crate) BTreeMap<u64, Sequence>);

/// A generator of integers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sequence {
    /// An id that no stream or schema has.
    pub id: u64,
    /// The catalog name, which no stream or view has.
    pub name: String,
    /// The options.
    pub options: SequenceOptions,
    /// The table and the column with which the sequence is dropped.
    pub owned_by: Option<(StreamId, String)>,
    /// The value that was drawn last, or the next one unless `is_called`.
    pub last_value: i64,
    /// True if `last_value` has been drawn.
    pub is_called: bool,
    /// True while its table is dropped and can be brought back. Its name is free meanwhile.
    pub(crate) is_dropped: bool,
}

/// The options of `CREATE SEQUENCE`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are named after their clauses")]
pub struct SequenceOptions {
    pub data_type: ColumnType,
    pub start: i64,
    pub increment: i64,
    pub min: i64,
    pub max: i64,
    pub cache: i64,
    pub cycles: bool,
}

/// The sequence of a new serial or identity column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSequence {
    /// The catalog name. The parser leaves it empty if none is given.
    pub name: String,
    /// The column that owns it.
    pub column: String,
    /// The options.
    pub options: SequenceOptions,
}

/// Successive values of a sequence, which belong to whoever has drawn them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Drawn {
    /// The next value.
    pub first: i64,
    /// The difference between two values.
    pub increment: i64,
    /// The number of values. It is 0 at the end of a sequence.
    pub count: u64,
}

impl Drawn {
    /// Removes and returns the first value.
    pub fn pop(&mut self) -> Option<i64> {
        self.count = self.count.checked_sub(1)?;
        let value = self.first;
        self.first = value.saturating_add(self.increment);
        Some(value)
    }
}

impl Sequences {
    /// Returns the sequences that have a name, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &Sequence> {
        self.0.values().filter(|sequence| !sequence.is_dropped)
    }

    /// Looks a sequence up by its catalog name.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Sequence> {
        self.iter().find(|sequence| sequence.name == name)
    }

    /// Returns the newest sequence that a column owns.
    #[must_use]
    pub fn of_column(&self, table: StreamId, column: &str) -> Option<&Sequence> {
        let owner = Some((table, column.to_owned()));
        self.iter().filter(|sequence| sequence.owned_by == owner).last()
    }
}

impl Sequence {
    /// Draws `count` values, or as many as come before the bound.
    pub(crate) fn draw(&mut self, count: u64) -> Drawn {
        let SequenceOptions { increment, min, max, cycles, .. } = self.options;
        let (origin, bound) = if 0 < increment { (min, max) } else { (max, min) };
        let next = self.last_value.checked_add(if self.is_called { increment } else { 0 });
        let next = next.filter(|next| (min..=max).contains(next));
        let Some(first) = next.or(cycles.then_some(origin)) else { return Drawn::default() };

        let steps = count.saturating_sub(1).min(bound.abs_diff(first) / increment.unsigned_abs());
        let last = i128::from(first) + i128::from(steps) * i128::from(increment);
        self.last_value = i64::try_from(last).expect("the last value is within the bounds");
        self.is_called = true;
        Drawn { first, increment, count: steps + 1 }
    }
}

impl SequenceOptions {
    /// Returns the least and the greatest value of a type that a sequence can have.
    pub fn range_of(data_type: &ColumnType) -> Result<(i64, i64), String> {
        #[allow(clippy::wildcard_enum_match_arm, reason = "few types are integers")]
        match data_type {
            ColumnType::SmallInt => Ok((i16::MIN.into(), i16::MAX.into())),
            ColumnType::Integer => Ok((i32::MIN.into(), i32::MAX.into())),
            ColumnType::BigInt => Ok((i64::MIN, i64::MAX)),
            other => Err(format!("a sequence must be SMALLINT, INTEGER or BIGINT, not {other}")),
        }
    }

    /// Checks that the options agree with each other.
    pub fn check(&self) -> Result<(), String> {
        let SequenceOptions { data_type, min, max, .. } = self;
        let (least, greatest) = SequenceOptions::range_of(data_type)?;
        if self.increment == 0 {
            return Err("INCREMENT must not be zero".into());
        }
        if self.cache < 1 {
            return Err("CACHE must be at least 1".into());
        }
        if *min < least || greatest < *max || max <= min {
            return Err(format!(
                "MINVALUE ({min}) must be less than MAXVALUE ({max}), and both must fit {data_type}"
            ));
        }
        self.check_value(self.start)
    }

    /// Checks that a value is within the bounds.
    pub fn check_value(&self, value: i64) -> Result<(), String> {
        let SequenceOptions { min, max, .. } = *self;
        if (min..=max).contains(&value) {
            return Ok(());
        }
        Err(format!("the value {value} must be between MINVALUE ({min}) and MAXVALUE ({max})"))
    }
}

impl Column {
    /// Returns the text of the default.
    #[must_use]
    pub fn default_text(&self) -> Option<&str> {
        if let Some(Computed::Default(text)) = &self.options.computed { Some(text) } else { None }
    }

    /// Returns true if the default draws from a sequence.
    #[must_use]
    pub fn draws(&self) -> bool {
        self.default_text().is_some_and(|text| called(text).next().is_some())
    }
}

/// Returns the only text by which a stored default draws from the sequence with a catalog name.
/// The catalog can therefore find and edit the references without parsing SQL.
#[must_use]
pub fn call(name: &str) -> String {
    let (schema, name) = split_table_name(name);
    let quote = if name.contains(|letter: char| letter.is_ascii_uppercase()) { "\"" } else { "" };
    format!("{CALL_START}{schema}.{quote}{name}{quote}{CALL_END}")
}

/// Returns the catalog names of the sequences from which a stored default draws.
pub fn called(default: &str) -> impl Iterator<Item = String> {
    default.split(CALL_START).skip(1).filter_map(|rest| {
        // Inside a string literal, the quotes of a call are doubled.
        let written = rest.split_once(CALL_END)?.0;
        let (schema, name) = written.split_once('.').filter(|_| !written.contains('\''))?;
        Some(table_name(schema, name.trim_matches('"')))
    })
}

/// Returns the argument of `nextval`, if a stored default is one such call and nothing else.
#[must_use]
pub fn sole_argument(default: &str) -> Option<&str> {
    let argument = default.strip_prefix(CALL_START)?.strip_suffix(CALL_END)?;
    (!argument.contains('\'')).then_some(argument)
}

/// Returns a stored default as PostgreSQL prints it, without the schemas of the search path.
#[must_use]
pub fn shown(default: &str, is_on_path: &dyn Fn(&str) -> bool) -> String {
    called(default).fold(default.to_owned(), |text, name| {
        let (schema, _) = split_table_name(&name);
        let mut shown = call(&name).replace(CALL_END, "'::regclass)");
        if is_on_path(schema) {
            shown = shown.replace(&format!("'{schema}."), "'");
        }
        text.replace(&call(&name), &shown)
    })
}
