//! Turns a long `INSERT … VALUES` into an `INSERT … SELECT` from a table in memory, so that the
//! work of planning does not depend on the number of rows.
//!
//! A column of that table has its final type if all values have their plainest spelling. Otherwise
//! it is text, which the statement casts. Every function here returns `None` if the result might
//! differ from the planner's, which then gets the statement as it was written.

use std::sync::Arc;

use alluvium_core::schema::{Column, ColumnType, Computed};
use alluvium_formats::columns::log_type;
use alluvium_formats::value::array_of;
use alluvium_sql::names::{TARGET, folded_parts};
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::column_type::column_type;
use alluvium_sql::parser::literal_rows::{self, Cell, CellValue, LiteralRows};
use alluvium_sql::parser::parameters::{Parameter, Placeholders};
use arrow::array::{ArrayRef, BooleanArray, RecordBatch, StringArray, UInt64Array};
use datafusion::sql::sqlparser::ast::{Insert, ObjectName};
use datafusion::sql::sqlparser::tokenizer::Token;

use crate::context::insert_columns::{flag_name, implied_columns, quoted};
use crate::context::point::cell::{is_integer, value};
use crate::context::prepared_insert::plain_values;
use crate::context::{Context, in_memory};
use crate::statements::table::statements::parser;

/// Shorter statements are planned quickly, and may have templates.
const TEXT_BYTES_MIN: usize = 2 << 10;
/// The factor by which the rows may exceed the length limit, whose purpose is to bound planning.
const LENGTH_FACTOR: usize = 8;
/// The table in the schema [`TARGET`].
const ROWS: &str = "literal rows";

/// A long `INSERT` of literals.
pub(crate) struct LiteralInsert<'a> {
    /// The statement with one row of defaults in place of its own.
    pub sample: String,
    insert: Box<Insert>,
    names_hidden: bool,
    columns: Vec<InsertedColumn<'a>>,
}

struct InsertedColumn<'a> {
    /// The index in the stream.
    index: usize,
    definition: Column,
    cells: Vec<Cell<'a>>,
}

/// The table in memory, and what the statement selects from it for each column that it names.
#[derive(Default)]
struct Source {
    arrays: Vec<(String, ArrayRef)>,
    items: Vec<(ObjectName, String)>,
}

impl<'a> LiteralInsert<'a> {
    /// Reads a statement. `parameters` apply to the clauses after the rows.
    pub fn of(context: &Context, sql: &'a str, parameters: &[Parameter]) -> Option<Self> {
        if sql.len() <= TEXT_BYTES_MIN || context.sql_bytes_max < sql.len() / LENGTH_FACTOR {
            return None;
        }
        let LiteralRows { head, columns, tail } =
            literal_rows::scan(sql).filter(|rows| 1 < rows.columns[0].len())?;
        let sample = format!("{head} ({}) {tail}", vec!["DEFAULT"; columns.len()].join(", "));
        context.check_length(&sample).ok()?;
        let statement = context.parse(&sample, Placeholders::Values(parameters)).ok()?;
        let Statement::Insert { mut insert, names_hidden } = statement else { return None };
        plain_values(insert.source.as_deref()?).filter(|rows| rows.len() == 1)?;

        let stream = context.target(&insert).ok()?;
        let own = stream.definition.schema.own_columns();
        if insert.columns.is_empty() {
            insert.columns = implied_columns(own, Some(columns.len()));
        }
        if insert.columns.len() != columns.len() {
            return None;
        }
        let columns = insert.columns.iter().zip(columns).map(|(name, cells)| {
            let name = folded_parts(name);
            let index = own.iter().position(|column| name == [column.name.as_str()])?;
            Some(InsertedColumn { index, definition: own[index].clone(), cells })
                .filter(InsertedColumn::has_plain_casts)
        });
        let columns = columns.collect::<Option<_>>()?;
        Some(LiteralInsert { sample, insert, names_hidden, columns })
    }

    /// Returns the type of each parameter: the declared one, or else that of its column.
    pub fn parameter_types(&self, declared: &[Option<ColumnType>]) -> Option<Vec<ColumnType>> {
        let mut types = Vec::new();
        for InsertedColumn { definition, cells, .. } in &self.columns {
            for cell in cells {
                let CellValue::Parameter(index) = cell.value else { continue };
                let implied = match &definition.column_type {
                    ColumnType::Struct(_) => return None,
                    json if json.is_json() && cell.cast.is_none() => ColumnType::Text,
                    other => other.clone(),
                };
                types.resize(types.len().max(index + 1), None);
                types[index]
                    .get_or_insert(declared.get(index).cloned().flatten().unwrap_or(implied));
            }
        }
        types.into_iter().collect()
    }

    /// Returns the statement that reads the rows from memory, and the context that has them.
    pub fn bind(
        mut self,
        context: &Context,
        parameters: &[Parameter],
    ) -> Option<(Context, Statement)> {
        let mut source = Source::default();
        let position = source
            .add(Arc::new(UInt64Array::from_iter_values(0..self.columns[0].cells.len() as u64)));
        self.columns.iter().try_for_each(|column| column.select(&mut source, parameters))?;
        let items = source
            .items
            .iter()
            .enumerate()
            .map(|(index, (_, item))| format!("{item} AS \"item#{index}\""));
        let items = Some(Vec::from_iter(items).join(", ")).filter(|items| !items.is_empty())?;
        let query = format!("SELECT {items} FROM {TARGET}.\"{ROWS}\" ORDER BY {position}");
        self.insert.source = Some(parser(&query).ok()?.parse_query().ok()?);
        self.insert.columns = source.items.into_iter().map(|(name, _)| name).collect();

        let mut context = context.clone();
        let rows = in_memory(RecordBatch::try_from_iter(source.arrays).ok()?).ok()?;
        context.subquery_results.insert(ROWS.into(), rows);
        Some((context, Statement::Insert { insert: self.insert, names_hidden: self.names_hidden }))
    }
}

