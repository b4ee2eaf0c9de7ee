//! Keeps clients from writing to a copy of a PostgreSQL table, or to the mirror of a topic.

use alluvium_core::stream::Stream;
use alluvium_runtime::error::AppendError;

use super::AppendService;

impl AppendService {
    /// Fails if only a source may write to a stream.
    pub(crate) async fn check_not_copy(&self, stream: &Stream) -> Result<(), AppendError> {
        if self.copy_refusal(stream).is_none() {
            return Ok(());
        }
        // Another node may just have taken the table out of its source.
        if let Err(error) = Box::pin(self.meta.catch_up()).await {
            tracing::debug!(%error, "cannot bring the catalog up to date");
        }
        self.copy_refusal(stream).map_or(Ok(()), |reason| Err(AppendError::Denied { reason }))
    }

    pub(super) fn copy_refusal(&self, stream: &Stream) -> Option<String> {
        let schema = &stream.definition.schema;
        if !schema.is_table() && !schema.is_raw() {
            return None;
        }
        self.source().ok()?.copy_refusal(&stream.definition.name)
    }
}
