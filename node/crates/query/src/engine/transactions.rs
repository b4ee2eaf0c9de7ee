//! The methods with which a session runs a transaction.

use std::sync::Arc;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::partition::ProducerSequence;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_sql::error::SqlError;
use alluvium_sql::settings::SessionSettings;
use arrow::array::RecordBatch;
use futures::future::BoxFuture;

use super::Engine;
use crate::context::Context;
use crate::statements::block;
use crate::statements::load::{self, Load};
use crate::transaction::{Transaction, WriteProgress};

impl Engine {
    /// Begins a transaction. The cluster learns of it with its first lock or write.
    #[must_use]
    pub fn begin(&self) -> Arc<Transaction> {
        Arc::default()
    }

    /// Returns an engine for one statement, which reports to `progress`. Without a transaction, the
    /// statement commits on its own.
    #[must_use]
    pub fn within(
        &self,
        transaction: Option<Arc<Transaction>>,
        progress: Arc<WriteProgress>,
    ) -> Engine {
        Engine {
            inner: Arc::new(Context { transaction, progress, ..self.inner.context().clone() }),
        }
    }

    /// Combines [`Engine::for_session`] and [`Engine::within`].
    #[must_use]
    pub fn for_statement(
        &self,
        caller: Caller,
        settings: Arc<SessionSettings>,
        transaction: Option<Arc<Transaction>>,
        progress: Arc<WriteProgress>,
    ) -> Engine {
        let context =
            Context { caller, settings, transaction, progress, ..self.inner.context().clone() };
        Engine { inner: Arc::new(context) }
    }

    /// Commits and ends the engine's transaction. Returns a frontier for each stream that it wrote.
    ///
    /// # Errors
    /// After an error of the kind `InDoubt` the outcome is unknown. After any other, nothing has
    /// changed.
    pub fn commit(&self) -> BoxFuture<'_, Result<Vec<(String, Frontier)>, SqlError>> {
        Box::pin(block::commit(self.inner.context()))
    }

    /// Commits events in the log schema that replace or delete the rows with their keys.
    ///
    /// # Errors
    /// Fails as a statement that writes these rows would.
    pub fn upsert<'a>(
        &'a self,
        table: &'a Arc<Stream>,
        events: &'a RecordBatch,
        stamp: Option<ProducerSequence>,
    ) -> BoxFuture<'a, Result<(), SqlError>> {
        Box::pin(load::upsert(self.inner.context(), table, events, stamp))
    }

    /// Begins `COPY … FROM STDIN`. Returns `None` if its rows are plain appends.
    #[must_use]
    pub fn begin_load(&self, stream: &Arc<Stream>) -> Option<Load> {
        Load::begin(self.inner.context(), stream)
    }
}
