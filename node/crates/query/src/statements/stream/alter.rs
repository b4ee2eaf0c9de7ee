//! Execution of `ALTER STREAM`.
//!
//! The statement derives the new definition from the present one, checks it against the stream's
//! views and row policies, and proposes it. If another change came first, it starts again.

use std::collections::BTreeMap;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::access::AUDIT;
use alluvium_core::meta::version::CONSTRAINTS;
use alluvium_core::meta::{AlterStream, ObjectCommand};
use alluvium_core::schema::{SchemaChange, StreamSchema};
use alluvium_core::stream::{Stream, StreamDefinition};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::alter::{Action, Alter, ColumnChange};
use alluvium_sql::parser::catalog::ObjectKind;
use alluvium_sql::parser::sequence::SequenceClauses;
use alluvium_sql::parser::tag::CommandTag;

use super::growth;
use crate::alter::{Draft, Work};
use crate::context::{Context, QueryResult};
use crate::host::HostError;
use crate::statements::access::policies;
use crate::statements::block;
use crate::statements::catalog;
use crate::statements::constraints::validation::{self, TableLock};
use crate::statements::constraints::{declaration, rewrite};
use crate::statements::sequences;
use crate::statements::stream::definition;
use crate::statements::view::binding::Binder;
use crate::statements::view::widening::Widening;
use crate::statements::view::{dataflow_history, erasure_warnings};
use crate::transaction::KeptCause;

/// The number of times that a change is prepared. Each failed attempt means that another change has
/// succeeded.
const ATTEMPTS_MAX: usize = 64;

pub(crate) async fn alter_stream(
    context: &Context,
    alter: &Alter,
) -> Result<QueryResult, SqlError> {
    let Alter { tag, name, if_exists, actions } = alter;
    let mut done = QueryResult::done(*tag);
    context.check_drop(name, *if_exists)?;
    match catalog::kind_of(context, name) {
        Ok(ObjectKind::Stream) => {}
        Ok(_) => {
            return Err(SqlError::invalid(format!(
                "\"{name}\" is a view: change it with CREATE OR REPLACE"
            )));
        }
        Err(_) if *if_exists => return Ok(done),
        Err(_) => {
            let known = context.host.catalog();
            return Err(SqlError::unknown_stream(name, known.keys().map(String::as_str)));
        }
    }
    for attempt in 1.. {
        let (stream, binder) = present(context, name)?;
        let mut draft = Draft::new(&context.base, &stream.definition);
        actions.iter().try_for_each(|action| draft.apply(action))?;
        let identities = std::mem::take(&mut draft.identities);
        let sequences = context.host.sequences();
        let sequence_of = |(column, clauses): (String, SequenceClauses)| {
            Some((sequences.of_column(stream.id, &column)?, clauses))
        };
        let identities = Vec::from_iter(identities.into_iter().filter_map(sequence_of));
        for (sequence, clauses) in &identities {
            clauses.options(Some(&sequence.options))?;
        }
        if *tag == CommandTag::Alter("STREAM") && !stream.definition.schema.has_declarations() {
            draft.definition.schema.forget_spellings();
        }
        let Some(notices) = Box::pin(apply(context, &stream, &binder, draft, attempt)).await?
        else {
            continue;
        };
        for (sequence, clauses) in &identities {
            Box::pin(sequences::alter(context, sequence, clauses)).await?;
        }
        done.notices = notices;
        break;
    }
    Ok(done)
}

