//! Reads JSON objects, both top-level rows and nested structs.

use std::collections::HashMap;

use alluvium_core::schema::{Column, Computed};
use arrow::array::{ArrayRef, BooleanArray};

use super::column::ColumnReader;
use super::scan::Scanner;
use crate::rows::conform::unknown;
use crate::rows::datum::{Datum, Members};
use crate::rows::names::{Match, Names};
use crate::rows::value_error::{ValueError, ValueErrorKind};

/// The most keys whose matches a reader remembers.
const INEXACT_KEYS_MAX: usize = 4_096;

/// Reads objects into one column per permitted key.
pub(in crate::rows) struct Object {
    columns: Vec<Field>,
    /// The column index of each key position in the previous object. Most objects have the same key
    /// order, so the first guess is usually right.
    guesses: Vec<usize>,
    row_count: usize,
    /// Built for the first key that is not exactly the name of a column.
    names: Option<Names>,
    /// The matches of such keys.
    inexact: HashMap<String, Match>,
    dropped_names: Vec<String>,
    skips_unknown: bool,
    /// True once an unknown key was skipped.
    has_skipped: bool,
}

struct Field {
    column: Column,
    reader: ColumnReader,
    /// The number of values. It lags by one until the current object supplies this key.
    len: usize,
    /// The objects that omit the key, if the column has a default.
    omitted: Option<Vec<usize>>,
}

impl Object {
    /// Creates a reader for about `capacity` objects with these columns.
    pub fn new(columns: &[Column], capacity: usize) -> Object {
        Object {
            guesses: (0..columns.len()).collect(),
            columns: columns.iter().map(|column| Field::new(column.clone(), capacity)).collect(),
            row_count: 0,
            names: None,
            inexact: HashMap::new(),
            dropped_names: Vec::new(),
            skips_unknown: false,
            has_skipped: false,
        }
    }

    /// Skips the keys of dropped columns and, with `skips_unknown`, all other unknown keys.
    pub fn of_stream(self, dropped_names: &[String], skips_unknown: bool) -> Object {
        Object { dropped_names: dropped_names.to_vec(), skips_unknown, ..self }
    }

    /// Discards all values, which makes the reader usable after an error.
    pub fn clear(&mut self) {
        let columns = std::mem::take(&mut self.columns).into_iter();
        self.columns = columns.map(|field| Field::new(field.column, 0)).collect();
        self.row_count = 0;
    }

    /// Returns the index of each column with a default, and which objects omit it.
    pub fn omitted(&self) -> impl Iterator<Item = (usize, BooleanArray)> {
        self.columns.iter().enumerate().filter_map(|(index, field)| {
            let omitted = field.omitted.as_ref()?;
            let mut rows = vec![false; self.row_count];
            omitted.iter().for_each(|&row| rows[row] = true);
            Some((index, rows.into()))
        })
    }

    /// Returns the number of objects read.
    pub fn len(&self) -> usize {
        self.row_count
    }

    /// Returns the finished columns.
    pub fn finish(&mut self) -> Vec<ArrayRef> {
        self.columns.iter_mut().map(|column| column.reader.finish()).collect()
    }

    /// Appends a null to every column. Used for a null struct, where NOT NULL does not apply to the
    /// fields.
    pub fn push_null(&mut self) {
        for column in &mut self.columns {
            column.reader.push_null();
            column.len += 1;
        }
        self.row_count += 1;
    }

    /// Reads a text that is one object. Returns true if an unknown key was skipped.
    pub fn read_row(&mut self, text: &str) -> Result<bool, Box<ValueError>> {
        self.has_skipped = false;
        let mut scanner = Scanner::new(text);
        self.read(&mut scanner)?;
        match scanner.is_at_end() {
            true => Ok(self.has_skipped),
            false => Err(scanner.unexpected("the end of the row")),
        }
    }

    /// Like [`Object::read_row`], for the members of a typed record.
    pub fn push(&mut self, members: &Members) -> Result<bool, Box<ValueError>> {
        self.has_skipped = false;
        let mut key_count = 0;
        for (key, datum) in members {
            let Some(index) = self.find(key, key_count)? else { continue };
            let field = &mut self.columns[index];
            field.push(datum, self.row_count).map_err(|error| error.inside(&field.column.name))?;
            key_count += 1;
        }
        self.fill()?;
        self.row_count += 1;
        Ok(self.has_skipped)
    }

