//! Infers the columns of a stream from files.
//!
//! Inference reads every row of a file, so that a late row cannot refuse the load, and keeps only a
//! summary of each column. All columns are nullable, because later files may lack values.

mod definition;
mod evidence;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use alluvium_core::schema::{COLUMNS_MAX, Column, ColumnType, StreamSchema};

use self::evidence::{Evidence, is_year_first};
use super::{Cells, FileError, Raw, Reader};
use crate::names::{column_name, column_names};
use crate::rows::{DateOrder, Match, Names, date_order_of, json_parts};

pub use self::definition::{InferredStream, InvalidStream, StreamOptions};

/// The columns of the files that were read so far.
#[derive(Debug, Default)]
pub struct Inference {
    /// The columns of tables, by column name.
    columns: Fields,
    /// The members of JSON objects, by key. They are named once all keys are known.
    keys: Fields,
    /// The number of rows in text files.
    row_count: u64,
    /// The orders of day and month that some date has proved.
    date_orders: Vec<DateOrder>,
    /// What the readers of tables have guessed or left out.
    notices: Vec<String>,
}

/// Fields in the order of their first appearance.
#[derive(Debug, Default)]
struct Fields {
    list: Vec<Field>,
    indices: HashMap<String, usize>,
}

#[derive(Debug)]
struct Field {
    name: String,
    /// The name in the file.
    source: String,
    evidence: Evidence,
}

impl Inference {
    /// Reads a file and merges its columns with those of earlier files, by name. The reader can
    /// still be used to load the file.
    pub fn add(&mut self, reader: &mut Reader) -> Result<(), FileError> {
        match reader.raw()? {
            Raw::Table { names, chunks } => {
                let indices: Vec<usize> =
                    names.iter().map(|name| self.columns.index(name, name)).collect();
                let mut notices = Vec::new();
                for cells in chunks {
                    let cells = cells?;
                    self.add_cells(&indices, &cells);
                    notices = cells.notices;
                }
                let file = reader.name();
                self.notices.extend(notices.iter().map(|notice| format!("{file}: {notice}")));
            }
            Raw::Objects(chunks) => {
                for objects in chunks {
                    objects?.iter().for_each(|object| self.add_object(object));
                }
            }
            Raw::Lines => self.add_declared(&[Column::new("line", ColumnType::Text, true)]),
            Raw::Columns(columns) => self.add_declared(&columns),
        }
        if COLUMNS_MAX < self.keys.list.len() {
            let reason = format!(
                "the objects have more than {COLUMNS_MAX} different keys, too many for columns; \
                 create a stream with unknown_fields = 'keep', or load them in the format lines"
            );
            return Err(FileError::Invalid { path: reader.name().to_owned(), reason });
        }
        Ok(())
    }

    /// Returns the order of day and month, if the dates of all files agree on one. A reader looks
    /// only at the start of a file, and the date that proves the order may come later.
    #[must_use]
    pub fn date_order(&self) -> Option<DateOrder> {
        match self.date_orders[..] {
            [order] => Some(order),
            _ => None,
        }
    }

    /// Returns what the readers of tables have guessed or left out.
    #[must_use]
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    fn add_cells(&mut self, indices: &[usize], cells: &Cells) {
        self.row_count += cells.columns.first().map_or(0, |column| column.iter().len()) as u64;
        for (&index, column) in indices.iter().zip(&cells.columns) {
            let evidence = &mut self.columns.list[index].evidence;
            for cell in column.iter().flatten() {
                if evidence.add_cell(cell, &cells.style)
                    && !is_year_first(cell)
                    && let Some(order) = date_order_of(cell)
                    && !self.date_orders.contains(&order)
                {
                    self.date_orders.push(order);
                }
            }
        }
    }

    /// Adds an object. A malformed one is left for the load to report.
    fn add_object(&mut self, object: &str) {
        let Some(members) = json_parts::members(object) else { return };
        self.row_count += 1;
        for (key, value) in members {
            if COLUMNS_MAX < self.keys.list.len() {
                return;
            }
            let index = self.keys.index(&key, &key);
            self.keys.list[index].evidence.add_json(value);
        }
    }

    fn add_declared(&mut self, columns: &[Column]) {
        let sources: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
        for (column, name) in columns.iter().zip(column_names(&sources)) {
            let index = self.columns.index(&name, &column.name);
            self.columns.list[index].evidence.add_declared(column.column_type.clone());
        }
    }

    /// Returns the columns of all files.
    fn into_fields(mut self) -> Vec<Field> {
        let mut uses: HashMap<String, usize> = HashMap::new();
        for key in &self.keys.list {
            *uses.entry(column_name(&key.name)).or_default() += 1;
        }
        for Field { name: key, evidence, .. } in self.keys.list {
            let plain = column_name(&key);
            // Keys have no positions, so only their exact names tell two similar ones apart.
            let name = if uses[&plain] == 1 && is_matched(&key, &plain) { &plain } else { &key };
            let index = self.columns.index(name, &key);
            self.columns.list[index].evidence.merge(evidence);
        }
        self.columns.list
    }
}

impl Fields {
    /// Returns the index of the field `name`, which is added if it is new.
    fn index(&mut self, name: &str, source: &str) -> usize {
        if let Some(&index) = self.indices.get(name) {
            return index;
        }
        let (name, source) = (name.to_owned(), source.to_owned());
        self.indices.insert(name.clone(), self.list.len());
        self.list.push(Field { name, source, evidence: Evidence::default() });
        self.list.len() - 1
    }
}

/// Returns true if an append puts the JSON key `key` into a column that is named `name`.
fn is_matched(key: &str, name: &str) -> bool {
    let schema = StreamSchema::new(vec![Column::new(name, ColumnType::Text, true)]);
    schema.is_ok_and(|schema| matches!(Names::of(&schema).find(key), Match::Column(_)))
}
