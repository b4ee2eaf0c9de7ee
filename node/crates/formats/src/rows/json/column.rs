//! Reads the JSON values of one column.

use std::sync::Arc;

use alluvium_core::schema::{Column, ColumnType, EpochUnit};
use arrow::array::{Array as _, ArrayRef, ListArray, NullBufferBuilder, StructArray};
use arrow::buffer::{OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{DataType, FieldRef, Fields};

use super::object::Object;
use super::scan::{Scanner, check_value};
use crate::columns::log_type;
use crate::jsonb;
use crate::rows::array::{array_items, has_bounds};
use crate::rows::cast::is_padded_key;
use crate::rows::datum::Datum;
use crate::rows::style::ValueStyle;
use crate::rows::value_error::{ValueError, ValueErrorKind};
use crate::rows::values::{Values, clip};

/// A parser and array builder for one column.
pub(in crate::rows) enum ColumnReader {
    Scalar(Values),
    /// Text that is stored without the spaces at its end.
    Padded(Values),
    /// Any JSON value, stored as text.
    Json(Values),
    /// Any JSON value, stored in its normal form.
    Jsonb(Values),
    List {
        field: FieldRef,
        offsets: Vec<i32>,
        nulls: NullBufferBuilder,
        items: Box<ColumnReader>,
    },
    Struct {
        fields: Fields,
        nulls: NullBufferBuilder,
        object: Box<Object>,
    },
}

impl ColumnReader {
    /// Creates a reader for about `capacity` values of a column.
    pub fn new(column: &Column, capacity: usize) -> ColumnReader {
        match ColumnReader::of_type(&column.column_type, column.options.epoch_unit, capacity) {
            ColumnReader::Scalar(values) if is_padded_key(column) => ColumnReader::Padded(values),
            other => other,
        }
    }

    /// Creates a reader for values of a type, with `unit` for numbers that are given as times.
    pub fn of_type(
        column_type: &ColumnType,
        unit: Option<EpochUnit>,
        capacity: usize,
    ) -> ColumnReader {
        let nulls = NullBufferBuilder::new(0);
        match (column_type, log_type(column_type)) {
            (ColumnType::List(item), DataType::List(field)) => {
                let items = Box::new(ColumnReader::of_type(item, unit, capacity));
                ColumnReader::List { field, offsets: vec![0], nulls, items }
            }
            (ColumnType::Struct(columns), DataType::Struct(fields)) => ColumnReader::Struct {
                fields,
                nulls,
                object: Box::new(Object::new(columns, capacity)),
            },
            (column_type, _) => {
                let values = Values::new(column_type, unit, capacity)
                    .expect("lists and structs are handled above");
                if *column_type == ColumnType::Jsonb {
                    ColumnReader::Jsonb(values)
                } else if *column_type == ColumnType::Json {
                    ColumnReader::Json(values)
                } else {
                    ColumnReader::Scalar(values)
                }
            }
        }
    }

    /// Appends a null.
    pub fn push_null(&mut self) {
        match self {
            ColumnReader::Scalar(values)
            | ColumnReader::Json(values)
            | ColumnReader::Jsonb(values)
            | ColumnReader::Padded(values) => values.push_null(),
            ColumnReader::List { offsets, nulls, .. } => {
                offsets.push(offsets[offsets.len() - 1]);
                nulls.append_null();
            }
            ColumnReader::Struct { nulls, object, .. } => {
                object.push_null();
                nulls.append_null();
            }
        }
    }

    /// Reads a non-null value.
    #[inline]
    pub fn read(&mut self, scanner: &mut Scanner<'_>) -> Result<(), Box<ValueError>> {
        match self {
            ColumnReader::Padded(_) if scanner.peek() == Some(b'"') => {
                self.read_text(&scanner.string()?, &ValueStyle::STANDARD)
            }
            ColumnReader::Scalar(values) | ColumnReader::Padded(values) => {
                read_scalar(values, scanner)
            }
            ColumnReader::Jsonb(values) => push_normalized(values, scanner.value()?),
            ColumnReader::Json(values) => values.push_text(scanner.value()?, &ValueStyle::STANDARD),
            ColumnReader::List { .. } | ColumnReader::Struct { .. }
                if scanner.peek() == Some(b'"') =>
            {
                self.read_text(&scanner.string()?, &ValueStyle::STANDARD)
            }
            ColumnReader::List { offsets, nulls, items, .. } => {
                let count = read_items(items, scanner)?;
                let end = offsets[offsets.len() - 1].checked_add(count);
                offsets.push(end.expect("a batch is smaller than 2 GiB"));
                nulls.append_non_null();
                Ok(())
            }
            ColumnReader::Struct { nulls, object, .. } => {
                nulls.append_non_null();
                match scanner.peek() {
                    Some(b'{') => object.read(scanner),
                    Some(_) | None => Err(wrong_kind(scanner, "an object")),
                }
            }
        }
    }

    /// Appends a typed value.
    pub fn push(&mut self, datum: &Datum) -> Result<(), Box<ValueError>> {
        if let ColumnReader::Scalar(values) = self
            && values.push_datum(datum)?
        {
            return Ok(());
        }
        match (self, datum) {
            (reader, Datum::Null) => reader.push_null(),
            (ColumnReader::List { offsets, nulls, items, .. }, Datum::List(list)) => {
                for (index, item) in list.iter().enumerate() {
                    items.push(item).map_err(|error| error.item(index))?;
                }
                let count = i32::try_from(list.len()).ok();
                let end = count.and_then(|count| offsets[offsets.len() - 1].checked_add(count));
                offsets.push(end.expect("a batch is smaller than 2 GiB"));
                nulls.append_non_null();
            }
            (ColumnReader::Struct { nulls, object, .. }, Datum::Record(members)) => {
                nulls.append_non_null();
                object.push(members)?;
            }
            (reader, _) => reader.read(&mut Scanner::new(datum.to_string().trim_ascii()))?,
        }
        Ok(())
    }

    /// Parses a string that holds exactly one value. A list may be a JSON array or a PostgreSQL
    /// array literal. `style` does not apply inside JSON.
    #[inline]
    pub fn read_text(&mut self, text: &str, style: &ValueStyle) -> Result<(), Box<ValueError>> {
        match self {
            ColumnReader::Scalar(values) => values.push_text(text, style),
            ColumnReader::Padded(values) => values.push_text(text.trim_end_matches(' '), style),
            ColumnReader::Jsonb(values) => {
                require_json(text)?;
                push_normalized(values, text)
            }
            ColumnReader::Json(values) => {
                require_json(text)?;
                values.push_text(text, style)
            }
            ColumnReader::List { .. } => self.read_nested(text, b'[', style),
            ColumnReader::Struct { .. } => self.read_nested(text, b'{', style),
        }
    }

    fn read_nested(
        &mut self,
        text: &str,
        begin: u8,
        style: &ValueStyle,
    ) -> Result<(), Box<ValueError>> {
        let mut scanner = Scanner::new(text);
        scanner.space();
        let found = scanner.peek();
        if begin == b'[' && (found == Some(b'{') || has_bounds(text)) {
            return self.read_array(text, style);
        }
        if found != Some(begin) {
            let (begin, text) = (char::from(begin), clip(text));
            let reason = format!("expected JSON that begins with {begin}, found \"{text}\"");
            return Err(ValueError::value(0, reason));
        }
        self.read(&mut scanner)?;
        scanner.space();
        match scanner.is_at_end() {
            true => Ok(()),
            false => Err(scanner.unexpected("the end of the value")),
        }
    }

    fn read_array(&mut self, text: &str, style: &ValueStyle) -> Result<(), Box<ValueError>> {
        let ColumnReader::List { offsets, nulls, items, .. } = self else {
            return Err(ValueError::value(0, "array literal in a column that is not a list"));
        };
        let read = array_items(text).map_err(|bad| ValueError::value(0, bad.to_string()))?;
        for (index, item) in read.iter().enumerate() {
            match item {
                None => items.push_null(),
                Some(text) => items.read_text(text, style).map_err(|error| error.item(index))?,
            }
        }
        let count = i32::try_from(read.len()).ok();
        let end = count.and_then(|count| offsets[offsets.len() - 1].checked_add(count));
        offsets.push(end.expect("a batch is smaller than 2 GiB"));
        nulls.append_non_null();
        Ok(())
    }

    /// Returns the finished column.
    pub fn finish(&mut self) -> ArrayRef {
        match self {
            ColumnReader::Scalar(values)
            | ColumnReader::Json(values)
            | ColumnReader::Jsonb(values)
            | ColumnReader::Padded(values) => values.finish(),
            ColumnReader::List { field, offsets, nulls, items } => {
                let offsets = OffsetBuffer::new(ScalarBuffer::from(std::mem::take(offsets)));
                let (field, nulls) = (Arc::clone(field), nulls.finish());
                Arc::new(ListArray::new(field, offsets, items.finish(), nulls))
            }
            ColumnReader::Struct { fields, nulls, object } => {
                let (len, columns) = (object.len(), object.finish());
                let nulls = nulls.finish();
                let array = StructArray::try_new_with_length(fields.clone(), columns, nulls, len);
                let array = array.expect("columns of one length, without null where NOT NULL");
                debug_assert_eq!(array.len(), len);
                Arc::new(array)
            }
        }
    }
}

#[inline]
fn read_scalar(values: &mut Values, scanner: &mut Scanner<'_>) -> Result<(), Box<ValueError>> {
    match scanner.peek() {
        Some(b'"') => values.push_text(&scanner.string()?, &ValueStyle::STANDARD),
        Some(b'-' | b'0'..=b'9') => values.push_number(scanner.number()?),
        Some(b't') if scanner.take_word("true") => values.push_bool(true),
        Some(b'f') if scanner.take_word("false") => values.push_bool(false),
        Some(_) | None => Err(wrong_kind(scanner, "a single value")),
    }
}

fn push_normalized(values: &mut Values, text: &str) -> Result<(), Box<ValueError>> {
    let normal = jsonb::normalize(text).map_err(|error| ValueError::value(0, error.to_string()))?;
    values.push_text(&normal, &ValueStyle::STANDARD)
}

fn read_items(items: &mut ColumnReader, scanner: &mut Scanner<'_>) -> Result<i32, Box<ValueError>> {
    if scanner.peek() != Some(b'[') {
        return Err(wrong_kind(scanner, "an array"));
    }
    scanner.expect(b'[')?;
    scanner.space();
    let mut count = 0;
    if scanner.take(b']') {
        return Ok(count);
    }
    loop {
        scanner.space();
        match scanner.take_word("null") {
            true => items.push_null(),
            false => items.read(scanner).map_err(|error| error.item(count as usize))?,
        }
        count += 1;
        scanner.space();
        if !scanner.take(b',') {
            scanner.expect(b']')?;
            return Ok(count);
        }
    }
}

/// Returns the error for a value that is the wrong kind of JSON, or is invalid JSON.
#[cold]
fn wrong_kind(scanner: &mut Scanner<'_>, expected: &str) -> Box<ValueError> {
    match scanner.value() {
        Ok(found) => ValueError::value(0, format!("expected {expected}, found {}", clip(found))),
        Err(error) => error,
    }
}

/// Checks that the text of a JSON column is one JSON value.
pub(in crate::rows) fn require_json(text: &str) -> Result<(), Box<ValueError>> {
    check_value(text).map_err(|error| match error.kind {
        ValueErrorKind::Syntax(reason) => ValueError::value(0, format!("not JSON: {reason}")),
        _ => error,
    })
}
