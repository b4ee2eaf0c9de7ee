//! Matches the columns of a file to those of a stream.

use std::collections::HashSet;

use alluvium_core::schema::table::DELETED;
use alluvium_core::schema::{Column, Computed, StreamSchema, UnknownFields};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use super::options::{ExtraColumns, ReadOptions};
use crate::columns::log_schema;
use crate::names::column_names;
use crate::rows::{self, Match, Names};
use crate::suggest;

/// The way from a file's columns to the columns of a chunk.
pub(super) struct Mapping {
    /// The stream's columns in a chunk, each with its index in the file if the file has it.
    pub columns: Vec<(Column, Option<usize>)>,
    /// The names and indices of the unknown columns that the stream takes.
    pub unknown: Vec<(String, usize)>,
    pub notices: Vec<String>,
}

/// Reduces a name to its letters and digits in lower case, so that `Order ID` equals `orderId`.
pub(super) fn letters(name: &str) -> String {
    name.chars().filter(|letter| letter.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

fn is_generated(column: &Column) -> bool {
    matches!(column.options.computed, Some(Computed::Generated(_)))
}

impl Mapping {
    /// Matches `headers` to the stream. `is_index` tells the row numbers of a data frame, which are
    /// left out unless the stream has a column for them.
    pub fn new(
        headers: &[&str],
        is_index: impl Fn(usize) -> bool,
        schema: &StreamSchema,
        options: &ReadOptions,
    ) -> Result<Mapping, String> {
        let plain_names = column_names(headers);
        let (sources, mut unmatched) = find_sources(headers, &plain_names, schema)?;
        unmatched.retain(|&index| !is_index(index));
        let mut seen = HashSet::new();
        let named = unmatched.into_iter().map(|index| {
            let is_usable = !headers[index].is_empty() && seen.insert(headers[index]);
            (if is_usable { headers[index] } else { &plain_names[index] }.to_owned(), index)
        });
        let mut mapping =
            Mapping { columns: Vec::new(), unknown: named.collect(), notices: Vec::new() };
        mapping.apply_policy(&sources, schema, options)?;
        let is_direct = rows::is_direct(schema);
        let deleted = schema.position(DELETED).filter(|_| schema.is_table());
        let may_delete = deleted.is_some_and(|column| sources[column].is_some());
        for (column, source) in schema.columns().iter().zip(sources) {
            let is_needed = !column.nullable && (column.options.is_key || !may_delete);
            if source.is_none() && is_needed && column.options.computed.is_none() {
                return Err(format!("column \"{}\" is NOT NULL and is missing", column.name));
            }
            if is_direct || source.is_some() && !is_generated(column) {
                mapping.columns.push((column.clone(), source));
            }
        }
        if mapping.unknown.is_empty() && mapping.columns.iter().all(|(_, from)| from.is_none()) {
            return Err("the file has none of the stream's columns".into());
        }
        Ok(mapping)
    }

    /// Returns the schema of a chunk in which the unknown columns are text.
    pub fn arrow_schema(&self, schema: &StreamSchema) -> SchemaRef {
        let log = log_schema(schema);
        let known = self.columns.iter().filter_map(|(column, _)| schema.position(&column.name));
        let known = known.map(|index| log.field(index).clone());
        let unknown = self.unknown.iter().map(|(name, _)| Field::new(name, DataType::Utf8, true));
        SchemaRef::new(Schema::new(known.chain(unknown).collect::<Vec<_>>()))
    }

    /// Keeps, leaves out or refuses the unknown columns.
    fn apply_policy(
        &mut self,
        sources: &[Option<usize>],
        schema: &StreamSchema,
        options: &ReadOptions,
    ) -> Result<(), String> {
        let Some((first, _)) = self.unknown.first() else { return Ok(()) };
        let absent = schema.own_columns().iter().zip(sources).filter(|(_, from)| from.is_none());
        let absent: Vec<&str> = absent
            .filter(|(column, _)| !is_generated(column))
            .map(|(column, _)| column.name.as_str())
            .collect();
        match (&schema.input().unknown_fields, options.extra_columns) {
            (UnknownFields::Ignore, _) | (_, Some(ExtraColumns::Ignore)) => {}
            (UnknownFields::Keep { .. } | UnknownFields::Add { .. }, _) => return Ok(()),
            // No column is absent, so the unknown one is not a misspelling.
            (UnknownFields::Refuse, None) if absent.is_empty() => {
                let more = match self.unknown.len() - 1 {
                    0 => String::new(),
                    count => format!(" and {count} more"),
                };
                self.notices.push(format!("left out column \"{first}\"{more}: not in the stream"));
            }
            (UnknownFields::Refuse, _) => {
                let spelling = options.spelling;
                let mut hint = suggest::hint(first, absent.into_iter());
                if hint.is_empty() && sources.iter().all(Option::is_none) {
                    let option = spelling.option("header", "false");
                    hint = format!("; if the file is CSV without a header, give {option}");
                } else if hint.is_empty() {
                    let option = spelling.option("extra_columns", "ignore");
                    hint = format!("; add it with ALTER STREAM, or give {option}");
                }
                return Err(format!("the stream has no column \"{first}\"{hint}"));
            }
        }
        self.unknown.clear();
        Ok(())
    }
}

/// Returns the index in the file of each of the stream's columns, and the indices that match none.
/// Closer matches choose first.
fn find_sources(
    headers: &[&str],
    plain_names: &[String],
    schema: &StreamSchema,
) -> Result<(Vec<Option<usize>>, Vec<usize>), String> {
    let names = Names::of(schema);
    let reduced: Vec<String> =
        schema.own_columns().iter().map(|column| letters(&column.name)).collect();
    let exactly = |name: &str| schema.position(name).map_or(Match::Unknown, Match::Column);
    let by_letters = |index: usize| {
        let name = letters(headers[index]);
        let mut alike = (0..reduced.len()).filter(|&at| !name.is_empty() && reduced[at] == name);
        alike.next().filter(|_| alike.next().is_none()).map_or(Match::Unknown, Match::Column)
    };
    let rules: [&dyn Fn(usize) -> Match; 5] = [
        &|index| exactly(headers[index]),
        &|index| exactly(&plain_names[index]),
        &|index| names.find(headers[index]),
        &|index| names.find(&plain_names[index]),
        &by_letters,
    ];
    let mut sources = vec![None; schema.columns().len()];
    let mut unmatched: Vec<usize> = (0..headers.len()).collect();
    for rule in rules {
        unmatched.retain(|&index| match rule(index) {
            Match::Column(column) => *sources[column].get_or_insert(index) != index,
            Match::Dropped => false,
            Match::Unknown => true,
        });
    }
    for &index in &unmatched {
        if let Match::Column(column) = names.find(headers[index]) {
            return Err(format!("column \"{}\" is given twice", schema.columns()[column].name));
        }
    }
    Ok((sources, unmatched))
}
