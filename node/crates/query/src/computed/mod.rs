//! Compiles and evaluates the defaults, generated columns and conditions of a stream.
//!
//! An expression is planned like the one column of a query over the stream's other columns, in
//! PostgreSQL's dialect and UTC. Its value therefore does not depend on who appends.
//!
//! `plain` applies the expressions to one row without a batch. `row_expression` evaluates them for
//! it, and `scalar` the common ones without any array.

pub(crate) mod plain;
pub(crate) mod row_expression;
mod scalar;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use alluvium_core::ids::StreamId;
use alluvium_core::schema::constraint::{Constraint, ConstraintKind};
use alluvium_core::schema::table::DELETED;
use alluvium_core::schema::{Column, ColumnType, Computed, StreamSchema};
use alluvium_core::stream::Stream;
use alluvium_dialect::SessionFunctions;
use alluvium_dialect::bytea;
use alluvium_formats::columns::{field, log_schema, log_type};
use alluvium_formats::rows::{self, Compute};
use alluvium_sql::error::{ErrorKind, SqlError, SqlState};
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::{self, Statement};
use alluvium_sql::tree::Tree;
use arrow::array::{
    ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions, new_empty_array,
};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{DataType, Schema};
use datafusion::common::DFSchemaRef;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::TableProvider;
use datafusion::datasource::empty::EmptyTable;
use datafusion::execution::SessionState;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Volatility};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::physical_expr::PhysicalExpr;
use futures::FutureExt;
use parking_lot::Mutex;

use self::row_expression::RowExpression;
use crate::catalog::{Catalog, OneCatalog, Tables};
use crate::sequences::{SessionSequences, functions};
use crate::views::validation;

/// The name of the table that stands for the row.
const ROW: &str = "new";

/// The compiled expressions of one stream.
#[derive(Debug)]
pub(crate) struct ComputedColumns {
    /// The defaults and generated columns, by column index.
    expressions: BTreeMap<usize, Expression>,
    /// The conditions of check constraints and partial indexes, by their names.
    conditions: BTreeMap<String, Expression>,
}

/// The expressions of one stream, with the `current_user` and the settings of a writer.
#[derive(Debug)]
pub(crate) struct SessionColumns {
    pub(crate) columns: Arc<ComputedColumns>,
    pub(crate) functions: SessionFunctions,
    pub(crate) sequences: Arc<SessionSequences>,
    pub(crate) stream: Arc<Stream>,
    /// True for rows that the stream has already, which no check constraint refuses.
    pub(crate) is_stored: bool,
}

/// The compiled expressions of the stream definitions that are in use.
#[derive(Debug, Default)]
pub(crate) struct ComputedCache(Mutex<BTreeMap<StreamId, CacheEntry>>);

type CacheEntry = (Weak<Stream>, Arc<ComputedColumns>);

#[derive(Debug)]
struct Expression {
    code: Code,
    /// The same expression for one row of plain values, if it has that form.
    for_row: Option<Arc<RowExpression>>,
    /// The name of a function whose result may differ between calls.
    varying_function: Option<String>,
    /// True if the result may also differ between the rows of one statement.
    is_volatile: bool,
    /// The indices of the columns that the expression reads.
    reads: BTreeSet<usize>,
}

#[derive(Debug)]
enum Code {
    Fixed(Arc<dyn PhysicalExpr>),
    /// An expression with `now()` or the like, which is replaced by its value for each batch.
    PerBatch(Box<Planned>),
}

#[derive(Debug)]
struct Planned {
    state: SessionState,
    expr: Expr,
    input: DFSchemaRef,
}

impl ComputedCache {
    /// Returns the expressions of a stream, compiling them if its definition is new.
    pub(crate) fn get(
        &self,
        base: &SessionState,
        stream: &Arc<Stream>,
    ) -> Result<Arc<ComputedColumns>, SqlError> {
        let entries = || self.0.lock();
        if let Some((known, compiled)) = entries().get(&stream.id)
            && known.as_ptr() == Arc::as_ptr(stream)
        {
            return Ok(Arc::clone(compiled));
        }
        let compiled = Arc::new(ComputedColumns::new(base, &stream.definition.schema)?);
        let mut entries = entries();
        entries.retain(|_, (known, _)| known.strong_count() != 0);
        entries.insert(stream.id, (Arc::downgrade(stream), Arc::clone(&compiled)));
        Ok(compiled)
    }
}

