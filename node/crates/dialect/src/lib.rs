//! Planning by PostgreSQL's rules, for queries and views alike.
//!
//! DataFusion's SQL differs from PostgreSQL's in many results. Each submodule corrects one subject,
//! or refuses what it cannot correct, at the steps that `Rules` lists. The functions that the
//! rewrites put into plans are in [`alluvium_functions`]. `alluvium-query` calls [`original`],
//! [`bytea`] and [`column_names`] separately.
//!
//! `query/tests/postgres/corrections.slt` shows for each module what DataFusion gives without it.
//!
//! Invariant: a [`resolve`]d plan means the same in every session. Its casts are explicit and its
//! time zones are arguments. A view's plan is resolved once, under the view's own settings, and
//! is put into a reader's plan only after that plan is resolved ([`planned_table`]).
#![forbid(unsafe_code)]

pub mod bytea;
pub mod column_names;
pub mod declarations;
mod doubts;
pub mod numbers;
pub mod original;
pub mod planned_table;
pub mod relations;
mod session;
mod text;
pub mod time;
pub mod uuid;
mod wildcards;

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::limits;
use alluvium_sql::parser::literal::{self, Literal};
use alluvium_sql::settings::SessionSettings;
use datafusion::common::{DFSchema, Result};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast;

pub use self::session::functions::SessionFunctions;

/// The corrections of one subject, in the order in which they apply.
struct Rules {
    /// Adds functions and planners to the state that all statements share.
    register: fn(&mut SessionState) -> Result<()>,
    /// Adds what depends on the session's settings to the state of one statement.
    prepare: fn(&mut SessionState) -> Result<()>,
    /// Rewrites the syntax tree.
    syntax: fn(&mut ast::Statement, &SessionState) -> Result<()>,
    /// Rewrites the plan before type coercion.
    before_coercion: fn(LogicalPlan, &SessionState) -> Result<LogicalPlan>,
    /// Rewrites the plan after type coercion. Column names and types must stay.
    after_coercion: fn(LogicalPlan, &SessionState) -> Result<LogicalPlan>,
}

impl Rules {
    const NONE: Rules = Rules {
        register: |_| Ok(()),
        prepare: |_| Ok(()),
        syntax: |_, _| Ok(()),
        before_coercion: |plan, _| Ok(plan),
        after_coercion: |plan, _| Ok(plan),
    };
}

const SUBJECTS: [Rules; 7] = [
    wildcards::RULES,
    session::RULES,
    relations::RULES,
    text::RULES,
    time::RULES,
    numbers::RULES,
    uuid::RULES,
];

/// Adds the dialect's functions and planners to the shared state.
pub fn register(state: &mut SessionState) -> Result<()> {
    SUBJECTS.iter().try_for_each(|rules| (rules.register)(state))
}

/// Puts the state of one statement under a session's settings.
pub fn prepare(state: &mut SessionState, settings: Arc<SessionSettings>) -> Result<()> {
    state.config_mut().set_extension(settings);
    SUBJECTS.iter().try_for_each(|rules| (rules.prepare)(state))
}

/// Plans a statement. The types of the plan's parameters may still be unknown.
pub async fn plan(state: &SessionState, mut statement: Parsed) -> Result<LogicalPlan, SqlError> {
    if let Some(syntax) = syntax_of(&mut statement) {
        SUBJECTS.iter().try_for_each(|rules| (rules.syntax)(syntax, state))?;
    }
    let planned = state.statement_to_plan(statement.clone()).await;
    if let Ok(plan) = &planned {
        limits::check_plan(plan)?;
    }
    let is_corrected = syntax_of(&mut statement).is_some_and(|syntax| match &planned {
        Ok(plan) if doubts::has_sort_keys(plan) => {
            doubts::reads_field(plan) && relations::qualify_outer_columns(syntax, state)
        }
        _ => relations::complete(syntax, state),
    });
    if !is_corrected {
        return Ok(planned?);
    }
    let plan = Box::pin(state.statement_to_plan(statement)).await?;
    limits::check_plan(&plan)?;
    Ok(plan)
}

/// Coerces the types of a plan and makes its meaning independent of the session.
pub fn resolve(state: &SessionState, plan: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let plan =
        SUBJECTS.iter().try_fold(plan, |plan, rules| (rules.before_coercion)(plan, state))?;
    let plan = state.analyzer().execute_and_check(plan, state.config_options(), |_, _| {})?;
    Ok(SUBJECTS.iter().try_fold(plan, |plan, rules| (rules.after_coercion)(plan, state))?)
}

/// Returns the state that plans conditions which stand outside a statement. It has the default
/// settings: a reader must not be able to change which rows a policy shows.
pub fn condition_state(base: &SessionState) -> Result<SessionState> {
    let mut state = base.clone();
    limits::start(&mut state);
    prepare(&mut state, Arc::default())?;
    Ok(state)
}

/// Plans a condition on the columns of `schema`, with values for its parameters.
pub fn condition(
    state: &SessionState,
    text: &str,
    parameters: &[Literal],
    schema: &DFSchema,
) -> Result<Expr> {
    let parsed = state.sql_to_expr_with_alias(text, &state.config_options().sql_parser.dialect)?;
    if let Some(alias) = parsed.alias {
        let reason = format!("syntax error at \"{}\": a condition is one expression", alias.value);
        return Err(SqlError::syntax(reason).into());
    }
    let mut condition = parsed.expr;
    literal::bind(&mut condition, parameters)?;
    // The rules rewrite statements, and this one consists of nothing but an expression.
    let mut statement = ast::Statement::Assert { condition, message: None };
    SUBJECTS.iter().try_for_each(|rules| (rules.syntax)(&mut statement, state))?;
    let ast::Statement::Assert { condition: expr, .. } = statement else {
        return Err(SqlError::internal("a rule replaced the statement around a condition").into());
    };
    state.create_logical_expr_from_sql_expr(ast::ExprWithAlias { expr, alias: None }, schema)
}

/// Returns the syntax tree of a statement, or of the statement that it explains.
pub fn syntax_of(statement: &mut Parsed) -> Option<&mut ast::Statement> {
    match statement {
        Parsed::Statement(statement) => Some(statement),
        Parsed::Explain(explain) => syntax_of(&mut explain.statement),
        Parsed::CreateExternalTable(_) | Parsed::CopyTo(_) | Parsed::Reset(_) => None,
    }
}
