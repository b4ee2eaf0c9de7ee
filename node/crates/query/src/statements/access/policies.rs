//! Creates policies, and refuses changes that would break them or change their meaning.
//!
//! A condition is stored as text, so the names in it must keep referring to the same things.

use alluvium_core::meta::access::{AccessCommand, Policy, PolicyClauses, RowCommand};
use alluvium_core::meta::version::ROW_SECURITY;
use alluvium_core::meta::{DroppedStream, split_table_name};
use alluvium_core::schema::StreamSchema;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::table_of;

use crate::alter::mentions;
use crate::context::Context;
use crate::context::row_policy::filter::RowFilter;
use crate::views::query_text;

/// The name that stands for every role, unless a role has it.
const EVERY_ROLE: &str = "public";

/// A condition of a policy that depends on some table.
struct Dependent {
    /// The policy's name and table.
    name: String,
    table: String,
    condition: String,
    /// True if a subquery reads the table on which the condition depends.
    has_subquery: bool,
}

/// Runs `CREATE POLICY`. The caller owns the table.
pub(crate) async fn create_policy(
    context: &Context,
    name: String,
    table: String,
    mut policy: Policy,
) -> Result<(), SqlError> {
    let mut clauses = policy.clauses.take().unwrap_or_default();
    if !context.host.access().roles().contains_key(EVERY_ROLE) {
        clauses.is_public |= policy.roles.remove(EVERY_ROLE);
    }
    let mut has_subquery = false;
    let using = Some(&mut policy.condition).filter(|condition| !condition.is_empty());
    for text in [using, clauses.check.as_mut()].into_iter().flatten() {
        *text = with_schemas(context, text)?;
        has_subquery |= Box::pin(check_condition(context, &table, text)).await?;
    }
    // During a rolling upgrade, older nodes must be able to store what they accept themselves.
    let command = clauses.command.filter(|command| *command == RowCommand::Select);
    let is_basic = !has_subquery && clauses == PolicyClauses { command, ..Default::default() };
    if !is_basic || ROW_SECURITY <= context.host.cluster_version() {
        policy.clauses = Some(clauses);
    }
    Ok(context.host.change_access(AccessCommand::CreatePolicy { name, table, policy }).await?)
}

/// Applies the creator's search path to the tables in a condition.
fn with_schemas(context: &Context, condition: &str) -> Result<String, SqlError> {
    const HEAD: &str = "SELECT 1 WHERE ";
    let query = query_text::bind(&format!("{HEAD}{condition}"), &context.search_path())?;
    Ok(query[HEAD.len()..].to_owned())
}

/// Validates a condition against its table. Returns true if it reads other tables.
async fn check_condition(context: &Context, table: &str, text: &str) -> Result<bool, SqlError> {
    let columns = context.policy_columns(table)?;
    let condition = context.parse_condition(table, text)?;
    for reference in &condition.reads {
        let name = table_of(reference);
        if name.is_none_or(|name| context.host.foreign().contains_key(&name)) {
            return Err(SqlError::unsupported(format!(
                "a policy can read only streams, tables and views, not \"{reference}\"; copy \
                 its rows into a table"
            )));
        }
    }
    let has_subquery = !condition.reads.is_empty();
    RowFilter::new(context, condition, &columns).await?.validate().await?;
    Ok(has_subquery)
}

/// Checks that no policy reads one of the tables, other than their own policies. Whoever
/// created the next table of that name would decide what the policy allows.
pub(crate) fn check_policies_allow_drop(
    context: &Context,
    tables: &[&str],
) -> Result<(), SqlError> {
    for dropped in tables {
        for Dependent { name, table, .. } in self::dependents(context, dropped)? {
            if !tables.contains(&table.as_str()) {
                return Err(SqlError::invalid(format!(
                    "policy \"{name}\" on \"{table}\" reads \"{dropped}\"; replace the policy \
                     first"
                )));
            }
        }
    }
    Ok(())
}

/// Checks that no policy refers to a table by its name.
pub(crate) fn check_policies_allow_rename(context: &Context, table: &str) -> Result<(), SqlError> {
    let dependents = self::dependents(context, table)?;
    dependents.iter().try_for_each(|policy| policy.check_lacks(split_table_name(table).1))
}

/// Checks that no policy refers to a column that a stream loses or renames. A new name in a
/// subquery's table must not take the place of an outer column either.
pub(crate) fn check_policies_allow_columns(
    context: &Context,
    stream: &str,
    old: &StreamSchema,
    new: &StreamSchema,
) -> Result<(), SqlError> {
    let dependents = self::dependents(context, stream)?;
    for name in names_only_in(old, new) {
        dependents.iter().try_for_each(|policy| policy.check_lacks(name))?;
    }
    for name in names_only_in(new, old) {
        let mut readers = dependents.iter().filter(|policy| policy.has_subquery);
        readers.try_for_each(|policy| policy.check_lacks(name))?;
    }
    Ok(())
}

/// Returns the conditions of a table's own policies, and those whose subqueries read it.
fn dependents(context: &Context, wanted: &str) -> Result<Vec<Dependent>, SqlError> {
    let access = context.host.access();
    let mut found = Vec::new();
    for ((table, name), policy) in access.policies() {
        for text in [policy.using(), policy.check()].into_iter().flatten() {
            let has_subquery = !DroppedStream::is_key(table)
                && mentions(text, split_table_name(wanted).1)?
                && context
                    .parse_condition(table, text)?
                    .reads
                    .iter()
                    .any(|reference| table_of(reference).is_some_and(|read| read == wanted));
            if has_subquery || table == wanted {
                found.push(Dependent {
                    name: name.clone(),
                    table: table.clone(),
                    condition: text.into(),
                    has_subquery,
                });
            }
        }
    }
    Ok(found)
}

impl Dependent {
    fn check_lacks(&self, identifier: &str) -> Result<(), SqlError> {
        if !mentions(&self.condition, identifier)? {
            return Ok(());
        }
        Err(SqlError::invalid(format!(
            "policy \"{}\" refers to \"{identifier}\"; replace the policy on \"{}\" first",
            self.name, self.table
        )))
    }
}

/// Returns the names of the columns of `schema` that `other` lacks or gives to another column.
fn names_only_in<'a>(schema: &'a StreamSchema, other: &StreamSchema) -> Vec<&'a str> {
    let columns = schema.columns().iter().zip(schema.stored_columns());
    let differing = columns.filter(|(column, stored)| {
        let namesake = other.position(&column.name).map(|index| &other.stored_columns()[index]);
        namesake.is_none_or(|namesake| namesake.name != stored.name)
    });
    differing.map(|(column, _)| column.name.as_str()).collect()
}