/// Gives a stream the definition of a draft, and returns notices. Returns `None` if the draft must
/// be made again.
async fn apply(
    context: &Context,
    stream: &Stream,
    binder: &Binder,
    draft: Draft<'_>,
    attempt: usize,
) -> Result<Option<Vec<String>>, SqlError> {
    let Draft { mut definition, mut notices, work, sources, table_options, .. } = draft;
    let old = &stream.definition;
    if definition == *old && work == Work::None {
        return Ok(Some(notices));
    }
    notices.extend(declaration::complete(context, &mut definition, Some(old))?);
    if work == Work::Copy {
        rewrite::check(context, stream, binder, &definition)?;
        definition::prepare_definition(context, &definition, Some(old)).await?;
        if validation::has_written(context, stream) {
            return validation::commit_writes(context).await.map(|()| None);
        }
        Box::pin(rewrite::run(context, stream, binder, definition, &sources)).await?;
        notices.extend(table_options.map(|_| {
            format!("without a primary key, \"{}\" is a stream and loses its indexes", old.name)
        }));
        return Ok(Some(notices));
    }

    let grows = definition.partitions != old.partitions;
    if grows {
        check_not_audit(&old.name)?;
        growth::check(context, stream)?;
    }
    if definition.expires() {
        binder.check_allows_retention(stream, context.host.cluster_version())?;
    }
    let widening = Box::pin(Widening::of(context, stream, &definition.schema, binder)).await?;
    let readers = match &widening {
        Some(wider) => check_columns(context, &wider.stream, &definition.schema, &wider.binder)?,
        None => check_columns(context, stream, &definition.schema, binder)?,
    };
    definition::prepare_definition(context, &definition, Some(old)).await?;

    let lock = match work {
        Work::None => None,
        Work::Lock | Work::Validate | Work::Copy => Some(TableLock::take(context, stream).await?),
    };
    if work == Work::Validate {
        Box::pin(validation::check_rows(context, stream, &definition)).await?;
    }
    // A committed `DELETE` changes the definition of its stream, so a commit starts the draft over.
    if lock.is_some() && validation::has_written(context, stream) {
        drop(lock);
        return validation::commit_writes(context).await.map(|()| None);
    }
    let has_writes = context.transaction.as_ref().is_some_and(|it| it.needs_commit());
    if has_writes && drops_column(&old.schema, &definition.schema) {
        drop(lock);
        return Box::pin(block::commit_early(context, KeptCause::Drop)).await.map(|_| None);
    }

    let version = definition.schema.version();
    if lock.is_some() {
        definition.schema.declarations_mut().enforced_from = version;
    }
    let gains_retention = definition.expires() && !old.expires();
    let is_renamed = renames_column(&old.schema, &definition.schema);
    let is_done = if let Some(widening) = &widening {
        check_not_audit(&old.name)?;
        notices.extend(widening.notices());
        let alter = Box::new(command(context, stream, binder, definition, readers)?);
        let views = widening.views.iter().map(|view| view.id).collect();
        let outcome = context.host.change_object(ObjectCommand::Widen { alter, views }).await;
        is_applied(outcome.map(drop), attempt)?
    } else {
        propose(context, stream, binder, definition, readers, attempt).await?
    };
    if !is_done {
        return Ok(None);
    }
    if let Some(lock) = lock
        && lock.was_passed(version).await?
        && work == Work::Validate
    {
        Box::pin(check_again(context, old)).await?;
    }
    if grows {
        notices.extend(growth::wait(context, stream.id).await);
    }
    if gains_retention {
        notices.extend(erasure_warnings::of_stream(context, stream));
    } else if is_renamed {
        notices.extend(erasure_warnings::of_renaming(context, stream));
    }
    Ok(Some(notices))
}

/// Checks the rows of a table that was written to while it gained constraints. If that fails, drops
/// the constraints that `old` did not have.
async fn check_again(context: &Context, old: &StreamDefinition) -> Result<(), SqlError> {
    let (stream, binder) = present(context, &old.name)?;
    let Err(error) = validation::check_rows(context, &stream, &stream.definition).await else {
        return Ok(());
    };
    let mut draft = Draft::new(&context.base, &stream.definition);
    for constraint in stream.definition.schema.constraints() {
        if old.schema.constraints().iter().all(|known| known.name != constraint.name) {
            draft.apply(&Action::DropConstraint {
                name: constraint.name.clone(),
                if_exists: true,
            })?;
        }
    }
    for constraint in &mut draft.definition.schema.declarations_mut().constraints {
        let mut known = old.schema.constraints().iter();
        constraint.is_validated &= known.any(|it| it.name == constraint.name && it.is_validated);
    }
    draft.definition.schema.raise_version();
    for column in stream.definition.schema.own_columns() {
        if old
            .schema
            .position(&column.name)
            .is_none_or(|index| old.schema.columns()[index].nullable)
        {
            draft.apply(&Action::Change {
                column: column.name.clone(),
                change: ColumnChange::DropNotNull,
            })?;
        }
    }
    let readers = check_columns(context, &stream, &draft.definition.schema, &binder)?;
    propose(context, &stream, &binder, draft.definition, readers, ATTEMPTS_MAX).await?;
    Err(error.with_suffix(
        " (the new constraints were dropped again; the statement's other changes remain)",
    ))
}

fn drops_column(old: &StreamSchema, new: &StreamSchema) -> bool {
    let kept = new.stored_columns();
    old.stored_columns().iter().any(|column| kept.iter().all(|it| it.name != column.name))
}

fn renames_column(old: &StreamSchema, new: &StreamSchema) -> bool {
    let names = |schema: &StreamSchema| {
        let columns = schema.stored_columns().iter().zip(schema.columns());
        Vec::from_iter(columns.map(|(stored, shown)| (stored.name.clone(), shown.name.clone())))
    };
    let former = names(old);
    names(new).iter().any(|(stored, name)| former.iter().any(|it| it.0 == *stored && it.1 != *name))
}