impl Source {
    /// Adds a column to the table, and returns its quoted name.
    fn add(&mut self, values: ArrayRef) -> String {
        let name = format!("column#{}", self.arrays.len());
        self.arrays.push((name.clone(), values));
        format!("\"{name}\"")
    }
}

impl InsertedColumn<'_> {
    /// Returns true if each cast does only what the assignment to the column would do.
    fn has_plain_casts(&self) -> bool {
        let mut casts = Vec::from_iter(self.cells.iter().filter_map(|cell| cell.cast));
        casts.dedup();
        casts.into_iter().all(|name| {
            let Ok(mut parser) = parser(name) else { return false };
            // A cast to `CHAR` cuts its text.
            let is_char = name.to_lowercase().replace("varchar", "").contains("char");
            column_type(&mut parser).is_ok_and(|named| named == self.definition.column_type)
                && !is_char
                && parser.peek_token() == Token::EOF
        })
    }

    fn marks(&self, value: &CellValue<'_>) -> BooleanArray {
        Vec::from_iter(self.cells.iter().map(|cell| cell.value == *value)).into()
    }

    fn select(&self, source: &mut Source, parameters: &[Parameter]) -> Option<()> {
        let Column { name, column_type, options, .. } = &self.definition;
        let defaults = self.marks(&CellValue::Default);
        if defaults.false_count() == 0 {
            return Some(());
        }
        if defaults.true_count() != 0 && matches!(options.computed, Some(Computed::Default(_))) {
            let flags = source.add(Arc::new(defaults));
            source.items.push((quoted(&flag_name(self.index)), flags));
        }

        let mut item = source.add(self.values(parameters)?);
        let mut calls = Vec::new();
        for cell in &self.cells {
            if let CellValue::Call(call) = cell.value
                && !calls.contains(&call)
            {
                calls.push(call);
                let is_called = source.add(Arc::new(self.marks(&cell.value)));
                item = format!(
                    "CASE WHEN {is_called} THEN CAST({call} AS {column_type}) \
                     ELSE CAST({item} AS {column_type}) END"
                );
            }
        }
        source.items.push((quoted(name), item));
        Some(())
    }

    /// Returns the values, with a null for each default and call.
    fn values(&self, parameters: &[Parameter]) -> Option<ArrayRef> {
        let own = &self.definition.column_type;
        let is_number = |of: &ColumnType| is_integer(of) || is_fraction(of);
        let mut texts = Vec::with_capacity(self.cells.len());
        for cell in &self.cells {
            texts.push(match &cell.value {
                CellValue::Null | CellValue::Default | CellValue::Call(_) => None,
                CellValue::Text(text) => Some(&**text),
                CellValue::Number(digits) if is_number(own) => Some(*digits),
                CellValue::Boolean(flag) if *own == ColumnType::Boolean => {
                    Some(if *flag { "t" } else { "f" })
                }
                CellValue::Number(_) | CellValue::Boolean(_) => return None,
                CellValue::Parameter(index) => {
                    let Parameter { column_type: given, text } = parameters.get(*index)?;
                    let is_text = *given == ColumnType::Text || given.is_json();
                    let is_exact = is_integer(given) || matches!(given, ColumnType::Numeric { .. });
                    (given == own || is_text || is_exact && is_number(own))
                        .then_some(text.as_deref())?
                }
            });
        }
        if !matches!(
            own,
            ColumnType::Text | ColumnType::Json | ColumnType::Jsonb | ColumnType::Uuid
        ) {
            let typed: Option<Vec<_>> = texts.iter().map(|text| value(own, *text)).collect();
            if let Some(typed) = typed {
                return array_of(&log_type(own), &Vec::from_iter(&typed)).ok();
            }
            texts.iter().flatten().all(|text| casts_like_literal(own, text)).then_some(())?;
        }
        Some(Arc::new(StringArray::from(texts)))
    }
}

fn is_fraction(column_type: &ColumnType) -> bool {
    matches!(column_type, ColumnType::Real | ColumnType::Double | ColumnType::Numeric { .. })
}

/// Returns true if a text in a column is cast as it would be as a literal.
fn casts_like_literal(column_type: &ColumnType, text: &str) -> bool {
    match column_type {
        ColumnType::Bytes => alluvium_dialect::bytea::parse_hex(text).is_some(),
        // Only a literal can be a word such as `today`.
        ColumnType::Date | ColumnType::Time | ColumnType::Timestamp | ColumnType::TimestampTz => {
            text.starts_with(|first: char| first.is_ascii_digit())
        }
        ColumnType::Interval => true,
        ColumnType::List(item) => {
            text.starts_with('{')
                && (**item == ColumnType::Text || is_integer(item) || is_fraction(item))
        }
        other => is_fraction(other) && !text.contains(['e', 'E']),
    }
}