impl ComputedColumns {
    /// Compiles and checks every default and generated column.
    pub(crate) fn new(base: &SessionState, schema: &StreamSchema) -> Result<Self, SqlError> {
        let mut expressions = BTreeMap::new();
        for (index, column) in schema.columns().iter().enumerate() {
            if let Some(expression) = Expression::of(base, column, schema.columns())? {
                expressions.insert(index, expression);
            }
        }
        let mut conditions = BTreeMap::new();
        for constraint in schema.constraints() {
            let Some(text) = constraint.condition() else { continue };
            let condition = Expression::condition(base, text, schema)?;
            if let (Some(name), Some(_)) = (&condition.varying_function, constraint.unique()) {
                let reason = format!("{name}() is not immutable, so an index cannot depend on it");
                return Err(SqlError::invalid(reason));
            }
            conditions.insert(constraint.name.clone(), condition);
        }
        Ok(ComputedColumns { expressions, conditions })
    }

    /// Evaluates the condition of a constraint for rows in the log schema.
    pub(crate) fn condition(
        &self,
        name: &str,
        rows: &RecordBatch,
        session: Option<&SessionColumns>,
    ) -> Result<BooleanArray, SqlError> {
        Ok(self.conditions[name].evaluate(rows, session)?.as_boolean().clone())
    }

    /// Returns the function, if any, through which equal input may give a column another value.
    pub(crate) fn varying_function(&self, column: usize) -> Option<&str> {
        let expression = self.expressions.get(&column)?;
        let inherited = || expression.reads.iter().find_map(|&read| self.varying_function(read));
        expression.varying_function.as_deref().or_else(inherited)
    }
}

impl Compute for SessionColumns {
    fn evaluate(&self, column: usize, rows: &RecordBatch) -> Result<ArrayRef, String> {
        let expression =
            self.columns.expressions.get(&column).ok_or("the column has no expression")?;
        expression.evaluate(rows, Some(self)).map_err(|error| error.to_string())
    }

    fn check(&self, rows: &RecordBatch) -> Result<(), String> {
        self.check_new(rows).map_err(|error| error.to_string())
    }

    fn was_unavailable(&self) -> bool {
        let kind = self.sequences.failure.lock().as_ref().map(SqlError::kind);
        matches!(kind, Some(ErrorKind::Unavailable | ErrorKind::ResourceExhausted))
    }
}

impl SessionColumns {
    fn check_new(&self, rows: &RecordBatch) -> Result<(), SqlError> {
        let name = &self.stream.definition.name;
        let schema = &self.stream.definition.schema;
        if self.is_stored || schema.constraints().is_empty() || rows.num_rows() == 0 {
            return Ok(());
        }
        let mut rows = rows.clone();
        if schema.is_table() {
            let is_written = rows[DELETED].as_boolean().iter().map(|flag| Some(flag != Some(true)));
            rows = filter_record_batch(&rows, &is_written.collect())?;
        } else if schema.uniques().next().is_some() {
            return Err(needs_key_first(name));
        }
        let violated = self.violated(schema.constraints().iter(), &rows)?;
        violated.map_or(Ok(()), |constraint| Err(SqlError::check_violation(name, constraint)))
    }

    /// Returns the name of a check constraint that is false for a row. As in PostgreSQL, they are
    /// tried in the order of their names.
    pub(crate) fn violated<'a>(
        &self,
        constraints: impl Iterator<Item = &'a Constraint>,
        rows: &RecordBatch,
    ) -> Result<Option<&'a String>, SqlError> {
        let checks = constraints.filter(|it| matches!(it.kind, ConstraintKind::Check(_)));
        for name in BTreeSet::from_iter(checks.map(|check| &check.name)) {
            if self.columns.condition(name, rows, Some(self))?.false_count() != 0 {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }
}

