//! Roles of the in-memory host: the built-in ones, unless a test sets others.

use std::sync::Arc;

use alluvium_core::meta::access::Access;

use super::MemHost;
use crate::host::roles::RoleHost;
use crate::host::{ConsumerHost, ForeignHost};

impl MemHost {
    /// Sets the host's roles, grants and quotas.
    pub fn set_roles(&self, access: Arc<Access>) {
        *self.access.lock() = access;
    }
}

impl RoleHost for MemHost {
    fn access(&self) -> Arc<Access> {
        self.access.lock().clone()
    }
}

impl ForeignHost for MemHost {}

impl ConsumerHost for MemHost {}
