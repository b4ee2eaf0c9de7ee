//! Authorization. All protocols use these pure functions and those of [`super::policy`] and
//! [`super::consumers`], and no other code decides access.
//!
//! Access is denied unless one of these rules allows it:
//!
//! - An admin (a member of the role `admin`, or a role with ADMIN on the cluster) may do
//!   everything.
//! - The owner of a schema, stream or view may do everything with it.
//! - The role `operator` has OPERATE on the cluster.
//! - A role has the privileges granted to it and to the roles it is a member of.
//!
//! No role, not even an admin, may append to or drop the [`AUDIT`] stream. An audit log that its
//! subjects could write would prove nothing.

use std::collections::BTreeSet;

use super::{ADMIN, AUDIT, Access, OPERATOR, Object, Privilege, schema_key};

/// A permission error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Neither the role nor any role it is a member of has the privilege.
    #[error("permission denied: {privilege} on {object} is not granted to role \"{role}\"")]
    NotGranted {
        /// The requesting role.
        role: String,
        /// The missing privilege.
        privilege: Privilege,
        /// The object of the request.
        object: Object,
    },
    /// Neither the role nor any role it is a member of owns the stream or view.
    #[error("permission denied: role \"{role}\" is not the owner of \"{table}\"")]
    NotOwner {
        /// The requesting role.
        role: String,
        /// The table, which has another owner or does not exist.
        table: String,
    },
    /// The audit stream is read-only for all roles.
    #[error("permission denied: only nodes append to \"{AUDIT}\", and it cannot be dropped")]
    Audit,
    /// The role does not exist.
    #[error("permission denied: role \"{role}\" does not exist")]
    NoRole {
        /// The requesting role.
        role: String,
    },
}

/// Returns the role and all roles it is a member of, directly or transitively.
#[must_use]
pub fn roles_of<'a>(access: &'a Access, role: &'a str) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut left = vec![role];
    while let Some(name) = left.pop() {
        let Some((name, role)) = access.roles.get_key_value(name) else { continue };
        if found.insert(name.as_str()) {
            left.extend(role.member_of.iter().map(String::as_str));
        }
    }
    found
}

/// Returns true if the role is an admin.
#[must_use]
pub fn is_admin(access: &Access, role: &str) -> bool {
    let roles = roles_of(access, role);
    roles.contains(ADMIN) || has_grant(access, &roles, Privilege::Admin, &Object::Cluster)
}

/// Checks that a role has a privilege on an object. Only admins have privileges on objects that do
/// not exist.
pub fn allows(
    access: &Access,
    role: &str,
    privilege: Privilege,
    object: &Object,
) -> Result<(), Refused> {
    let roles = existing(access, role)?;
    if Privilege::Insert.satisfies(privilege) && is_audit(object) {
        return Err(Refused::Audit);
    }
    let is_owner = match object {
        Object::Table(table) => access.owner(table).is_some_and(|owner| roles.contains(owner)),
        Object::Schema(schema) => {
            access.owner(&schema_key(schema)).is_some_and(|owner| roles.contains(owner))
        }
        Object::Cluster | Object::Consumer(_) => false,
    };
    let is_operating = privilege == Privilege::Operate && roles.contains(OPERATOR);
    let is_granted = has_grant(access, &roles, privilege, object);
    if is_owner || is_operating || is_granted || is_admin(access, role) {
        return Ok(());
    }
    Err(Refused::NotGranted { role: role.to_owned(), privilege, object: object.clone() })
}

/// Checks that a role may drop a stream or view.
pub fn drops(access: &Access, role: &str, table: &str) -> Result<(), Refused> {
    owns(access, role, table)?;
    if table == AUDIT { Err(Refused::Audit) } else { Ok(()) }
}

/// Checks that a role owns a stream or view, or is an admin, and so may manage its grants and
/// policies.
pub fn owns(access: &Access, role: &str, table: &str) -> Result<(), Refused> {
    let roles = existing(access, role)?;
    let is_owner = access.owner(table).is_some_and(|owner| roles.contains(owner));
    if is_owner || is_admin(access, role) {
        return Ok(());
    }
    Err(Refused::NotOwner { role: role.to_owned(), table: table.to_owned() })
}

fn is_audit(object: &Object) -> bool {
    match object {
        Object::Table(table) => table == AUDIT,
        Object::Cluster | Object::Schema(_) | Object::Consumer(_) => false,
    }
}

fn existing<'a>(access: &'a Access, role: &'a str) -> Result<BTreeSet<&'a str>, Refused> {
    let roles = roles_of(access, role);
    match roles.is_empty() {
        true => Err(Refused::NoRole { role: role.to_owned() }),
        false => Ok(roles),
    }
}

fn has_grant(
    access: &Access,
    roles: &BTreeSet<&str>,
    privilege: Privilege,
    object: &Object,
) -> bool {
    let mut held = roles.iter().filter_map(|role| {
        let key = ((*role).to_owned(), object.clone());
        access.grants.get(&key)
    });
    held.any(|privileges| privileges.iter().any(|granted| granted.satisfies(privilege)))
}
