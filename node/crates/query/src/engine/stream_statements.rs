//! Execution of `UNDROP STREAM`, and of the statements about producers and consumers.

use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::{DroppedStream, split_table_name};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::stream::StreamStatement;
use alluvium_sql::parser::tag::CommandTag;

use crate::engine::{EngineInner, QueryResult};

impl EngineInner {
    pub(crate) async fn run_stream_statement(
        &self,
        statement: StreamStatement,
    ) -> Result<QueryResult, SqlError> {
        match statement {
            StreamStatement::Undrop { name, new_name } => {
                self.undrop(&name, &new_name).await?;
                Ok(QueryResult::done(CommandTag::UndropStream))
            }
            StreamStatement::DropProducer { name, if_exists } => {
                self.rights().on_cluster(Privilege::Operate)?;
                self.host.drop_producer(&name, if_exists).await?;
                Ok(QueryResult::done(CommandTag::Drop("PRODUCER")))
            }
            StreamStatement::AdvanceConsumer { name, frontier } => {
                if let Some((stream, _)) = frontier.split_once('=') {
                    self.check_read(stream)?;
                }
                self.host.advance_consumer(self.rights().caller(), &name, &frontier).await?;
                Ok(QueryResult::done(CommandTag::AdvanceConsumer))
            }
            StreamStatement::DropConsumer { name, if_exists } => {
                if !self.host.drop_consumer(self.rights().caller(), &name).await? && !if_exists {
                    let reason = format!("you have no consumer \"{name}\"; see system.consumers");
                    return Err(SqlError::not_found(reason));
                }
                Ok(QueryResult::done(CommandTag::Drop("CONSUMER")))
            }
        }
    }

    async fn undrop(&self, name: &str, new_name: &str) -> Result<(), SqlError> {
        self.check_create_in(split_table_name(new_name).0)?;
        let dropped = self.owned_dropped(name).into_iter();
        let Some(latest) = dropped.max_by_key(|it| (it.dropped_at, it.stream.id)) else {
            return Err(SqlError::not_found(format!(
                "no dropped stream \"{name}\" can be brought back: it was purged, never \
                     dropped, or belongs to another role; see system.dropped_streams"
            )));
        };
        if self.is_present(new_name) {
            return Err(SqlError::already_exists(format!(
                "the name \"{new_name}\" is in use; bring the stream back under another: \
                     UNDROP STREAM {name} AS new_name"
            )));
        }
        Ok(self.host.undrop_stream(latest.stream.id, new_name).await?)
    }

    /// Returns the dropped streams of this name that the caller owns. To the caller, those of
    /// other roles do not exist.
    pub(super) fn owned_dropped(&self, name: &str) -> Vec<DroppedStream> {
        let rights = self.rights();
        let mut dropped = self.host.dropped_streams();
        dropped.retain(|it| it.stream.definition.name == name && rights.owns(&it.key()).is_ok());
        dropped
    }
}
