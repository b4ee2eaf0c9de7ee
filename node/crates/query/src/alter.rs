//! Applies the actions of `ALTER STREAM` to a definition, without regard to the rest of the
//! catalog.

use std::ops::ControlFlow;

use alluvium_core::schema::{Column, ColumnType, Computed, SchemaChange};
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::rows::encode_payload;
use alluvium_formats::sql::dialect::Sql;
use alluvium_formats::suggest;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::parser::alter::{Action, ColumnChange};
use alluvium_sql::parser::input_options::{INPUT_OPTIONS, input_policy};
use alluvium_sql::parser::{self, stream};
use alluvium_sql::walk::Edit;
use arrow::array::{Array as _, RecordBatch};
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{self};
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use crate::catalog::table_names::ident;
use crate::computed::constant_default;

/// The options of `CREATE STREAM` that can change later, besides those of the input policy.
const OPTIONS: [&str; 6] =
    ["retention", "replicas", "local_retention", "topic", "topic_format", "topic_settings"];

/// A definition in the course of one statement.
pub(crate) struct Draft<'a> {
    state: &'a SessionState,
    definition: StreamDefinition,
    notices: Vec<String>,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(state: &'a SessionState, definition: &StreamDefinition) -> Draft<'a> {
        Draft { state, definition: definition.clone(), notices: Vec::new() }
    }

    /// Returns the new definition and the notices for the user.
    pub(crate) fn finish(self) -> (StreamDefinition, Vec<String>) {
        (self.definition, self.notices)
    }

    pub(crate) fn apply(&mut self, action: &Action) -> Result<(), SqlError> {
        let has = |name: &str| self.definition.schema.position(name).is_some();
        match action {
            Action::Add { column, if_not_exists: true } if has(&column.name) => Ok(()),
            Action::Add { column, .. } => self.add(column),
            Action::Drop { column, if_exists: true } if !has(column) => Ok(()),
            Action::Drop { column, .. } => self.drop(column),
            Action::Change { column, change } => self.change(self.index(column)?, change),
            Action::Set(options) => self.set(options),
            Action::Index(change) => self.alter(SchemaChange::Index(change.clone())),
        }
    }

    fn add(&mut self, column: &Column) -> Result<(), SqlError> {
        self.check_free(&column.name)?;
        let value = constant_default(self.state, column)?;
        if value.is_none() && column.options.computed.is_some() {
            let name = &column.name;
            if !column.nullable {
                return Err(SqlError::invalid(format!(
                    "column \"{name}\" cannot be NOT NULL: only a constant default applies to the \
                     events that are already stored"
                ))
                .with_state(SqlState::NotNullViolation));
            }
            self.notices.push(format!(
                "column \"{name}\" is null in the events that are already stored: only a constant \
                 default applies to them"
            ));
        }
        let row = value
            .filter(|value| value.is_valid(0))
            .map(|value| RecordBatch::try_from_iter([("value", value)]));
        let row = row.transpose().map_err(|error| SqlError::internal(error.to_string()))?;
        let missing_value = row.as_ref().map(encode_payload);
        self.alter(SchemaChange::AddColumn { column: column.clone(), missing_value })
    }

    fn drop(&mut self, name: &str) -> Result<(), SqlError> {
        let index = self.index(name)?;
        let role = if self.definition.partition_by.contains(&index) {
            if self.definition.schema.is_table() {
                "part of the primary key"
            } else {
                "part of the partition key"
            }
        } else if self.definition.event_time == Some(index) {
            "the event time"
        } else {
            return self.alter(SchemaChange::DropColumn(index));
        };
        Err(SqlError::invalid(format!(
            "column \"{name}\" cannot be dropped, because it is {role}; copy the other columns with \
             CREATE STREAM … AS SELECT"
        )))
    }

    fn change(&mut self, index: usize, change: &ColumnChange) -> Result<(), SqlError> {
        let column = &self.definition.schema.columns()[index];
        let (name, is_generated) =
            (&column.name, matches!(column.options.computed, Some(Computed::Generated(_))));
        let change = match change {
            ColumnChange::Rename(new_name) => return self.rename(index, new_name),
            ColumnChange::Type(wider) => {
                let is_key = self.definition.partition_by.contains(&index);
                if is_key
                    && column.column_type.widens_to(wider)
                    && !routes_alike(&column.column_type, wider)
                {
                    return Err(SqlError::invalid(format!(
                        "column \"{name}\" is part of the partition key, and as {wider} its values \
                         would go to other partitions"
                    )));
                }
                SchemaChange::WidenColumn(index, wider.clone())
            }
            ColumnChange::DropNotNull => SchemaChange::DropNotNull(index),
            ColumnChange::Default(_) if is_generated => {
                return Err(SqlError::invalid(format!(
                    "column \"{name}\" is generated; use DROP EXPRESSION first"
                )));
            }
            ColumnChange::Default(text) => {
                SchemaChange::SetComputed(index, text.clone().map(Computed::Default))
            }
            ColumnChange::DropExpression if is_generated => SchemaChange::SetComputed(index, None),
            ColumnChange::DropExpression => {
                return Err(SqlError::invalid(format!("column \"{name}\" is not generated")));
            }
            ColumnChange::Epoch(unit) => SchemaChange::SetEpochUnit(index, *unit),
        };
        self.alter(change)
    }

    /// Renames a column, also in the expressions of generated columns.
    fn rename(&mut self, index: usize, new_name: &str) -> Result<(), SqlError> {
        self.check_free(new_name)?;
        let columns = self.definition.schema.columns().to_vec();
        for (generated, column) in columns.iter().enumerate() {
            if let Some(Computed::Generated(text)) = &column.options.computed
                && mentions(text, &columns[index].name)?
            {
                let text = with_renamed(text, &columns[index].name, new_name)?;
                self.alter(SchemaChange::SetComputed(generated, Some(Computed::Generated(text))))?;
            }
        }
        self.alter(SchemaChange::RenameColumn(index, new_name.to_owned()))
    }

    fn set(&mut self, options: &[(String, String)]) -> Result<(), SqlError> {
        for (key, value) in options.iter().filter(|(key, _)| !INPUT_OPTIONS.contains(&key.as_str()))
        {
            let is_history = key == "history" && self.definition.schema.is_table();
            if !OPTIONS.contains(&key.as_str()) && !is_history {
                let all = [OPTIONS.as_slice(), &INPUT_OPTIONS].concat();
                return Err(SqlError::invalid(format!(
                    "\"{key}\" is not an option that can be altered{}; those are {}",
                    suggest::hint(key, all.iter().copied()),
                    all.join(", ")
                )));
            }
            stream::set_option(&mut self.definition, key, value)?;
        }
        self.alter(SchemaChange::SetInput(input_policy(self.definition.schema.input(), options)?))
    }

    fn alter(&mut self, change: SchemaChange) -> Result<(), SqlError> {
        let schema = self.definition.schema.altered(change)?;
        self.definition = self.definition.with_schema(schema);
        Ok(())
    }

    fn index(&self, column: &str) -> Result<usize, SqlError> {
        stream::index(&self.definition.schema, column)
    }

    fn check_free(&self, name: &str) -> Result<(), SqlError> {
        match self.definition.schema.position(name) {
            Some(_) => Err(SqlError::invalid(format!("column \"{name}\" exists already"))),
            None => Ok(()),
        }
    }
}

