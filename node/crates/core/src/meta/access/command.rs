//! Commands that change roles, grants, owners and policies, and their errors.

use std::collections::BTreeSet;

use super::{Object, Policy, Privilege, QuotaChanges, Verifiers, names_a_write};

/// The subject of a `GRANT` or `REVOKE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Granted {
    /// Each of these privileges on each of these objects.
    Privileges(BTreeSet<Privilege>, BTreeSet<Object>),
    /// Membership in these roles.
    Roles(BTreeSet<String>),
}

/// A command that changes access control.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessCommand {
    /// Creates a role.
    CreateRole {
        /// The role's name.
        name: String,
        /// True if the role may log in.
        login: bool,
        /// The password verifiers, if the role has a password.
        verifiers: Option<Verifiers>,
        /// If true, an existing role with this name is left unchanged and is not an error.
        if_not_exists: bool,
        /// The role's quotas.
        quotas: QuotaChanges,
    },
    /// Changes a role's login permission, password or quotas.
    AlterRole {
        /// The role's name.
        name: String,
        /// The new login permission, or `None` to keep it.
        login: Option<bool>,
        /// The new password verifiers, or `None` to keep them.
        verifiers: Option<Verifiers>,
        /// The quotas to set or clear.
        quotas: QuotaChanges,
    },
    /// Drops a role and its grants.
    DropRole {
        /// The role's name.
        name: String,
        /// If true, a missing role is not an error.
        if_exists: bool,
    },
    /// Grants privileges or role membership.
    Grant {
        /// The privileges or roles to grant.
        granted: Granted,
        /// The grantees.
        to: BTreeSet<String>,
    },
    /// Revokes privileges or role membership. Revoking one that was not granted is not an error.
    Revoke {
        /// The privileges or roles to revoke.
        granted: Granted,
        /// The roles to revoke them from.
        from: BTreeSet<String>,
    },
    /// Creates a row policy.
    CreatePolicy {
        /// The policy's name, unique within its table.
        name: String,
        /// The stream or view.
        table: String,
        /// The policy's roles and condition.
        policy: Policy,
    },
    /// Drops a row policy.
    DropPolicy {
        /// The policy's name.
        name: String,
        /// The stream or view.
        table: String,
        /// If true, a missing policy is not an error.
        if_exists: bool,
    },
    /// Makes a role the owner of a table or schema.
    SetOwner {
        /// The stream or view, or the [`super::schema_key`] of the schema.
        table: String,
        /// The role.
        owner: String,
    },
}

impl AccessCommand {
    /// Returns the command's name if it requires [`crate::meta::version::ROW_SECURITY`].
    pub(in crate::meta) fn needs_row_security(&self) -> Option<&'static str> {
        match self {
            AccessCommand::CreatePolicy { policy, .. } if policy.clauses.is_some() => {
                Some("create policy with AS, FOR, WITH CHECK, PUBLIC or a subquery")
            }
            AccessCommand::Grant { granted: Granted::Privileges(privileges, _), .. }
            | AccessCommand::Revoke { granted: Granted::Privileges(privileges, _), .. }
                if names_a_write(privileges) =>
            {
                Some("grant or revoke APPEND, UPDATE or DELETE")
            }
            _ => None,
        }
    }

    /// Returns the command's name if it requires [`crate::meta::version::KAFKA_ACCESS`].
    pub(in crate::meta) fn needs_kafka_access(&self) -> Option<&'static str> {
        match self {
            AccessCommand::CreateRole { verifiers: Some(verifiers), .. }
            | AccessCommand::AlterRole { verifiers: Some(verifiers), .. }
                if verifiers.sha512.is_some() =>
            {
                Some("set a password for SCRAM-SHA-512")
            }
            AccessCommand::Grant { granted: Granted::Privileges(_, objects), .. }
            | AccessCommand::Revoke { granted: Granted::Privileges(_, objects), .. }
                if objects.iter().any(|object| matches!(object, Object::Consumer(_))) =>
            {
                Some("change access to a consumer")
            }
            _ => None,
        }
    }

    /// Returns true if the command grants or revokes a privilege on a schema.
    pub(in crate::meta) fn names_schema(&self) -> bool {
        let (AccessCommand::Grant { granted, .. } | AccessCommand::Revoke { granted, .. }) = self
        else {
            return false;
        };
        let Granted::Privileges(_, objects) = granted else { return false };
        objects.iter().any(|object| matches!(object, Object::Schema(_)))
    }
}

/// The reason that an access command was rejected. Retrying does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAccess {
    /// The name is taken.
    #[error("role \"{name}\" already exists")]
    RoleExists {
        /// The name.
        name: String,
    },
    /// No such role.
    #[error("role \"{name}\" does not exist")]
    RoleUnknown {
        /// The name.
        name: String,
    },
    /// No such stream or view.
    #[error("\"{name}\" does not exist")]
    TableUnknown {
        /// The name.
        name: String,
    },
    /// The role is built in.
    #[error("role \"{name}\" is built in and cannot be dropped")]
    BuiltIn {
        /// The name.
        name: String,
    },
    /// The role cannot be dropped because it owns tables.
    #[error("role \"{name}\" owns {}; drop them or give them another owner", .tables.join(", "))]
    Owns {
        /// The role.
        name: String,
        /// The owned streams and views, sorted by name.
        tables: Vec<String>,
    },
    /// A role would be a member of itself.
    #[error("role \"{member}\" is, or would be, a member of itself through \"{role}\"")]
    Cycle {
        /// The prospective member.
        member: String,
        /// The role that it would join.
        role: String,
    },
    /// The privilege does not apply to this kind of object.
    #[error("privilege {privilege} does not apply to {object}")]
    PrivilegeNotApplicable {
        /// The privilege.
        privilege: Privilege,
        /// The object.
        object: Object,
    },
    /// The table already has a policy with this name.
    #[error("policy \"{name}\" on \"{table}\" already exists")]
    PolicyExists {
        /// The name.
        name: String,
        /// The stream or view.
        table: String,
    },
    /// No such policy.
    #[error("policy \"{name}\" on \"{table}\" does not exist")]
    PolicyUnknown {
        /// The name.
        name: String,
        /// The stream or view.
        table: String,
    },
    /// The limit on roles or policies has been reached.
    #[error("the limit of {count_max} {what} has been reached")]
    TooMany {
        /// The kind of object.
        what: &'static str,
        /// The limit.
        count_max: usize,
    },
    /// The command would leave no admin that can log in.
    #[error("at least one admin must be able to log in")]
    LastAdmin,
}
