//! Execution of `UNDROP STREAM`, and of the statements about producers and consumers.

pub mod alter;
pub mod create;
mod definition;
pub mod delete;
pub(crate) mod growth;
pub(crate) mod insert;
pub(crate) mod insert_literals;
mod insert_texts;
mod insert_times;
pub(crate) mod update;

use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::{DroppedStream, split_table_name};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::stream::StreamStatement;
use alluvium_sql::parser::tag::CommandTag;

use crate::context::{Context, QueryResult};
use crate::statements::access::policies;
use crate::statements::block;
use crate::transaction::KeptCause;

pub(crate) async fn run_stream_statement(
    context: &Context,
    statement: StreamStatement,
) -> Result<QueryResult, SqlError> {
    match statement {
        StreamStatement::Undrop { name, new_name } => {
            undrop(context, &name, &new_name).await?;
            Ok(QueryResult::done(CommandTag::UndropStream))
        }
        StreamStatement::DropProducer { name, if_exists } => {
            context.rights().on_cluster(Privilege::Operate)?;
            context.host.drop_producer(&name, if_exists).await?;
            Ok(QueryResult::done(CommandTag::Drop("PRODUCER")))
        }
        StreamStatement::AdvanceConsumer { name, frontier } => {
            if let Some((stream, _)) = frontier.split_once('=') {
                context.check_read(stream)?;
            }
            // The earlier writes may be the results of the events that the consumer passes.
            Box::pin(block::commit_early(context, KeptCause::Consumer)).await?;
            context.host.advance_consumer(context.rights().caller(), &name, &frontier).await?;
            Ok(QueryResult::done(CommandTag::AdvanceConsumer))
        }
        StreamStatement::DropConsumer { name, if_exists } => {
            if !context.host.drop_consumer(context.rights().caller(), &name).await? && !if_exists {
                let reason = format!("you have no consumer \"{name}\"; see system.consumers");
                return Err(SqlError::not_found(reason));
            }
            Ok(QueryResult::done(CommandTag::Drop("CONSUMER")))
        }
    }
}

async fn undrop(context: &Context, name: &str, new_name: &str) -> Result<(), SqlError> {
    context.check_create_in(split_table_name(new_name).0)?;
    let dropped = owned_dropped(context, name).into_iter();
    let Some(latest) = dropped.max_by_key(|it| (it.dropped_at, it.stream.id)) else {
        return Err(SqlError::not_found(format!(
            "no dropped stream \"{name}\" can be brought back: it was purged, never \
                 dropped, or belongs to another role; see system.dropped_streams"
        )));
    };
    if context.is_present(new_name) {
        return Err(SqlError::already_exists(format!(
            "the name \"{new_name}\" is in use; bring the stream back under another: \
                 UNDROP STREAM {name} AS new_name"
        )));
    }
    policies::check_policies_allow_undrop(context, &latest, new_name)?;
    Ok(context.host.undrop_stream(latest.stream.id, new_name).await?)
}

/// Returns the dropped streams of this name that the caller owns. To the caller, those of
/// other roles do not exist.
pub(crate) fn owned_dropped(context: &Context, name: &str) -> Vec<DroppedStream> {
    let rights = context.rights();
    let mut dropped = context.host.dropped_streams();
    dropped.retain(|it| it.stream.definition.name == name && rights.owns(&it.key()).is_ok());
    dropped
}