/// Returns true if a key goes to the same partition after its type has widened.
fn routes_alike(from: &ColumnType, to: &ColumnType) -> bool {
    use ColumnType::{BigInt, Double, Integer, Real, SmallInt, Text};
    matches!((from, to), (SmallInt | Integer, Integer | BigInt) | (Real, Double) | (_, Text))
        || from == to
}

/// Returns true if an expression contains this identifier.
pub(crate) fn mentions(expression: &str, name: &str) -> Result<bool, SqlError> {
    let is_it = |token: &Token| match token {
        Token::Word(word) => denotes(&word.value, word.quote_style, name),
        _ => false,
    };
    Ok(parser::tokens(expression)?.iter().any(is_it))
}

fn denotes(written: &str, quote: Option<char>, name: &str) -> bool {
    if quote.is_some() { written == name } else { written.to_lowercase() == name }
}

/// Returns an expression that refers to the column `from` as `to`.
fn with_renamed(expression: &str, from: &str, to: &str) -> Result<String, SqlError> {
    let mut expression = Parser::new(&Sql).try_with_sql(expression)?.parse_expr()?;
    let ControlFlow::Continue(()) = expression.edit_exprs(|part| {
        let column = match part {
            ast::Expr::Identifier(column) => Some(column),
            // A field of a struct.
            ast::Expr::CompoundIdentifier(path) => path.first_mut(),
            _ => None,
        };
        if let Some(column) = column.filter(|it| denotes(&it.value, it.quote_style, from)) {
            *column = ident(to);
        }
        ControlFlow::<std::convert::Infallible>::Continue(())
    });
    Ok(expression.to_string())
}
