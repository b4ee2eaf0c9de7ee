//! Execution of `ALTER STREAM`.
//!
//! The statement derives the new definition from the present one, checks it against the stream's
//! views and row policies, and proposes it. If another change came first, it starts again.

use std::collections::BTreeMap;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::AlterStream;
use alluvium_core::meta::access::AUDIT;
use alluvium_core::schema::{SchemaChange, StreamSchema};
use alluvium_core::stream::{Stream, StreamDefinition};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::alter::Alter;
use alluvium_sql::parser::catalog::ObjectKind;

use crate::alter::Draft;
use crate::context::{Context, QueryResult};
use crate::host::HostError;
use crate::statements::access::policies;
use crate::statements::block;
use crate::statements::catalog;
use crate::statements::stream::definition;
use crate::statements::view::binding::Binder;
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
        let (definition, notices) = draft.finish();
        done.notices = notices;
        if definition == stream.definition {
            break;
        }
        if definition.retention.is_some() {
            binder.check_allows_retention(&stream, context.host.cluster_version())?;
        }
        let readers = check_columns(context, &stream, &definition.schema, &binder)?;
        definition::prepare_definition(context, &definition, Some(&stream.definition)).await?;
        if drops_column(&stream.definition.schema, &definition.schema)
            && Box::pin(block::commit_early(context, KeptCause::Drop)).await?
        {
            // A committed `DELETE` changes the definition of its stream.
            continue;
        }
        let gains_retention =
            definition.retention.is_some() && stream.definition.retention.is_none();
        if propose(context, &stream, &binder, definition, readers, attempt).await? {
            if gains_retention {
                done.notices.extend(erasure_warnings::of_stream(context, &stream));
            }
            break;
        }
    }
    Ok(done)
}

fn drops_column(old: &StreamSchema, new: &StreamSchema) -> bool {
    let kept = new.stored_columns();
    old.stored_columns().iter().any(|column| kept.iter().all(|it| it.name != column.name))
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
        let schema = stream.definition.schema.altered(SchemaChange::RenameStream(name.clone()))?;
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
    let alter = command(context, stream, binder, definition, readers)?;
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
    if (old.columns(), old.input()) != (schema.columns(), schema.input()) {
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
