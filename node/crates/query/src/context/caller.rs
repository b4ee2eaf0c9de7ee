//! The rights, limits and session of a statement's caller.

use std::sync::Arc;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::Stream;
use alluvium_dialect::SessionFunctions;
use alluvium_sql::error::SqlError;
use datafusion::execution::runtime_env::RuntimeEnv;

use crate::computed::SessionColumns;
use crate::context::Context;
use crate::rights::Rights;
use crate::sequences::SessionSequences;

impl Context {
    /// Returns the caller's current privileges.
    pub(crate) fn rights(&self) -> Rights {
        Rights::new(self.caller.clone(), self.host.access())
    }

    /// Returns a runtime environment for one statement, limited by the caller's memory quota.
    pub(crate) fn runtime(&self) -> Arc<RuntimeEnv> {
        self.runtimes.of(self.base.runtime_env(), &Rights::new(self.user(), self.host.access()))
    }

    /// Returns the user whose quotas the statement counts against.
    pub(crate) fn user(&self) -> Caller {
        self.settings.user(&self.caller)
    }

    /// Returns `current_user` and the like for the caller's session.
    pub(crate) fn session_functions(&self) -> SessionFunctions {
        SessionFunctions { caller: self.caller.clone(), settings: Arc::clone(&self.settings) }
    }

    /// Returns the defaults and generated columns of a stream, for rows that the caller writes.
    pub(crate) fn columns_in_session(
        &self,
        stream: &Arc<Stream>,
    ) -> Result<SessionColumns, SqlError> {
        let columns = self.computed.get(&self.base, stream)?;
        // The author of a default has had the right to draw from its sequence.
        let rights = Rights::new(Caller::Unrestricted, self.host.access());
        Ok(SessionColumns {
            columns,
            functions: self.session_functions(),
            sequences: self.sequences_with(rights),
            stream: Arc::clone(stream),
            is_stored: false,
        })
    }

    /// Returns the sequences as the caller may use them.
    pub(crate) fn sequences(&self) -> Arc<SessionSequences> {
        self.sequences_with(self.rights())
    }

    pub(super) fn sequences_with(&self, rights: Rights) -> Arc<SessionSequences> {
        Arc::new(SessionSequences::new(Arc::clone(&self.host), rights, Arc::clone(&self.settings)))
    }
}
