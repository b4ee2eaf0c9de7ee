//! Keeps a read from dividing a transaction that deletes events of a stream (ADR 0016).
//!
//! The deleted events come from the catalog with which a statement began, and its rows from a later
//! cut. The two fit unless the stream has had a deletion in between, because even a stale cut has
//! the rows that were written with the catalog's deletions.

use alluvium_core::ids::StreamId;
use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_sql::error::SqlError;

use super::Context;
use crate::host::HostError;

/// Returns the ids of those that are not tables.
pub(crate) fn deletable<'a>(streams: impl Iterator<Item = &'a Stream>) -> Vec<StreamId> {
    streams.filter(|it| !it.definition.schema.is_table()).map(|it| it.id).collect()
}

/// Returns the streams whose deleted events differ between two catalogs.
pub(crate) fn changed<'a>(
    old: &'a StreamCatalog,
    new: &'a StreamCatalog,
) -> impl Iterator<Item = &'a Stream> {
    let candidates = (!StreamCatalog::ptr_eq(old, new)).then(|| new.values()).into_iter().flatten();
    candidates.map(AsRef::as_ref).filter(move |stream: &&Stream| {
        let deleted = stream.definition.schema.deleted();
        let before = || old.values().find(|it| it.id == stream.id);
        !deleted.is_empty() && before().is_some_and(|it| it.definition.schema.deleted() != deleted)
    })
}

impl Context {
    /// Returns the error for a statement that must start again, because `catalog` lacks a deletion
    /// from one of the streams. Call it once the cut is chosen.
    pub(crate) async fn outdated(
        &self,
        catalog: &StreamCatalog,
        streams: &[StreamId],
    ) -> Result<Option<SqlError>, SqlError> {
        if streams.is_empty() {
            return Ok(None);
        }
        self.host.await_deletions(streams).await?;
        let (present, _) = self.host.catalogs();
        let stream = changed(catalog, &present).find(|stream| streams.contains(&stream.id));
        Ok(stream.map(|it| HostError::StreamChanged { name: it.definition.name.clone() }.into()))
    }
}
