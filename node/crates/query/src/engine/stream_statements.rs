//! Execution of `DROP STREAM`, `UNDROP STREAM` and `DROP PRODUCER`.

use alluvium_core::meta::DroppedStream;
use alluvium_core::meta::access::Privilege;

use crate::engine::{EngineInner, QueryResult};
use crate::error::SqlError;
use crate::parser::stream::StreamStatement;

impl EngineInner {
    pub(crate) async fn run_stream_statement(
        &self,
        statement: StreamStatement,
    ) -> Result<QueryResult, SqlError> {
        match statement {
            StreamStatement::Drop { name, if_exists, purge } => {
                self.drop_or_purge(&name, if_exists, purge).await?;
                Ok(QueryResult::done("DROP STREAM"))
            }
            StreamStatement::Undrop { name, new_name } => {
                self.undrop(&name, &new_name).await?;
                Ok(QueryResult::done("UNDROP STREAM"))
            }
            StreamStatement::DropProducer { name, if_exists } => {
                self.rights().on_cluster(Privilege::Operate)?;
                self.host.drop_producer(&name, if_exists).await?;
                Ok(QueryResult::done("DROP PRODUCER"))
            }
        }
    }

    async fn drop_or_purge(
        &self,
        name: &str,
        if_exists: bool,
        purge: bool,
    ) -> Result<(), SqlError> {
        if purge {
            // An outdated catalog could select other events than the caller means to delete.
            self.host.catch_up().await?;
            let dropped = self.owned_dropped(name);
            if !dropped.is_empty() && !self.host.catalog().contains_key(name) {
                for dropped in dropped {
                    self.host.purge_stream(dropped.stream.id).await?;
                }
                return Ok(());
            }
        }
        self.check_drop(name, if_exists)?;
        let known = self.host.catalog();
        if self.host.views().contains_key(name) {
            return Err(SqlError::invalid(format!("\"{name}\" is a view: use DROP VIEW")));
        }
        if !if_exists && !known.contains_key(name) {
            return Err(SqlError::unknown_stream(name, known.keys().map(String::as_str)));
        }
        Ok(self.host.drop_stream(name, if_exists, purge).await?)
    }

    async fn undrop(&self, name: &str, new_name: &str) -> Result<(), SqlError> {
        // An outdated catalog could lack the most recent drop.
        self.host.catch_up().await?;
        self.rights().on_cluster(Privilege::Create)?;
        let dropped = self.owned_dropped(name).into_iter();
        let Some(latest) = dropped.max_by_key(|it| (it.dropped_at, it.stream.id)) else {
            return Err(SqlError::NotFound {
                reason: format!(
                    "no dropped stream \"{name}\" can be brought back: it was purged, never \
                     dropped, or belongs to another role; see system.dropped_streams"
                ),
            });
        };
        if self.is_present(new_name) {
            return Err(SqlError::AlreadyExists {
                reason: format!(
                    "the name \"{new_name}\" is in use; bring the stream back under another: \
                     UNDROP STREAM {name} AS new_name"
                ),
            });
        }
        Ok(self.host.undrop_stream(latest.stream.id, new_name).await?)
    }

    /// Returns the dropped streams of this name that the caller owns. To the caller, those of
    /// other roles do not exist.
    fn owned_dropped(&self, name: &str) -> Vec<DroppedStream> {
        let rights = self.rights();
        let mut dropped = self.host.dropped_streams();
        dropped.retain(|it| it.stream.definition.name == name && rights.owns(&it.key()).is_ok());
        dropped
    }
}
