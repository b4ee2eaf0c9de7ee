//! Execution of `CREATE`, `ALTER` and `DROP SEQUENCE`.

use alluvium_core::ids::StreamId;
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::{ObjectCommand, SequenceChange, split_table_name, table_name};
use alluvium_core::sequence::{self, Sequence};
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::parser::catalog::NewName;
use alluvium_sql::parser::sequence::{SequenceAction, SequenceClauses, SequenceStatement};
use alluvium_sql::parser::stream::index;
use alluvium_sql::parser::tag::CommandTag;

use super::catalog::set_owner;
use crate::context::{Context, QueryResult};
use crate::host::HostError;

pub(super) async fn run(
    context: &Context,
    statement: &SequenceStatement,
) -> Result<QueryResult, SqlError> {
    let SequenceStatement { names, is_conditional, action } = statement;
    if let SequenceAction::Create(clauses) = action {
        create(context, &names[0], *is_conditional, clauses).await?;
        return Ok(QueryResult::done(CommandTag::Create("SEQUENCE")));
    }
    let mut found = Vec::new();
    for name in names {
        let sequence = match context.sequences().find(name) {
            Err(_) if *is_conditional => {
                context.check_drop(name, true)?;
                continue;
            }
            Err(unknown) => return context.check_owned(name).and(Err(unknown)),
            Ok(sequence) => sequence,
        };
        context.sequences().check(&sequence, &[])?;
        if let SequenceAction::Drop { cascade } = action {
            check_drop(context, &sequence, *cascade)?;
        }
        found.push(sequence);
    }
    for sequence in &found {
        match action {
            SequenceAction::Create(clauses) | SequenceAction::Alter(clauses) => {
                alter(context, sequence, clauses).await?;
            }
            SequenceAction::Rename(to) => rename(context, sequence, to).await?,
            SequenceAction::SetOwner(role) => {
                context.rights().on_cluster(Privilege::Admin)?;
                set_owner(context, sequence.name.clone(), role.clone()).await?;
            }
            SequenceAction::Drop { .. } => {
                context.sequences().change(sequence, SequenceChange::Drop).await?
            }
        }
    }
    let is_drop = matches!(action, SequenceAction::Drop { .. });
    Ok(QueryResult::done(if is_drop {
        CommandTag::Drop("SEQUENCE")
    } else {
        CommandTag::Alter("SEQUENCE")
    }))
}

async fn create(
    context: &Context,
    written: &str,
    if_not_exists: bool,
    clauses: &SequenceClauses,
) -> Result<(), SqlError> {
    let name = context.search_path().place(written)?;
    context.check_create_in(split_table_name(&name).0)?;
    let options = clauses.options(None)?;
    let column = owning_column(context, &name, clauses)?;
    let owner = context.caller.owner();
    let command = ObjectCommand::CreateSequence { name: name.clone(), options, owner };
    match context.host.change_object(command).await {
        Err(HostError::NameTaken { .. }) if if_not_exists => return Ok(()),
        outcome => outcome?,
    };
    match context.host.sequences().named(&name) {
        Some(sequence) if column.is_some() || clauses.restart.is_some() => {
            alter(context, sequence, clauses).await
        }
        Some(_) | None => Ok(()),
    }
}

/// Applies clauses to a sequence that the caller owns.
pub(super) async fn alter(
    context: &Context,
    sequence: &Sequence,
    clauses: &SequenceClauses,
) -> Result<(), SqlError> {
    let sequences = context.sequences();
    let options = clauses.options(Some(&sequence.options))?;
    let column = owning_column(context, &sequence.name, clauses)?;
    if clauses.owned_by.is_some() {
        check_not_identity(context, sequence)?;
    }
    let restart = clauses.restart.map(|value| value.unwrap_or(options.start));
    if restart.is_some() || options != sequence.options {
        let (schema, name) = split_table_name(&sequence.name);
        let current = sequences.find_current(&format!("{schema}.{name}")).await?;
        options.check_value(restart.unwrap_or(current.last_value)).map_err(SqlError::invalid)?;
        sequences.change(sequence, SequenceChange::Alter(options, restart)).await?;
    }
    if clauses.owned_by.is_some() {
        sequences.change(sequence, SequenceChange::Own(column)).await?;
    }
    Ok(())
}

pub(super) async fn rename(
    context: &Context,
    sequence: &Sequence,
    to: &NewName,
) -> Result<(), SqlError> {
    context.sequences().check(sequence, &[])?;
    let name = match (to, split_table_name(&sequence.name)) {
        (NewName::Name(new), (schema, _)) => table_name(schema, new),
        (NewName::Schema(_), _) if sequence.owned_by.is_some() => {
            return Err(SqlError::unsupported(
                "an owned sequence stays in the schema of its table: move the table",
            ));
        }
        (NewName::Schema(new), (_, name)) => table_name(new, name),
    };
    context.check_create_in(split_table_name(&name).0)?;
    context.sequences().change(sequence, SequenceChange::Rename(name)).await
}

/// Resolves `OWNED BY` for the sequence with a catalog name.
fn owning_column(
    context: &Context,
    sequence: &str,
    clauses: &SequenceClauses,
) -> Result<Option<(StreamId, String)>, SqlError> {
    let Some(Some((written, column))) = &clauses.owned_by else { return Ok(None) };
    let name = context.search_path().find(written)?;
    context.check_owned(&name)?;
    if split_table_name(&name).0 != split_table_name(sequence).0 {
        let error = SqlError::invalid("a sequence must be in the schema of the table that owns it");
        return Err(error.with_state(SqlState::NotInPrerequisiteState));
    }
    let table =
        context.host.catalog().get(&name).cloned().ok_or(HostError::UnknownStream { name })?;
    index(&table.definition.schema, column)?;
    Ok(Some((table.id, column.clone())))
}

fn check_not_identity(context: &Context, sequence: &Sequence) -> Result<(), SqlError> {
    let owner = context.sequences().table_of(sequence).zip(sequence.owned_by.as_ref());
    let Some((table, (_, name))) = owner else { return Ok(()) };
    let schema = &table.definition.schema;
    let column = &schema.columns()[index(schema, name)?];
    if column.options.identity.is_none()
        || column.default_text() != Some(&sequence::call(&sequence.name))
    {
        return Ok(());
    }
    Err(SqlError::invalid(format!(
        "sequence \"{}\" belongs to the identity column \"{name}\": use ALTER TABLE … DROP IDENTITY",
        sequence.name
    ))
    .with_state(SqlState::DependentObjects))
}

fn check_drop(context: &Context, sequence: &Sequence, cascade: bool) -> Result<(), SqlError> {
    check_not_identity(context, sequence)?;
    let call = sequence::call(&sequence.name);
    for (name, table) in context.host.catalog().iter().filter(|_| !cascade) {
        let mut defaults =
            table.definition.schema.columns().iter().filter_map(|it| it.default_text());
        if defaults.any(|default| default.contains(&call)) {
            return Err(SqlError::invalid(format!(
                "a default of \"{name}\" draws from sequence \"{}\": drop the default, or add CASCADE",
                sequence.name
            ))
            .with_state(SqlState::DependentObjects));
        }
    }
    Ok(())
}