/// Returns the error for a unique constraint on a stream.
pub(crate) fn needs_key_first(stream: &str) -> SqlError {
    SqlError::unsupported(format!(
        "with a UNIQUE constraint, \"{stream}\" takes rows only if it has a PRIMARY KEY: add one"
    ))
}

/// Checks a condition, and returns the names of the columns that it reads.
pub(crate) fn condition_columns(
    base: &SessionState,
    text: &str,
    schema: &StreamSchema,
) -> Result<Vec<String>, SqlError> {
    let reads = Expression::condition(base, text, schema)?.reads;
    Ok(reads.into_iter().map(|index| schema.columns()[index].name.clone()).collect())
}

/// Like [`constant_default`], but also evaluates a default such as `now()`.
pub(crate) fn stable_default(
    base: &SessionState,
    column: &Column,
) -> Result<Option<ArrayRef>, SqlError> {
    if column.default_text().is_none() {
        return Ok(None);
    }
    let stable = Expression::of(base, column, &[])?.filter(|default| {
        let Code::PerBatch(planned) = &default.code else { return !default.is_volatile };
        let reads_session = planned.expr.exists(|part| Ok(SessionFunctions::is_call(part)));
        !default.is_volatile && matches!(reads_session, Ok(false))
    });
    stable.map(|it| converted(it.evaluate(&one_row(), None)?, column)).transpose()
}

/// Returns a column's default as one value of its log type, or `None` unless it has a default that
/// is the same for all rows.
pub(crate) fn constant_default(
    base: &SessionState,
    column: &Column,
) -> Result<Option<ArrayRef>, SqlError> {
    if !matches!(column.options.computed, Some(Computed::Default(_))) {
        return Ok(None);
    }
    let expression = Expression::of(base, column, &[])?;
    let constant = expression.filter(|it| it.varying_function.is_none());
    constant.map(|it| converted(it.evaluate(&one_row(), None)?, column)).transpose()
}

impl Expression {
    /// Compiles the expression of `column`, one of `columns`, if it has one.
    fn of(
        base: &SessionState,
        column: &Column,
        columns: &[Column],
    ) -> Result<Option<Expression>, SqlError> {
        let (compiled, clause) = match &column.options.computed {
            None => return Ok(None),
            Some(Computed::Default(text)) => (Expression::default(base, text, column), "DEFAULT"),
            Some(Computed::Generated(text)) => {
                (Expression::generated(base, text, column, columns), "generation expression")
            }
        };
        compiled.map(Some).map_err(|error| {
            error.into_invalid(&format!("the {clause} of column \"{}\"", column.name))
        })
    }

    fn default(base: &SessionState, text: &str, column: &Column) -> Result<Expression, SqlError> {
        let planned = Planned::for_column(base, text, column, &[]).map_err(|error| {
            error.with_suffix(" (a default reads no columns; a generated column does)")
        })?;
        let expression = Expression::new(planned.with_bytes_read(base, text, column)?)?;
        converted(expression.evaluate(&one_row(), None)?, column)?;
        Ok(expression)
    }

    fn generated(
        base: &SessionState,
        text: &str,
        column: &Column,
        columns: &[Column],
    ) -> Result<Expression, SqlError> {
        let planned = Planned::for_column(base, text, column, columns)?;
        converted(new_empty_array(&planned.data_type()?), column)?;
        let expression = Expression::new(planned)?;
        if let Some(name) = &expression.varying_function {
            return Err(SqlError::invalid(format!(
                "{name}() is not immutable; use it in a DEFAULT instead"
            )));
        }
        let is_generated =
            |it: &&Column| matches!(it.options.computed, Some(Computed::Generated(_)));
        match expression.reads.iter().map(|&index| &columns[index]).find(is_generated) {
            None => Ok(expression),
            Some(Column { name, .. }) => Err(SqlError::invalid(format!(
                "it reads the generated column \"{name}\"; repeat that column's expression instead"
            ))),
        }
    }

