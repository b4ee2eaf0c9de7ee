//! `CREATE STREAM` and `CREATE STREAM … AS`.

use std::sync::Arc;

use alluvium_core::schema::{Column, ColumnType};
use alluvium_core::stream::{Stream, StreamDefinition};
use alluvium_formats::columns::column_type_of_field;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::stream::CreateAs;
use alluvium_sql::parser::tag::CommandTag;
use arrow::datatypes::{DataType, Schema};

use crate::computed::needs_key_first;
use crate::context::appends::Appends;
use crate::context::insert_columns::Defaulted;
use crate::context::{Context, QueryResult};
use crate::host::{Freshness, Host, HostError};
use crate::statements::constraints::declaration;
use crate::statements::stream::definition;

/// Creates a stream or table, and returns notices.
pub(crate) async fn create_stream(
    context: &Context,
    mut definition: StreamDefinition,
    if_not_exists: bool,
) -> Result<Vec<String>, SqlError> {
    let mut notices = Vec::new();
    context.check_create(&definition.name, false)?;
    definition::fit_cluster_version(context, &mut definition);
    if !definition.schema.is_plain() {
        // A statement that creates nothing must not leave a dead-letter table behind.
        if context.host.catalog().contains_key(&definition.name) {
            let exists = HostError::StreamExists { name: definition.name };
            return if if_not_exists { Ok(notices) } else { Err(exists.into()) };
        }
        if !definition.schema.is_table() && definition.schema.uniques().next().is_some() {
            return Err(needs_key_first(&definition.name));
        }
        notices = declaration::complete(context, &mut definition, None)?;
        definition::prepare_definition(context, &definition, None).await?;
    }
    context.host.create_stream(definition, if_not_exists, context.caller.owner()).await?;
    Ok(notices)
}

/// Creates a stream with the columns of a query and appends the query's rows.
pub(crate) async fn create_stream_as(
    context: &Context,
    statement: CreateAs,
    freshness: &Freshness,
) -> Result<QueryResult, SqlError> {
    let CreateAs { clauses, column_names, query, with_data, if_not_exists, tag } = statement;
    context.check_create(&clauses.name, false)?;
    let result = context.read(query, freshness, None).await?;
    let definition = clauses.definition(columns_of(&result.schema, column_names)?)?;
    let name = definition.name.clone();
    match create_stream(context, definition, false).await {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && if_not_exists => {
            return Ok(QueryResult::done(tag));
        }
        created => drop(created?),
    }
    if !with_data {
        return Ok(QueryResult::done(tag));
    }
    let stream = context.host.catalog().get(&name).cloned();
    let stream = stream.ok_or_else(|| SqlError::unknown_stream(&name, std::iter::empty()))?;
    let mut unfilled = Unfilled { host: Arc::clone(&context.host), stream: Some(stream.clone()) };
    // The rows stay or go with their stream, which is not part of a transaction.
    let alone = Context { transaction: None, progress: Arc::default(), ..context.clone() };
    let mut appends = Appends::new(&alone, &stream, Defaulted::default());
    if let Err(error) = appends.append_all(result.batches).await {
        return Err(match unfilled.remove().await {
            Ok(()) => error,
            Err(cause) => error.with_suffix(&format!(
                " (the partly filled stream \"{name}\" could not be dropped: {cause})"
            )),
        });
    }
    unfilled.stream = None;
    let (count, as_of, notice) = appends.finish();
    let notices = [result.notices, notice].concat();
    Ok(QueryResult { as_of, notices, ..QueryResult::done(CommandTag::CreateAs(count)) })
}

/// A stream that is being filled. It is purged if its statement fails, is killed or times out.
pub(crate) struct Unfilled {
    pub host: Arc<dyn Host>,
    pub stream: Option<Arc<Stream>>,
}

impl Unfilled {
    pub async fn remove(&mut self) -> Result<(), SqlError> {
        let Some(stream) = &self.stream else { return Ok(()) };
        let removed = purge(self.host.as_ref(), stream).await;
        self.stream = None;
        removed
    }
}

impl Drop for Unfilled {
    fn drop(&mut self) {
        let (Some(stream), Ok(runtime)) =
            (self.stream.take(), tokio::runtime::Handle::try_current())
        else {
            return;
        };
        let host = Arc::clone(&self.host);
        runtime.spawn(async move {
            if let Err(error) = purge(host.as_ref(), &stream).await {
                let stream = &stream.definition.name;
                tracing::warn!(%error, stream, "cannot drop a partly filled stream");
            }
        });
    }
}

/// Drops a stream with its events, unless another stream has taken its name.
async fn purge(host: &dyn Host, stream: &Stream) -> Result<(), SqlError> {
    let name = &stream.definition.name;
    if host.catalog().get(name).is_some_and(|present| present.id == stream.id) {
        host.drop_stream(name, true, true).await?;
    }
    Ok(())
}

/// Returns a nullable column for each field of a result. `names` rename the first ones.
fn columns_of(result: &Schema, names: Vec<String>) -> Result<Vec<Column>, SqlError> {
    if result.fields().len() < names.len() {
        return Err(SqlError::syntax("more column names are given than the query has columns"));
    }
    let mut names = names.into_iter();
    let columns = result.fields().iter().map(|field| {
        let name = names.next().unwrap_or_else(|| field.name().clone());
        let column_type = match field.data_type() {
            DataType::Null => Some(ColumnType::Text),
            _ => column_type_of_field(field),
        };
        let column_type = column_type.ok_or_else(|| {
            SqlError::unsupported(format!(
                "column \"{name}\" has the type {}, which a stream cannot store; cast it",
                field.data_type()
            ))
        })?;
        Ok(Column::new(name, column_type, true))
    });
    columns.collect()
}
