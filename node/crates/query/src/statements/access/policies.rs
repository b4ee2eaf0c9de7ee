//! Creates policies, and refuses changes that would break them or change their meaning.
//!
//! A condition is stored as text, so the names in it must keep referring to the same things. That
//! includes the policies of dropped streams, which `UNDROP` brings back.

use alluvium_core::meta::access::{AccessCommand, Policy, PolicyClauses, RowCommand, decide};
use alluvium_core::meta::version::ROW_SECURITY;
use alluvium_core::meta::{DroppedStream, split_table_name};
use alluvium_core::schema::StreamSchema;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::table_of;
use arrow::datatypes::Schema;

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
    /// The key of the table, if it is a dropped stream.
    dropped_key: Option<String>,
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
        // In this order, a replacement that takes over meanwhile is seen by one of the checks.
        check_pending_replacements(context, &name, &table, text)?;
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

/// Expands the functions in a condition, and applies the creator's search path to its tables.
fn with_schemas(context: &Context, condition: &str) -> Result<String, SqlError> {
    const HEAD: &str = "SELECT 1 WHERE ";
    let query = context.expand_calls(&format!("{HEAD}{condition}"))?;
    let query = query_text::bind(&query, &context.search_path())?;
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

/// Checks a new condition against the replacements of views that are still being built.
fn check_pending_replacements(
    context: &Context,
    name: &str,
    table: &str,
    text: &str,
) -> Result<(), SqlError> {
    let (streams, views) = context.host.catalogs();
    for (view, entry) in views.iter() {
        let Some(next) = &entry.next else { continue };
        let has_subquery = reads_table(context, table, text, view)?;
        if !has_subquery && view != table {
            continue;
        }
        let old = context.compiler.compiled(&entry.current, &streams, &views)?;
        let new = context.compiler.compiled(next, &streams, &views)?;
        let policy = Dependent {
            name: name.into(),
            table: table.into(),
            dropped_key: None,
            condition: text.into(),
            has_subquery,
        };
        if policy.check_replacement(view, &old.schema, &new.schema).is_err() {
            return Err(SqlError::invalid(format!(
                "view \"{view}\" is being replaced by one with other columns; create the policy \
                 once that has finished"
            )));
        }
    }
    Ok(())
}

/// Returns a warning for each view of a table whose owner is subject to the table's policies.
pub(crate) fn unfiltered_view_notices(context: &Context, table: &str) -> Vec<String> {
    let access = context.host.access();
    let views = context.host.views();
    let mut notices = Vec::new();
    for (name, entry) in views.iter() {
        let Some(owner) = access.owner(name) else { continue };
        let generations = std::iter::once(&entry.current).chain(&entry.next);
        let mut reads = generations.flat_map(|view| &view.definition.reads);
        if reads.any(|read| read == table) && decide::owns(&access, owner, table).is_err() {
            notices.push(format!(
                "view \"{name}\" of role \"{owner}\" still reads all rows of \"{table}\"; drop the \
                 view if the role must not see them"
            ));
        }
    }
    notices
}

/// Checks that no policy that outlasts a `DROP` reads one of its tables. Whoever created the next
/// table of that name would decide what the policy allows. `purged` were dropped earlier.
pub(crate) fn check_policies_allow_drop(
    context: &Context,
    tables: &[&str],
    is_purge: bool,
    purged: &[DroppedStream],
) -> Result<(), SqlError> {
    for dropped in tables {
        for policy in self::dependents(context, dropped)? {
            let Dependent { name, table, dropped_key, .. } = &policy;
            let is_included = match dropped_key {
                Some(key) => purged.iter().any(|stream| stream.key() == *key),
                None => tables.contains(&table.as_str()),
            };
            if !is_included {
                return Err(policy.refusal(&format!("on \"{table}\" reads \"{dropped}\"")));
            }
            let can_return = !is_purge && context.host.catalog().contains_key(table);
            if can_return && table.as_str() != *dropped {
                return Err(SqlError::invalid(format!(
                    "policy \"{name}\" on \"{table}\" reads \"{dropped}\", and UNDROP could bring \
                     it back; drop the policy first, or drop \"{table}\" with PURGE"
                )));
            }
        }
    }
    Ok(())
}

/// Checks that a dropped stream keeps its name if one of its policies reads it by that name.
pub(crate) fn check_policies_allow_undrop(
    context: &Context,
    dropped: &DroppedStream,
    new_name: &str,
) -> Result<(), SqlError> {
    let table = dropped.stream.definition.name.as_str();
    if table == new_name {
        return Ok(());
    }
    let access = context.host.access();
    let key = dropped.key();
    for ((_, name), policy) in access.policies().iter().filter(|((on, _), _)| *on == key) {
        for text in [policy.using(), policy.check()].into_iter().flatten() {
            if reads_table(context, table, text, table)? {
                return Err(SqlError::invalid(format!(
                    "policy \"{name}\" reads \"{table}\"; bring the stream back under that name"
                )));
            }
        }
    }
    Ok(())
}

/// Checks that the replacement of a view has the columns that policies need.
pub(crate) fn check_policies_allow_replacement(
    context: &Context,
    view: &str,
    old: &Schema,
    new: &Schema,
) -> Result<(), SqlError> {
    let dependents = self::dependents(context, view)?;
    dependents.iter().try_for_each(|policy| policy.check_replacement(view, old, new))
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

    // A subquery can use columns without naming them: by position, through `*` or a list of
    // aliases, and in a natural join.
    let is_kept = |name: &str| new.stored_columns().iter().any(|column| column.name == name);
    let keeps_positions = old.stored_columns().iter().all(|column| is_kept(&column.name));
    let has_new_names = !names_only_in(new, old).is_empty();
    for policy in dependents.iter().filter(|policy| policy.has_subquery) {
        if !keeps_positions || (has_new_names && mentions(&policy.condition, "natural")?) {
            return Err(policy.refusal(&format!("depends on the columns of \"{stream}\"")));
        }
    }
    Ok(())
}

/// Returns the conditions of a table's own policies, and those whose subqueries read it.
fn dependents(context: &Context, wanted: &str) -> Result<Vec<Dependent>, SqlError> {
    let access = context.host.access();
    let dropped_streams = context.host.dropped_streams();
    let mut found = Vec::new();
    for ((key, name), policy) in access.policies() {
        let dropped =
            dropped_streams.iter().find(|it| DroppedStream::is_key(key) && it.key() == *key);
        let table = dropped.map_or(key, |it| &it.stream.definition.name);
        // In the policies of a dropped stream, its name does not mean a later table of that name.
        if dropped.is_some() && table == wanted {
            continue;
        }
        for text in [policy.using(), policy.check()].into_iter().flatten() {
            let has_subquery = reads_table(context, table, text, wanted)?;
            if has_subquery || table == wanted {
                found.push(Dependent {
                    name: name.clone(),
                    table: table.clone(),
                    dropped_key: dropped.map(DroppedStream::key),
                    condition: text.into(),
                    has_subquery,
                });
            }
        }
    }
    Ok(found)
}

/// Returns true if a subquery in a condition on `table` reads `wanted`.
fn reads_table(context: &Context, table: &str, text: &str, wanted: &str) -> Result<bool, SqlError> {
    if !mentions(text, split_table_name(wanted).1)? {
        return Ok(false);
    }
    let reads = context.parse_condition(table, text)?.reads;
    Ok(reads.iter().any(|reference| table_of(reference).is_some_and(|read| read == wanted)))
}

impl Dependent {
    fn check_lacks(&self, identifier: &str) -> Result<(), SqlError> {
        if !mentions(&self.condition, identifier)? {
            return Ok(());
        }
        Err(self.refusal(&format!("refers to \"{identifier}\"")))
    }

    /// A subquery needs all columns of a view unchanged. Other conditions need those they name.
    fn check_replacement(&self, view: &str, old: &Schema, new: &Schema) -> Result<(), SqlError> {
        let columns = |schema: &Schema| -> Vec<_> {
            let fields = schema.fields().iter();
            fields.map(|field| (field.name().clone(), field.data_type().clone())).collect()
        };
        if self.has_subquery && columns(old) != columns(new) {
            return Err(self.refusal(&format!("depends on the columns of \"{view}\"")));
        }
        let mut lost = old.fields().iter().filter(|field| new.index_of(field.name()).is_err());
        lost.try_for_each(|field| self.check_lacks(field.name()))
    }

    fn refusal(&self, cause: &str) -> SqlError {
        let Dependent { name, table, .. } = self;
        let remedy = if self.dropped_key.is_some() {
            format!("purge the dropped stream \"{table}\", or UNDROP it and replace the policy")
        } else {
            format!("replace the policy on \"{table}\" first")
        };
        SqlError::invalid(format!("policy \"{name}\" {cause}; {remedy}"))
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