    /// Reads one object. After an error, the reader must be cleared or discarded.
    pub fn read(&mut self, scanner: &mut Scanner<'_>) -> Result<(), Box<ValueError>> {
        scanner.expect(b'{')?;
        scanner.space();
        let mut key_count = 0;
        if !scanner.take(b'}') {
            loop {
                scanner.space();
                let key = scanner.string()?;
                scanner.space();
                scanner.expect(b':')?;
                scanner.space();
                if let Some(index) = self.find(&key, key_count)? {
                    self.columns[index].read(scanner, self.row_count)?;
                    key_count += 1;
                } else {
                    scanner.value().map_err(|error| error.inside(&key))?;
                }
                scanner.space();
                if !scanner.take(b',') {
                    break;
                }
            }
            scanner.expect(b'}')?;
        }
        if key_count != self.columns.len() {
            self.fill()?;
        }
        self.row_count += 1;
        Ok(())
    }

    /// Returns the column index for the key that follows `key_count` others in an object, or `None`
    /// if the key is to be skipped.
    #[inline]
    fn find(&mut self, key: &str, key_count: usize) -> Result<Option<usize>, Box<ValueError>> {
        let guess = self.guesses.get(key_count).copied().unwrap_or(0);
        match self.columns.get(guess) {
            Some(field) if field.column.name == key => Ok(Some(guess)),
            Some(_) | None => self.search(key, key_count, guess),
        }
    }

    /// Searches all columns, starting at the guess: if keys were omitted, the match follows it
    /// closely.
    fn search(
        &mut self,
        key: &str,
        at: usize,
        guess: usize,
    ) -> Result<Option<usize>, Box<ValueError>> {
        let mut indices = (guess..self.columns.len()).chain(0..guess);
        let exact = indices.find(|&index| self.columns[index].column.name == key);
        match exact.map_or_else(|| self.search_inexactly(key), Match::Column) {
            Match::Column(index) => {
                if let Some(guess) = self.guesses.get_mut(at) {
                    *guess = index;
                }
                Ok(Some(index))
            }
            Match::Dropped => Ok(None),
            Match::Unknown if self.skips_unknown => {
                self.has_skipped = true;
                Ok(None)
            }
            Match::Unknown => Err(unknown(key, self.columns.iter().map(|field| &field.column))),
        }
    }

    fn search_inexactly(&mut self, key: &str) -> Match {
        if let Some(found) = self.inexact.get(key) {
            return *found;
        }
        let columns = self.columns.iter().map(|field| &field.column);
        let names = self.names.get_or_insert_with(|| Names::new(columns, &self.dropped_names));
        let found = names.find(key);
        if self.inexact.len() < INEXACT_KEYS_MAX {
            self.inexact.insert(key.to_owned(), found);
        }
        found
    }

    /// Appends a null to every column that the object omitted.
    fn fill(&mut self) -> Result<(), Box<ValueError>> {
        for field in &mut self.columns {
            if field.len == self.row_count {
                if !field.column.nullable {
                    let missing = ValueError::new(0, ValueErrorKind::Missing);
                    return Err(missing.inside(&field.column.name));
                }
                if let Some(omitted) = &mut field.omitted {
                    omitted.push(self.row_count);
                }
                field.reader.push_null();
                field.len += 1;
            }
        }
        Ok(())
    }
}

impl Field {
    fn new(column: Column, capacity: usize) -> Field {
        let omitted = matches!(column.options.computed, Some(Computed::Default(_))).then(Vec::new);
        Field { reader: ColumnReader::new(&column, capacity), column, len: 0, omitted }
    }

    fn push(&mut self, datum: &Datum, row_count: usize) -> Result<(), Box<ValueError>> {
        if self.len != row_count {
            return Err(ValueError::new(0, ValueErrorKind::Twice));
        }
        if matches!(datum, Datum::Null) && !self.column.nullable {
            return Err(ValueError::new(0, ValueErrorKind::Null));
        }
        self.len += 1;
        self.reader.push(datum)
    }

    #[inline]
    fn read(&mut self, scanner: &mut Scanner<'_>, row_count: usize) -> Result<(), Box<ValueError>> {
        if self.len != row_count {
            return Err(ValueError::new(0, ValueErrorKind::Twice).inside(&self.column.name));
        }
        self.len += 1;
        if scanner.peek() == Some(b'n') && scanner.take_word("null") {
            if !self.column.nullable {
                return Err(ValueError::new(0, ValueErrorKind::Null).inside(&self.column.name));
            }
            self.reader.push_null();
            return Ok(());
        }
        self.reader.read(scanner).map_err(|error| error.inside(&self.column.name))
    }
}
