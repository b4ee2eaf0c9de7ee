//! Applies the actions of `ALTER STREAM` to a definition, without regard to the rest of the
//! catalog.

pub(crate) mod constraints;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use alluvium_core::schema::{
    Column, ColumnType, Computed, DeclaredType, SchemaChange, TableOptions,
};
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::rows::encode_payload;
use alluvium_formats::sql::dialect::Sql;
use alluvium_formats::suggest;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::parser::alter::{Action, ColumnChange};
use alluvium_sql::parser::column_type::column_type;
use alluvium_sql::parser::input_options::{INPUT_OPTIONS, input_policy};
use alluvium_sql::parser::sequence::SequenceClauses;
use alluvium_sql::parser::{self, stored_text, stream};
use alluvium_sql::walk::Edit;
use arrow::array::{Array as _, ArrayRef, RecordBatch};
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{self};
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use crate::catalog::table_names::ident;
use crate::computed::constant_default;

/// The options of `CREATE STREAM` that can change later, besides those of the input policy.
const OPTIONS: [&str; 8] = [
    "retention",
    "replicas",
    "local_retention",
    "topic",
    "topic_format",
    "topic_settings",
    "partitions",
    "everywhere",
];

/// For each column that has values already, their SQL expression over the former columns.
pub(crate) type Sources = BTreeMap<String, String>;

/// What a change needs beside a new definition. Each kind includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    None,
    /// No write that was checked under the old definition may follow.
    Lock,
    /// The stored rows must be checked.
    Validate,
    /// The rows must be copied into a new stream.
    Copy,
}