    fn condition(
        base: &SessionState,
        text: &str,
        schema: &StreamSchema,
    ) -> Result<Expression, SqlError> {
        let planned = Planned::new(base, &format!("({text})"), schema.own_columns());
        let planned =
            planned.map_err(|error| error.with_suffix(" (in the condition of a constraint)"))?;
        if planned.data_type()? != DataType::Boolean {
            let error =
                SqlError::invalid(format!("the condition ({text}) must be of type BOOLEAN"));
            return Err(error.with_state(SqlState::DatatypeMismatch));
        }
        let condition = Expression::new(planned)?;
        if condition.is_volatile {
            return Err(SqlError::invalid(format!(
                "the condition ({text}) must not call a volatile function"
            )));
        }
        Ok(condition)
    }

    fn new(planned: Planned) -> Result<Expression, SqlError> {
        let (mut varying_function, mut is_per_batch) = (None, false);
        let mut is_volatile = false;
        let mut reads = BTreeSet::new();
        planned.expr.apply(|expr| {
            if let Expr::Column(column) = expr {
                reads.insert(planned.input.index_of_column(column)?);
            } else if let Expr::ScalarFunction(call) = expr {
                let volatility = call.func.signature().volatility;
                is_per_batch |=
                    volatility == Volatility::Stable || call.name() == functions::NEXTVAL;
                is_volatile |= volatility == Volatility::Volatile;
                if volatility != Volatility::Immutable {
                    varying_function = Some(call.name().to_owned());
                }
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        let for_row = RowExpression::new(&planned.state, planned.expr.clone(), &planned.input);
        let for_row = for_row.map(Arc::new);
        let code = if is_per_batch {
            Code::PerBatch(Box::new(planned))
        } else {
            Code::Fixed(planned.physical(planned.simplified(None)?)?)
        };
        Ok(Expression { code, for_row, varying_function, is_volatile, reads })
    }

    fn evaluate(
        &self,
        rows: &RecordBatch,
        session: Option<&SessionColumns>,
    ) -> Result<ArrayRef, SqlError> {
        let value = match &self.code {
            Code::Fixed(physical) => physical.evaluate(rows)?,
            Code::PerBatch(planned) => {
                planned.physical(planned.simplified(session)?)?.evaluate(rows)?
            }
        };
        Ok(value.into_array(rows.num_rows())?)
    }
}

impl Planned {
    /// Plans `text` with the cast that PostgreSQL makes when it assigns a value to `column`. Other
    /// values, such as text for a time, are later read like a client's.
    fn for_column(
        base: &SessionState,
        text: &str,
        column: &Column,
        columns: &[Column],
    ) -> Result<Planned, SqlError> {
        let planned = Planned::new(base, &format!("({text})"), columns)?;
        let (found, wanted) = (planned.data_type()?, log_type(&column.column_type));
        let has_integers =
            |list: &DataType| matches!(list, DataType::List(item) if item.data_type().is_integer());
        let is_cast = (found.is_numeric() && wanted.is_numeric())
            || (has_integers(&found) && has_integers(&wanted) && !found.equals_datatype(&wanted))
            || (found.is_temporal() && wanted.is_temporal())
            || (column.column_type == ColumnType::Text && !found.is_string());
        if !is_cast || found == wanted {
            return Ok(planned);
        }
        Planned::new(base, &format!("CAST(({text}) AS {})", column.column_type), columns)
    }

    fn new(base: &SessionState, text: &str, columns: &[Column]) -> Result<Planned, SqlError> {
        let not_row_wise = || {
            SqlError::invalid(
                "it must give one value for each row, without subqueries, aggregates, window \
                 functions or set-returning functions",
            )
        };
        let query = format!("SELECT {text} AS value FROM \"{ROW}\"");
        let Statement::Read(read) = parser::parse(&query, Placeholders::NONE)? else {
            return Err(not_row_wise());
        };
        let state = state_over(base, columns)?;
        let plan = alluvium_dialect::plan(&state, read.statement)
            .now_or_never()
            .ok_or_else(not_row_wise)?;
        let LogicalPlan::Projection(projection) = alluvium_dialect::resolve(&state, plan?)? else {
            return Err(not_row_wise());
        };
        let (LogicalPlan::TableScan(scan), [expr]) = (&*projection.input, &*projection.expr) else {
            return Err(not_row_wise());
        };
        validation::no_subqueries([expr]).map_err(|_| not_row_wise())?;
        let (expr, input) = (expr.clone().unalias(), Arc::clone(&scan.projected_schema));
        Ok(Planned { state, expr, input })
    }

    /// Reads the literals of a default that stand for bytes as a statement would.
    fn with_bytes_read(
        self,
        base: &SessionState,
        text: &str,
        column: &Column,
    ) -> Result<Planned, SqlError> {
        // A client's text has only the hex format, so the escape format needs a cast.
        if let Expr::Literal(value, _) = &self.expr
            && value.data_type().is_string()
            && bytea::holds(&log_type(&column.column_type), DataType::is_binary)
            && converted(value.to_array()?, column).is_err()
        {
            let cast = Planned::new(base, &format!("CAST({text} AS {})", column.column_type), &[])?;
            return Ok(Planned { expr: bytea::read_casts(cast.expr)?, ..cast });
        }
        // Older releases stored casts of malformed text, and their streams must still take rows.
        let expr = bytea::read_casts(self.expr.clone()).unwrap_or(self.expr);
        Ok(Planned { expr, ..self })
    }

    fn data_type(&self) -> Result<DataType, SqlError> {
        Ok(self.expr.get_type(&self.input)?)
    }

    fn physical(&self, simplified: Expr) -> Result<Arc<dyn PhysicalExpr>, SqlError> {
        Ok(self.state.create_physical_expr(simplified, &self.input)?)
    }

    /// Returns the expression with the present time and the values of a session in it.
    fn simplified(&self, session: Option<&SessionColumns>) -> Result<Expr, SqlError> {
        let context = SimplifyContext::builder()
            .with_schema(Arc::clone(&self.input))
            .with_config_options(Arc::clone(self.state.config_options()))
            .with_current_time()
            .build();
        let expr = match session {
            Some(session) => functions::bind(
                session.functions.bind(self.expr.clone())?.data,
                &session.sequences,
            )?,
            None => self.expr.clone(),
        };
        Ok(ExprSimplifier::new(context).simplify(expr)?)
    }
}

/// Returns a state whose only table has `columns`, all nullable.
fn state_over(base: &SessionState, columns: &[Column]) -> Result<SessionState, SqlError> {
    let fields = columns.iter().map(|column| field(&column.name, &column.column_type, true));
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    let row: Arc<dyn TableProvider> = Arc::new(EmptyTable::new(schema));
    let tables = Tables::from([(ROW.to_owned(), row)]);
    let catalog = Catalog::new(tables, Tables::new(), Tables::new(), Tables::new());
    let mut state = alluvium_dialect::condition_state(base)?;
    functions::register_unbound(&mut state)?;
    state.register_catalog_list(Arc::new(OneCatalog(Arc::new(catalog))));
    Ok(state)
}

fn one_row() -> RecordBatch {
    let options = RecordBatchOptions::new().with_row_count(Some(1));
    RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options)
        .expect("a batch without columns may have any length")
}

/// Converts values to the log type of `column`, as an append does.
fn converted(values: ArrayRef, column: &Column) -> Result<ArrayRef, SqlError> {
    let nullable = Column { nullable: true, ..column.clone() };
    let schema = StreamSchema::new(vec![nullable])?;
    let batch = RecordBatch::try_from_iter([(&column.name, values)])
        .map_err(|error| SqlError::internal(error.to_string()))?;
    let batch = rows::conform(&log_schema(&schema), &schema, batch)
        .map_err(|error| SqlError::invalid(error.reason()).classified())?;
    Ok(Arc::clone(batch.column(0)))
}
