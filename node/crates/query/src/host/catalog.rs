//! The part of the host interface that reads and changes the catalog.

use std::sync::Arc;

use alluvium_core::comment::Comments;
use alluvium_core::ids::StreamId;
use alluvium_core::index::IndexChange;
use alluvium_core::meta::change_logs::SetChangeLog;
use alluvium_core::meta::{
    AlterStream, DroppedStream, MetaOutcome, ObjectCommand, RenameView, Revision, SchemaCatalog,
};
use alluvium_core::sequence::Sequences;
use alluvium_core::stream::{StreamCatalog, StreamDefinition};
use alluvium_core::view::{ViewCatalog, ViewDefinition};
use async_trait::async_trait;

use super::HostError;
use super::views::without_views;

/// The catalog of streams and views, and the DDL that changes it.
#[async_trait]
pub trait CatalogHost: Send + Sync {
    /// Returns the current stream catalog.
    fn catalog(&self) -> StreamCatalog;

    /// Returns the catalog's revision, or `None` if its changes cannot be guarded.
    fn revision(&self) -> Option<Revision> {
        None
    }

    /// Waits until the catalog includes every change that was acknowledged before the call.
    async fn catch_up(&self) -> Result<(), HostError> {
        Ok(())
    }

    /// Waits until the catalog has the deletions from these streams by every transaction of which
    /// this node may have read a row.
    async fn await_deletions(&self, streams: &[StreamId]) -> Result<(), HostError> {
        let _ = streams;
        Ok(())
    }

    /// Creates a stream owned by `owner`. With `if_not_exists`, an existing stream is not an error.
    async fn create_stream(
        &self,
        definition: StreamDefinition,
        if_not_exists: bool,
        owner: Option<String>,
    ) -> Result<(), HostError>;

    /// Drops a stream. Its events are kept for a time unless `purge` is set. With `if_exists`, a
    /// missing stream is not an error.
    async fn drop_stream(&self, name: &str, if_exists: bool, purge: bool) -> Result<(), HostError>;

    /// Returns the dropped streams that can still be brought back.
    fn dropped_streams(&self) -> Vec<DroppedStream>;

    /// Brings a dropped stream back under `name`, which must be free.
    async fn undrop_stream(&self, id: StreamId, name: &str) -> Result<(), HostError>;

    /// Deletes the events of a dropped stream. A stream that is already purged is not an error.
    async fn purge_stream(&self, id: StreamId) -> Result<(), HostError>;

    /// Drops a producer with its positions. With `if_exists`, a missing producer is not an error.
    async fn drop_producer(&self, name: &str, if_exists: bool) -> Result<(), HostError>;

    /// Replaces a stream's definition. Its events, its views' state and its grants stay.
    async fn alter_stream(&self, alter: AlterStream) -> Result<(), HostError>;

    /// Returns the stream catalog and the view catalog of one moment.
    fn catalogs(&self) -> (StreamCatalog, ViewCatalog) {
        (self.catalog(), self.views())
    }

    /// Returns the current view catalog.
    fn views(&self) -> ViewCatalog {
        ViewCatalog::default()
    }

    /// Creates a view or, with `or_replace`, starts building a replacement for an existing one.
    /// With `if_not_exists`, an existing view is not an error. Returns once the catalog has the
    /// view, without waiting for its backfill.
    async fn create_view(
        &self,
        definition: ViewDefinition,
        if_not_exists: bool,
        or_replace: bool,
        owner: Option<String>,
    ) -> Result<(), HostError> {
        let _ = (definition, if_not_exists, or_replace, owner);
        Err(without_views())
    }

    /// Drops a view and its state. With `if_exists`, a missing view is not an error.
    async fn drop_view(&self, name: &str, if_exists: bool) -> Result<(), HostError> {
        let _ = (name, if_exists);
        Err(without_views())
    }

    /// Renames a view. Its state, owner, grants and policies follow.
    async fn rename_view(&self, rename: RenameView) -> Result<(), HostError>;

    /// Changes the indexes of a view that is a dataflow.
    async fn index_view(&self, name: &str, change: IndexChange) -> Result<(), HostError>;

    /// Sets the change log of a view that is a dataflow.
    async fn set_change_log(&self, command: SetChangeLog) -> Result<(), HostError>;

    /// Returns the sequences. Their values may be outdated.
    fn sequences(&self) -> Arc<Sequences> {
        Arc::default()
    }

    /// Returns the sequences with all values that were drawn before the call.
    async fn current_sequences(&self) -> Result<Arc<Sequences>, HostError> {
        Ok(self.sequences())
    }

    /// Returns the comments.
    fn comments(&self) -> Arc<Comments> {
        Arc::default()
    }

    /// Changes a sequence or a comment, or replaces a rewritten table.
    async fn change_object(&self, command: ObjectCommand) -> Result<MetaOutcome, HostError> {
        let _ = command;
        Err(HostError::Invalid { reason: "this host has no sequences or comments".into() })
    }

    /// Returns the created schemas.
    fn schemas(&self) -> SchemaCatalog;

    /// Creates a schema owned by `owner`. With `if_not_exists`, an existing schema is not an error.
    async fn create_schema(
        &self,
        name: &str,
        if_not_exists: bool,
        owner: Option<String>,
    ) -> Result<(), HostError>;

    /// Drops an empty schema. With `if_exists`, a missing schema is not an error.
    async fn drop_schema(&self, name: &str, if_exists: bool) -> Result<(), HostError>;
}