/// A definition in the course of one statement.
pub(crate) struct Draft<'a> {
    state: &'a SessionState,
    pub definition: StreamDefinition,
    pub notices: Vec<String>,
    pub work: Work,
    pub sources: Sources,
    /// The changes to the sequences of identity columns, by column.
    pub identities: Vec<(String, SequenceClauses)>,
    /// The options of a table whose primary key was dropped, until it gets another.
    pub table_options: Option<TableOptions>,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(state: &'a SessionState, definition: &StreamDefinition) -> Draft<'a> {
        let names = definition.schema.own_columns().iter().map(|column| &column.name);
        Draft {
            state,
            definition: definition.clone(),
            notices: Vec::new(),
            work: Work::None,
            sources: names.map(|name| (name.clone(), ident(name).to_string())).collect(),
            identities: Vec::new(),
            table_options: None,
        }
    }

    pub(crate) fn apply(&mut self, action: &Action) -> Result<(), SqlError> {
        let has = |name: &str| self.definition.schema.position(name).is_some();
        match action {
            Action::Add { elements, if_not_exists: true, .. } if has(&elements.columns[0].name) => {
                Ok(())
            }
            Action::Add { elements, may_precede_key, .. } => {
                self.add_elements(elements, *may_precede_key)
            }
            Action::DropConstraint { name, if_exists } => self.drop_constraint(name, *if_exists),
            Action::RenameConstraint { name, to } => self.rename_constraint(name, to),
            Action::Validate(name) => self.validate(name),
            Action::Drop { column, if_exists: true } if !has(column) => Ok(()),
            Action::Drop { column, .. } => self.drop(column),
            Action::Change { column, change } => self.change(self.index(column)?, change),
            Action::Set(options) => self.set(options),
            Action::Index(change) => self.change_index(change),
        }
    }

    fn add(&mut self, column: &Column) -> Result<(), SqlError> {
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
        self.add_with(column, value)
    }

    /// Adds a column that has `value` in the stored events.
    fn add_with(&mut self, column: &Column, value: Option<ArrayRef>) -> Result<(), SqlError> {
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
            self.sources.remove(name);
            self.drop_partial_indexes(name)?;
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
        let identity = column.options.identity;
        let change = match change {
            ColumnChange::Rename(new_name) => return self.rename(index, new_name),
            ColumnChange::Type { to, declared, using } => {
                // A cast to a shorter text cuts the stored values.
                let is_shorter = length(*declared) < length(column.options.declared);
                if is_shorter && using.is_some() && self.definition.schema.is_table() {
                    self.convert(index, to, using.as_ref())?;
                } else {
                    self.set_type(index, to, using.as_ref())?;
                }
                let schema = &mut self.definition.schema;
                schema.options_mut(index).declared = *declared;
                return Ok(());
            }
            ColumnChange::SetNotNull => return self.set_not_null(index),
            ColumnChange::AddIdentity(kind, clauses) => {
                return self.add_identity(index, *kind, clauses);
            }
            ColumnChange::SetIdentity(kind, clauses) => {
                self.identities.push((name.clone(), SequenceClauses::clone(clauses)));
                return self.set_identity(index, kind.or(identity));
            }
            ColumnChange::DropIdentity { if_exists: true } if identity.is_none() => return Ok(()),
            ColumnChange::DropIdentity { .. } => return self.set_identity(index, None),
            ColumnChange::Default(_) | ColumnChange::DropNotNull if identity.is_some() => {
                return Err(SqlError::syntax(format!(
                    "column \"{name}\" is an identity column; use DROP IDENTITY first"
                )));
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

    fn set_type(
        &mut self,
        index: usize,
        to: &ColumnType,
        using: Option<&String>,
    ) -> Result<(), SqlError> {
        let schema = &self.definition.schema;
        let Column { name, column_type: from, options, .. } = &schema.columns()[index];
        if options.identity.is_some() {
            let clauses =
                SequenceClauses { data_type: Some(to.clone()), ..SequenceClauses::default() };
            self.identities.push((name.clone(), clauses));
        }
        let widens = from.widens_to(to);
        let computes = using.is_some_and(|text| !is_plain_cast(text, name, to));
        // The locks of a unique value go by its hash too.
        let is_hashed = self.definition.partition_by.contains(&index)
            || schema.uniques().any(|unique| unique.columns.contains(name));
        let moves = is_hashed && widens && !routes_alike(from, to);
        if schema.is_table() && (computes || moves || !widens) {
            return self.convert(index, to, using);
        }
        if computes {
            return Err(SqlError::unsupported(
                "USING is not supported: stored events are not rewritten; add a generated column, \
                 or convert the values in a view",
            ));
        }
        if moves {
            return Err(SqlError::invalid(format!(
                "column \"{name}\" is part of the partition key, and as {to} its values would go \
                 to other partitions"
            )));
        }
        self.alter(SchemaChange::WidenColumn(index, to.clone()))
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
        self.rename_in_conditions(&columns[index].name, new_name)?;
        if let Some(source) = self.sources.remove(&columns[index].name) {
            self.sources.insert(new_name.to_owned(), source);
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
            let partitions = self.definition.partitions;
            stream::set_option(&mut self.definition, key, value)?;
            if self.definition.partitions != partitions {
                self.grow_from(partitions)?;
            }
        }
        self.alter(SchemaChange::SetInput(input_policy(self.definition.schema.input(), options)?))
    }

    fn grow_from(&mut self, partitions: u32) -> Result<(), SqlError> {
        if self.definition.schema.partitioning_mut().growing_from.replace(partitions).is_some() {
            let name = &self.definition.name;
            return Err(SqlError::unavailable(format!(
                "\"{name}\" is still gaining partitions; try again"
            )));
        }
        self.definition.check_partitioning().map_err(SqlError::invalid)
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

/// Returns the most characters that a cast to a type keeps.
fn length(declared: Option<DeclaredType>) -> u32 {
    if let Some(DeclaredType::Varchar(Some(length)) | DeclaredType::Char(length)) = declared {
        length
    } else {
        u32::MAX
    }
}

/// Returns true if an expression is `column::type`.
fn is_plain_cast(expression: &str, column: &str, to: &ColumnType) -> bool {
    let Ok(mut parser) = Parser::new(&Sql).try_with_sql(expression) else { return false };
    let Token::Word(word) = parser.next_token().token else { return false };
    denotes(&word.value, word.quote_style, column)
        && parser.consume_token(&Token::DoubleColon)
        && column_type(&mut parser).is_ok_and(|found| found == *to)
        && parser.consume_token(&Token::EOF)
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
    let mut expression = stored_text::parse(expression)?;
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
        ControlFlow::<!>::Continue(())
    });
    Ok(stored_text::print(expression))
}
