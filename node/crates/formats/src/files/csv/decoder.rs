//! Converts the cells of a table to a stream's types.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use arrow::array::{Array as _, ArrayRef, BooleanArray, RecordBatch, new_null_array};
use arrow::datatypes::SchemaRef;

use super::style::Style;
use super::table::Table;
use crate::columns::log_type;
use crate::files::chunks::{ChunkRows, Decoder, Draft, Step, rows_max};
use crate::files::error::FileError;
use crate::files::mapping::Mapping;
use crate::rows::{BadRow, BadValue, ValueStyle, parse_texts, parse_texts_or_null};

pub(in crate::files) struct CsvDecoder {
    table: Table,
    style: Style,
    /// The columns of a chunk, each with its index in the file if the file has it.
    columns: Vec<(Column, Option<usize>)>,
    output: SchemaRef,
    notices: Vec<String>,
}

/// The first bad value of each bad row, by the row's index in the chunk.
type BadValues = BTreeMap<usize, BadValue>;

fn is_integer(column_type: &ColumnType) -> bool {
    matches!(column_type, ColumnType::SmallInt | ColumnType::Integer | ColumnType::BigInt)
}

fn is_number(column_type: &ColumnType) -> bool {
    is_integer(column_type)
        || matches!(column_type, ColumnType::Real | ColumnType::Double | ColumnType::Numeric { .. })
}

fn has_date(column_type: &ColumnType) -> bool {
    matches!(column_type, ColumnType::Date | ColumnType::Timestamp | ColumnType::TimestampTz)
}

/// Parses cells, making the bad ones null. Most columns have neither bad cells nor grouped digits,
/// so a faster pass that takes neither comes first.
fn parse_cells<'a>(
    cells: impl Iterator<Item = Option<&'a str>> + Clone,
    column: &Column,
    style: &ValueStyle,
) -> (ArrayRef, Vec<BadValue>) {
    match parse_texts(cells.clone(), column, &ValueStyle { grouping: false, ..*style }) {
        Ok(array) => (array, Vec::new()),
        Err(_) => parse_texts_or_null(cells, column, style),
    }
}

impl CsvDecoder {
    pub(super) fn new(table: Table, schema: &StreamSchema) -> Result<CsvDecoder, FileError> {
        let (layout, options) = (&table.layout, &table.options);
        let headers: Vec<&str> = layout.headers.iter().map(String::as_str).collect();
        let is_index = |at| layout.has_index && at == 0;
        let mapping = Mapping::new(&headers, is_index, schema, options)
            .map_err(|reason| table.records.text.invalid(reason))?;
        let output = mapping.arrow_schema(schema);
        let Mapping { mut columns, unknown, notices } = mapping;
        for (name, index) in unknown {
            columns.push((Column::new(name, ColumnType::Text, true), Some(index)));
        }
        Ok(CsvDecoder { style: Style::new(options), table, columns, output, notices })
    }

    /// Returns the indices in the file of the columns of some types.
    fn sources(&self, is_wanted: fn(&ColumnType) -> bool) -> Vec<usize> {
        let wanted = self.columns.iter().filter(|(column, _)| is_wanted(&column.column_type));
        wanted.filter_map(|&(_, source)| source).collect()
    }

    fn parse(&self) -> (Vec<ArrayRef>, BadValues) {
        let mut bad_values = BadValues::new();
        let arrays = self.columns.iter().map(|(column, source)| {
            let Some(source) = *source else {
                return new_null_array(&log_type(&column.column_type), self.table.row_count());
            };
            let (array, bad) = self.parse_column(column, source);
            let nulls = array.nulls().filter(|_| !column.nullable);
            let nulls =
                nulls.iter().flat_map(|nulls| (0..nulls.len()).filter(|&row| nulls.is_null(row)));
            let nulls = nulls.map(|row| BadValue {
                row,
                column: column.name.clone(),
                reason: "null in a column that is NOT NULL".into(),
                is_ambiguous_date: false,
            });
            for value in bad.into_iter().chain(nulls) {
                bad_values.entry(value.row).or_insert(value);
            }
            array
        });
        (arrays.collect(), bad_values)
    }

    fn parse_column(&self, column: &Column, source: usize) -> (ArrayRef, Vec<BadValue>) {
        let (texts, style) = (self.table.texts(source), &self.style.values);
        match column.column_type {
            ColumnType::Text if column.nullable => parse_cells(texts, column, style),
            ColumnType::Text => parse_cells(texts.map(|text| text.or(Some(""))), column, style),
            // The word `null` is a JSON value.
            ColumnType::Json | ColumnType::Jsonb => {
                let values = self.table.values(source).zip(texts);
                let values =
                    values.map(|(value, text)| value.or(text.filter(|&text| text == "null")));
                parse_cells(values, column, style)
            }
            _ => parse_cells(self.table.values(source), column, style),
        }
    }

    fn bad_row(&self, value: BadValue) -> BadRow {
        let mut reason = value.reason;
        if value.is_ambiguous_date {
            let option = self.table.options.spelling.option("date_order", "dmy");
            reason.push_str(&format!("; give {option} or mdy"));
        }
        let row = self.table.original(value.row).into();
        BadRow { position: value.row as u64 + 1, column: Some(value.column), reason, row }
    }
}

impl Decoder for CsvDecoder {
    fn gather(&mut self, draft: &mut Draft) -> Result<Step, FileError> {
        if self.table.row_count() == rows_max(usize::MAX, self.table.width()) {
            return Ok(Step::Full);
        }
        self.table.gather(draft)
    }

    fn finish(&mut self, draft: &mut Draft) -> Result<ChunkRows, FileError> {
        let (numbers, integers) = (self.sources(is_number), self.sources(is_integer));
        self.style.settle_mark(&mut self.table, &numbers, &integers)?;
        let (mut arrays, mut bad_values) = self.parse();
        if bad_values.values().any(|value| value.is_ambiguous_date) {
            let dates = self.sources(has_date);
            if self.style.settle_order(&mut self.table, &dates)? {
                (arrays, bad_values) = self.parse();
            }
        }
        if !bad_values.is_empty() {
            let is_good = (0..self.table.row_count()).map(|row| !bad_values.contains_key(&row));
            let is_good = BooleanArray::from(is_good.collect::<Vec<_>>());
            for array in &mut arrays {
                let good = arrow::compute::filter(array, &is_good);
                *array = good.map_err(|error| self.table.records.text.invalid(error))?;
            }
            draft.retract(bad_values.into_values().map(|value| self.bad_row(value)).collect());
        }
        self.table.clear();
        let batch = RecordBatch::try_new(Arc::clone(&self.output), arrays);
        batch.map(ChunkRows::Batch).map_err(|error| self.table.records.text.invalid(error))
    }

    fn notices(&self) -> Vec<String> {
        [self.notices.clone(), self.style.notices(&self.table)].concat()
    }
}