/// Gives a stream a name that is free. The caller has checked the privileges.
pub(crate) async fn rename_stream(
    context: &Context,
    name: &String,
    new_name: &str,
) -> Result<(), SqlError> {
    for attempt in 1.. {
        let (stream, binder) = present(context, name)?;
        check_not_audit(name)?;
        let mut schema =
            stream.definition.schema.altered(SchemaChange::RenameStream(name.clone()))?;
        // As in PostgreSQL, the key keeps its name.
        if schema.is_table() && CONSTRAINTS <= context.host.cluster_version() {
            schema.declarations_mut().key_name = Some(stream.definition.key_name());
        }
        let definition =
            StreamDefinition { name: new_name.into(), schema, ..stream.definition.clone() };
        let readers = binder.readers_after_rename(name, new_name)?;
        if propose(context, &stream, &binder, definition, readers, attempt).await? {
            break;
        }
    }
    Ok(())
}

/// Returns a stream, and a binder for the views of the same moment.
pub(crate) fn present(context: &Context, name: &str) -> Result<(Stream, Binder), SqlError> {
    let (streams, views) = context.host.catalogs();
    let stream = streams.get(name).ok_or_else(|| HostError::UnknownStream { name: name.into() })?;
    Ok((Stream::clone(stream), Binder::new(&context.compiler, streams.clone(), views)))
}

/// Proposes a definition. Returns false if it must be prepared again.
pub(crate) async fn propose(
    context: &Context,
    stream: &Stream,
    binder: &Binder,
    definition: StreamDefinition,
    readers: BTreeMap<ViewId, String>,
    attempt: usize,
) -> Result<bool, SqlError> {
    let mut alter = command(context, stream, binder, definition, readers)?;
    super::definition::fit_cluster_version(context, &mut alter.definition);
    is_applied(context.host.alter_stream(alter).await, attempt)
}

/// Returns the checked command that gives a stream a definition.
pub(crate) fn command(
    context: &Context,
    stream: &Stream,
    binder: &Binder,
    definition: StreamDefinition,
    readers: BTreeMap<ViewId, String>,
) -> Result<AlterStream, SqlError> {
    let (id, based_on) = (stream.id, stream.definition.schema.version());
    let version = context.host.cluster_version();
    let former_queries = binder.former_queries(&stream.definition.name, version);
    let alter = AlterStream { id, based_on, definition, readers, former_queries };
    dataflow_history::check_alter(context, stream, &alter)?;
    Ok(alter)
}

/// Interprets the outcome of a [`command`]. Returns false if it must be prepared again.
pub(crate) fn is_applied(outcome: Result<(), HostError>, attempt: usize) -> Result<bool, SqlError> {
    match outcome {
        Ok(()) => Ok(true),
        Err(HostError::StreamChanged { .. }) if attempt < ATTEMPTS_MAX => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Checks that no view or policy needs a column that `schema` takes away. Returns the query of
/// each reader of the stream.
fn check_columns(
    context: &Context,
    stream: &Stream,
    schema: &StreamSchema,
    binder: &Binder,
) -> Result<BTreeMap<ViewId, String>, SqlError> {
    let (name, old) = (&stream.definition.name, &stream.definition.schema);
    if (old.columns(), old.input(), old.constraints())
        != (schema.columns(), schema.input(), schema.constraints())
    {
        check_not_audit(name)?;
    }
    policies::check_policies_allow_columns(context, name, old, schema)?;
    for (index, (column, stored)) in old.columns().iter().zip(old.stored_columns()).enumerate() {
        let kept = schema.stored_columns().iter().position(|it| it.name == stored.name);
        let kept = kept.map(|index| &schema.columns()[index]);
        let change = match kept {
            None => "be dropped",
            Some(kept) if kept.column_type != column.column_type => "change its type",
            Some(_) => continue,
        };
        let mut views = Vec::new();
        for view in binder.readers(name) {
            if binder.reads_column(view, stream, index)? {
                views.push(format!("view \"{}\"", view.definition.name));
            }
        }
        views.dedup();
        if !views.is_empty() {
            return Err(SqlError::invalid(format!(
                "column \"{}\" cannot {change}, because it is read by {}; drop or replace them first",
                column.name,
                views.join(", ")
            )));
        }
    }
    let queries = binder.readers(name).map(|view| match binder.after_alter(view, stream, schema) {
        Ok(query) => Ok((view.id, query)),
        Err(error) => Err(error
            .into_invalid(&format!("the change would break view \"{}\"", view.definition.name))),
    });
    queries.collect()
}

pub(crate) fn check_not_audit(name: &str) -> Result<(), SqlError> {
    if name == AUDIT {
        return Err(SqlError::invalid(format!(
            "the node writes its audit log to \"{AUDIT}\", so only its retention and replicas can change"
        )));
    }
    Ok(())
}
