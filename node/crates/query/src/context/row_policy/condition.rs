//! The condition of a table's policies, as a query for the rows that pass it.

use std::sync::Arc;

use alluvium_core::meta::access::RowsVisible;
use alluvium_core::meta::split_table_name;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::TARGET;
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::{self, Statement};
use alluvium_sql::settings::SessionSettings;
use arrow::datatypes::Schema;
use datafusion::common::TableReference;
use datafusion::datasource::TableProvider;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::tokenizer::Token;

use crate::alter::mentions;
use crate::catalog::Tables;
use crate::context::{Context, is_target};

/// A parsed condition.
#[derive(Clone, Debug)]
pub(crate) struct Condition {
    pub table: String,
    pub text: String,
    /// Selects from the table of the same name in the schema [`TARGET`].
    pub query: Parsed,
    /// The tables of the subqueries.
    pub reads: Vec<TableReference>,
}

impl Condition {
    /// Returns the indices of the columns on which the verdict may depend.
    pub fn columns_read(&self, columns: &Schema) -> Vec<usize> {
        // The name of the table stands for the whole row, unless it qualifies a column.
        let name = split_table_name(&self.table).1;
        let tokens = parser::tokens(&self.text).unwrap_or_default();
        let reads_all = tokens.iter().enumerate().any(|(at, token)| {
            matches!(token, Token::Word(it) if it.value == name || it.value.to_lowercase() == name)
                && !matches!(tokens[at + 1..], [Token::Period, Token::Word(_), ..])
        });
        let is_read = |at: &usize| mentions(&self.text, columns.field(*at).name()).unwrap_or(true);
        (0..columns.fields().len()).filter(|at| reads_all || is_read(at)).collect()
    }
}

impl Context {
    /// Combines the conditions of several policies.
    pub(crate) fn condition(&self, table: &str, rows: &RowsVisible) -> Result<Condition, SqlError> {
        let RowsVisible::Where(lists) = rows else { return self.parse_condition(table, "TRUE") };
        let any_of = |list: &Vec<String>| {
            let each = Vec::from_iter(list.iter().map(|text| enclosed(text)));
            enclosed(&if each.is_empty() { "FALSE".into() } else { each.join(" OR ") })
        };
        self.parse_condition(table, &Vec::from_iter(lists.iter().map(any_of)).join(" AND "))
    }

    pub(crate) fn parse_condition(&self, table: &str, text: &str) -> Result<Condition, SqlError> {
        let name = split_table_name(table).1;
        let sql =
            format!("SELECT * FROM {TARGET}.\"{table}\" AS \"{name}\" WHERE {}", enclosed(text));
        let Statement::Read(read) = parser::parse(&sql, Placeholders::NONE)? else {
            return Err(SqlError::internal("a query was parsed as something else"));
        };
        let mut reads = self.base.resolve_table_references(&read.statement)?;
        reads.retain(|reference| !is_target(reference));
        Ok(Condition { table: table.into(), text: text.into(), query: read.statement, reads })
    }

    /// Plans the query of a condition over `rows`. Its subqueries read `tables`.
    pub(crate) async fn plan_condition(
        &self,
        condition: Condition,
        rows: Arc<dyn TableProvider>,
        tables: Tables,
    ) -> Result<(SessionState, LogicalPlan), SqlError> {
        let engine = self.for_policies();
        let target = Tables::from([(condition.table, rows)]);
        let state = engine.state_over(tables, Tables::new(), target, Tables::new())?;
        let plan = engine.plan_unresolved(&state, condition.query).await?;
        let plan =
            alluvium_dialect::bytea::read_literals(alluvium_dialect::resolve(&state, plan)?)?;
        Ok((state, plan))
    }

    /// Returns the engine that plans conditions. It has the default time zone and search path, or
    /// a reader could change which rows a policy shows.
    pub(crate) fn for_policies(&self) -> Context {
        let settings = SessionSettings::of_request(self.settings.session.values().clone());
        Context { settings: Arc::new(settings), changed: None, ..self.clone() }
    }
}

/// Returns the reference to a stream or view.
pub(crate) fn reference(table: &str) -> TableReference {
    let (schema, name) = split_table_name(table);
    TableReference::partial(schema, name)
}

/// Puts a condition into parentheses. It may end in a line comment.
fn enclosed(text: &str) -> String {
    format!("({text}\n)")
}
