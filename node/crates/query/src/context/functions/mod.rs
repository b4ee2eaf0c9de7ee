//! Replaces the calls of SQL functions by their bodies, in the text of a statement (ADR 0038).
//!
//! Nothing after name resolution knows of functions. A view or a policy stores the expanded text,
//! and so keeps the body with which it was created. `calls` finds the calls, `body` writes their
//! replacements, and `renaming` keeps the names in a body apart from those of its arguments.

mod body;
mod calls;
mod renaming;

use std::collections::BTreeSet;

use alluvium_core::foreign::{Definition, ForeignKind};
use alluvium_core::meta::split_table_name;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::function::{Function, Returns};
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::view::ViewStatement;
use alluvium_sql::parser::{self, Statement};

use super::Context;
use super::point::cell::is_integer;

/// The most calls in a statement, including those in bodies.
const CALLS_MAX: usize = 1_000;

/// The aggregates that the dialect rewrites, and that are therefore not registered.
const REWRITTEN_AGGREGATES: [&str; 4] = ["json_agg", "jsonb_agg", "mode", "percentile_disc"];

/// The expansion of one statement.
struct Expansion<'a> {
    context: &'a Context,
    /// The number of bodies around the present text.
    depth: usize,
    call_count: usize,
}

impl Context {
    /// Returns the functions with a catalog name.
    pub(crate) fn functions(&self, name: &str) -> Result<Vec<Function>, SqlError> {
        let catalog = self.host.foreign();
        let found = catalog.get(&ForeignKind::Function.key(name)).map(|object| &object.definition);
        let Some(Definition::Function(statements)) = found else { return Ok(Vec::new()) };
        statements.iter().map(|statement| Function::of_statement(statement)).collect()
    }

    pub(crate) fn is_built_in_function(&self, name: &str) -> bool {
        self.base.scalar_functions().contains_key(name)
            || self.base.aggregate_functions().contains_key(name)
            || self.base.window_functions().contains_key(name)
            || self.is_built_in(name)
            || REWRITTEN_AGGREGATES.contains(&name)
            || name == "row_to_json"
    }

    /// Returns true if a word of a statement is the name of a function in any schema.
    pub(crate) fn may_call_function(&self, sql: &str) -> bool {
        let catalog = self.host.foreign();
        let prefix = ForeignKind::Function.key("");
        let functions =
            catalog.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
        let names =
            BTreeSet::from_iter(functions.map(|(_, object)| split_table_name(&object.name).1));
        let mut words = sql.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        !names.is_empty()
            && words.any(|word| names.contains(word) || names.contains(&*word.to_lowercase()))
    }

    /// Expands the calls in a statement that was parsed from `sql`.
    pub(super) fn expand_statement(
        &self,
        statement: &mut Statement,
        sql: &str,
        parameters: Placeholders<'_>,
    ) -> Result<(), SqlError> {
        if let Statement::View(ViewStatement::Create { definition, .. }) = statement {
            definition.query = self.expand_calls(&definition.query)?;
        } else {
            *statement = parser::parse(&self.expand_calls(sql)?, parameters)?;
        }
        Ok(())
    }

    /// Returns the text of a statement without calls.
    pub(crate) fn expand_calls(&self, sql: &str) -> Result<String, SqlError> {
        Expansion { context: self, depth: 0, call_count: 0 }.statement(sql)
    }

    /// Returns a query that calls a function with its defaults, or else with samples.
    pub(crate) fn trial_call(&self, function: &Function) -> Result<String, SqlError> {
        let mut expansion = Expansion { context: self, depth: 0, call_count: 0 };
        // The planner computes the bounds of a series, which must not be null.
        let sample = |column_type| if is_integer(column_type) { "1" } else { "NULL" };
        let arguments = function.parameters.iter().map(|parameter| {
            parameter.default.is_none().then(|| sample(&parameter.column_type).into())
        });
        let call = expansion.body(function, &Vec::from_iter(arguments), "value")?;
        Ok(if matches!(function.returns, Returns::Value(_)) {
            format!("SELECT {call}")
        } else {
            format!("SELECT * FROM {call} AS trial")
        })
    }
}
