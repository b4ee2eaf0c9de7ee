//! The role under which a session runs its statements.
//!
//! Invariant: the setting `role` takes only a value that [`Session::check_role`] has accepted.

use std::sync::Arc;

use alluvium_core::meta::access::caller::Caller;
use alluvium_query::settings::{ROLE, SettingChange};
use alluvium_service::client::{ClientContext, Protocol};
use alluvium_service::statement::StatementError;

use super::{Session, fault};
use crate::pgwire::message::Fault;

impl Session {
    /// Returns the current role, with the client's address and the session's settings.
    pub(super) fn requester(&self) -> ClientContext {
        let role = self.settings.values().role();
        ClientContext {
            caller: role.map_or_else(|| self.caller.clone(), |role| Caller::Role(role.into())),
            client: Some(self.wire.caller().remote),
            settings: Arc::clone(&self.settings.current.engine),
        }
    }

    /// Checks that the user may make a change, if it is one of the role.
    pub(super) async fn check_change(&mut self, change: &SettingChange) -> Result<(), Fault> {
        let role = change.value.as_deref().filter(|_| change.name.eq_ignore_ascii_case(ROLE));
        match role {
            None | Some("none") => Ok(()),
            Some(role) => self.check_role(role).await,
        }
    }

    /// Checks that the user may still have the current role, since a membership can be revoked.
    pub(super) async fn check_current_role(&mut self) -> Result<(), Fault> {
        let Some(role) = self.settings.values().role().map(str::to_owned) else { return Ok(()) };
        self.check_role(&role).await
    }

    async fn check_role(&mut self, role: &str) -> Result<(), Fault> {
        let node = Arc::clone(&self.node);
        let user = ClientContext::new(self.caller.clone(), Some(self.wire.caller().remote));
        let check = || node.guard.rights(&user.caller).takes_role(role);
        // The membership may just have been granted through another node.
        if check().is_err()
            && let Err(error) = Box::pin(node.meta.catch_up()).await
        {
            tracing::debug!(%error, "cannot bring the catalog up to date");
        }
        check().map_err(|error| {
            node.guard.audit().statement(&user, Protocol::Postgres, "SET ROLE", Err(&error));
            fault("", &StatementError::from(error))
        })
    }
}
