//! Compilation of subscription filters over the rows of a view.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::parser::check_expression;
use alluvium_sql::parser::literal::Literal;
use alluvium_views::fold::Evaluate;
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::DFSchema;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{EmptyRelation, Expr, ExprSchemable, Filter, LogicalPlan};

use super::compile::ViewCompiler;
use super::fold::maintained_part::{Physical, unqualified};
use super::validation;

/// Maximum length of a condition: generous for hand-written SQL, and far below the stack's limit.
const CONDITION_BYTES_MAX: usize = 64 << 10;

impl ViewCompiler {
    /// Compiles a SQL condition, such as `total > 10 AND carrier = 'UA'`, over these columns.
    /// `parameters` are the values of `$1`, `$2`, ….
    ///
    /// # Errors
    /// Fails if the condition does not parse, references an unknown name or depends on more than
    /// one row.
    pub fn condition(
        &self,
        columns: &SchemaRef,
        sql: &str,
        parameters: &[Literal],
    ) -> Result<Arc<dyn Evaluate>, SqlError> {
        if CONDITION_BYTES_MAX < sql.len() {
            let bytes = sql.len();
            return Err(SqlError::invalid(format!(
                "the condition has {bytes} bytes; the limit is {CONDITION_BYTES_MAX}"
            )));
        }
        check_expression(sql)?;
        let schema = DFSchema::try_from(SchemaRef::clone(columns))?;
        let state = alluvium_dialect::condition_state(self.base())?;
        let condition = alluvium_dialect::condition(&state, sql, parameters, &schema)?;
        validation::no_subqueries([&condition]).map_err(|_| {
            SqlError::unsupported(
                "a subscription's condition cannot have a subquery: put the subquery into a \
                 materialized view, and subscribe to that",
            )
        })?;
        validation::deterministic_expression(&condition)?;
        let found = condition.get_type(&schema)?;
        if !matches!(found, DataType::Boolean | DataType::Null) {
            return Err(SqlError::invalid(format!(
                "a condition must be boolean, but {condition} is {found}"
            )));
        }
        let rows = EmptyRelation { produce_one_row: false, schema: Arc::new(schema.clone()) };
        let filter = Filter::try_new(condition, Arc::new(LogicalPlan::EmptyRelation(rows)))?;
        let LogicalPlan::Filter(filter) =
            alluvium_dialect::resolve(&state, LogicalPlan::Filter(filter))?
        else {
            return Err(SqlError::unsupported("a condition must depend on one row alone"));
        };
        ViewCompiler::predicate(&state, filter.predicate, &schema)
    }

    /// Compiles a resolved predicate over the columns of one table.
    pub(crate) fn predicate(
        state: &SessionState,
        predicate: Expr,
        columns: &DFSchema,
    ) -> Result<Arc<dyn Evaluate>, SqlError> {
        Ok(Arc::new(Physical::new(state, unqualified(predicate)?, columns)?))
    }
}
