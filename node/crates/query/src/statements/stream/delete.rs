//! `DELETE` on a stream.
//!
//! A query finds the offsets of the events, and a change of the stream's definition records them
//! ([`alluvium_core::schema::DeletedEvents`]). The same change replaces the views that include the
//! stream with empty generations, so no statement sees a deleted event in a view either.

use std::collections::BTreeMap;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::Privilege;
use alluvium_core::schema::{DELETED_RANGES_MAX, DeletedEvents, SchemaChange};
use alluvium_core::stream::{Stream, StreamDefinition};
use alluvium_formats::columns::{OFFSET, PARTITION};
use alluvium_formats::sql::dialect::Sql;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::table_named;
use alluvium_sql::parser::Read;
use alluvium_sql::parser::tag::CommandTag;
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{Int32Type, Int64Type};
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{self, FromTable, SetExpr, TableFactor};
use datafusion::sql::sqlparser::parser::Parser;
use futures::TryStreamExt;

use super::alter::check_not_audit;
use crate::context::{Context, QueryResult};
use crate::host::Freshness;
use crate::statements::stream::alter;
use crate::statements::view::history;

/// The number of found events that are added to the ranges at once.
const FOUND_EVENTS_MAX: usize = 1 << 20;

/// Returns the stream and the query for the offsets, if the statement deletes from a stream.
pub(crate) fn deletion(
    context: &Context,
    statement: &ast::Statement,
) -> Result<Option<(String, Read)>, SqlError> {
    let ast::Statement::Delete(delete) = statement else { return Ok(None) };
    let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
    let Some(TableFactor::Table { name, alias, .. }) = from.first().map(|it| &it.relation) else {
        return Ok(None);
    };
    let streams = context.host.catalog();
    let stream = table_named(name).and_then(|name| streams.get(&name));
    let Some(stream) = stream.filter(|it| !it.definition.schema.is_table()) else {
        return Ok(None);
    };
    if context.rights().drops(&stream.definition.name).is_err() {
        // A caller without any privilege gets the error for a table that does not exist.
        context.writable(name, Privilege::Delete)?;
        context.rights().drops(&stream.definition.name)?;
    }
    let is_plain = delete.order_by.is_empty() && delete.limit.is_none() && delete.tables.is_empty();
    if !is_plain || delete.returning.is_some() || from.len() != 1 || !from[0].joins.is_empty() {
        return Err(SqlError::unsupported(
            "DELETE on a stream takes only USING and WHERE; SELECT the events first to see them",
        ));
    }
    let own = alias.as_ref().map(|it| it.name.to_string());
    let own = own.or(name.0.last().map(ToString::to_string)).unwrap_or_default();
    let text = format!("SELECT {own}.{PARTITION}, {own}.{OFFSET}");
    let mut query = Parser::new(&Sql).try_with_sql(&text)?.parse_query()?;
    if let SetExpr::Select(select) = query.body.as_mut() {
        select.from = from.iter().chain(delete.using.iter().flatten()).cloned().collect();
        select.selection.clone_from(&delete.selection);
    }
    let statement = Parsed::Statement(Box::new(ast::Statement::Query(query)));
    let read = Read { statement, names_hidden: true, tag: CommandTag::Select };
    Ok(Some((stream.definition.name.clone(), read)))
}

/// Deletes the events whose partitions and offsets `query` returns.
pub(crate) async fn delete_events(
    context: &Context,
    name: &str,
    query: Read,
) -> Result<QueryResult, SqlError> {
    check_not_audit(name)?;
    context.host.catch_up().await?;
    let mut attempt = 0;
    loop {
        attempt += 1;
        let (stream, binder) = alter::present(context, name)?;
        let query = Read { statement: query.statement.clone(), ..query };
        let (known, found) =
            (stream.definition.schema.deleted(), find_events(context, &stream, query).await?);
        let done = QueryResult::done(CommandTag::Delete(found.events() - known.events()));
        if found == *known {
            return Ok(done);
        }
        check_views_can_start_over(context, &stream).await?;
        let schema = stream.definition.schema.altered(SchemaChange::Delete(found))?;
        let readers =
            binder.readers(&stream.definition.name).map(|it| (it.id, it.definition.query.clone()));
        let definition = StreamDefinition { schema, ..stream.definition.clone() };
        if alter::propose(context, &stream, &binder, definition, readers.collect(), attempt).await?
        {
            return Ok(done);
        }
    }
}

/// Returns the deleted events of a stream, with those that the query finds.
async fn find_events(
    context: &Context,
    stream: &Stream,
    query: Read,
) -> Result<DeletedEvents, SqlError> {
    let mut deleted = stream.definition.schema.deleted().clone();
    let batches = context.read(query, &Freshness::Linearizable, None).await?.batches;
    let mut chunks = batches.try_chunks(FOUND_EVENTS_MAX / context.base.config().batch_size());
    while let Some(found) = chunks.try_next().await.map_err(|error| error.1)? {
        add(&found, &mut deleted);
        if DELETED_RANGES_MAX < deleted.ranges() {
            return Err(SqlError::invalid(format!(
                "a stream can have {DELETED_RANGES_MAX} runs of deleted events, and \"{}\" would \
                 have more; copy the events to keep into a new stream, or use a table with a \
                 PRIMARY KEY",
                stream.definition.name
            )));
        }
    }
    Ok(deleted)
}

async fn check_views_can_start_over(context: &Context, stream: &Stream) -> Result<(), SqlError> {
    let (streams, views) = context.host.catalogs();
    // A rebuild has given up the history before its start. It may be waiting for the events that
    // are to be deleted, if tiered storage has lost them.
    let folds = views.values().map(|entry| {
        let rebuild =
            entry.next.as_ref().filter(|next| next.definition == entry.current.definition);
        rebuild.unwrap_or(&entry.current)
    });
    for view in folds.filter(|view| view.definition.folds == Some(stream.id)) {
        let compiled = context.compiler.compiled(view, &streams, &views)?;
        if !history::has_all_events(context, view, &compiled).await? {
            return Err(SqlError::invalid(format!(
                "DELETE builds view \"{0}\" again, which would lose the events that retention \
                 has removed from the stream; to accept that, first run REBUILD VIEW {0} WITH \
                 (accept_history_loss = true)",
                view.definition.name
            )));
        }
    }
    Ok(())
}

/// Adds rows of a partition and an offset.
fn add(found: &[RecordBatch], deleted: &mut DeletedEvents) {
    let mut ranges: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for rows in found {
        let partitions = rows.column(0).as_primitive::<Int32Type>().values().iter();
        for (partition, offset) in
            partitions.zip(rows.column(1).as_primitive::<Int64Type>().values())
        {
            let offset = Offset(offset.unsigned_abs());
            ranges
                .entry(PartitionNumber(partition.unsigned_abs()))
                .or_default()
                .push(offset..offset.advance(1));
        }
    }
    ranges.into_iter().for_each(|(partition, ranges)| deleted.add(partition, ranges));
}
