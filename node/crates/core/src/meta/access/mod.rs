//! Access control: the catalog's roles, grants, owners and row policies.
//!
//! As in PostgreSQL, privileges are granted to *roles*, and a *user* is a role that may log in. A
//! role inherits the privileges of the roles it is a member of. The catalog never sees passwords:
//! the node that receives one derives [`Verifiers`] from it.
//!
//! [`decide`] authorizes requests, [`policy`] limits them to some rows, `quotas` defines per-user
//! limits, and `codec` is the encoding.
//!
//! Invariants:
//!
//! - Role membership has no cycles.
//! - Grants, owners and policies refer only to existing roles and tables.
//! - The built-in roles always exist.
//! - Once an admin can log in, at least one always can.

pub mod caller;
mod codec;
mod command;
pub mod consumers;
pub mod decide;
pub mod policy;
mod quotas;
mod verifiers;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::meta::DroppedStream;
use crate::meta::version::ROW_SECURITY;

pub(super) use codec::{
    decode_access, decode_access_command, decode_policy_clauses, decode_quotas, encode_access,
    encode_access_command, encode_policy_clauses, encode_quotas,
};
pub use command::{AccessCommand, Granted, InvalidAccess};
pub use policy::{Policy, PolicyClauses, RowCommand, RowsVisible};
pub use quotas::{Quota, QuotaChanges, RateLimiter};
pub use verifiers::{
    ITERATIONS_MAX, ITERATIONS_MIN, KEY_BYTES, SALT_BYTES_MAX, Sha512Keys, Verifiers,
};

/// The built-in superuser role.
pub const ADMIN: &str = "admin";

/// The built-in role for cluster operations.
pub const OPERATOR: &str = "operator";

/// The audit log stream. Only nodes append to it, and it cannot be dropped.
pub const AUDIT: &str = "audit";

/// The start of a [`schema_key`]. No table name contains a space.
pub(super) const SCHEMA_KEY_PREFIX: &str = "schema ";

/// Maximum number of roles. Every node holds all of them in memory and in its checkpoints.
pub const ROLES_MAX: usize = 20_000;

/// Maximum number of roles below cluster version [`ROW_SECURITY`].
const FIRST_ROLES_MAX: usize = 10_000;

/// Maximum number of policies per table. Each is a condition evaluated on every read of the table.
pub const POLICIES_MAX: usize = 64;

/// Maximum length of a policy's condition.
pub const CONDITION_BYTES_MAX: usize = 8 << 10;

/// A privilege. Admins have all privileges, and owners have all on their tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Privilege {
    /// Read a stream or a view.
    Select,
    /// Write to a stream or table. A grant includes [`Privilege::WRITES`]. A request for it is one
    /// to add rows, which [`Privilege::Append`] satisfies too.
    Insert,
    /// Create streams and views in a schema. On the cluster: in `public`, and create schemas.
    Create,
    /// Drain, resume and decommission nodes, and see other users' activity.
    Operate,
    /// Everything.
    Admin,
    /// Add rows, without replacing or deleting any.
    Append,
    /// Replace rows of a table.
    Update,
    /// Delete rows of a table.
    Delete,
}

impl Privilege {
    /// All privileges, in order.
    pub const ALL: [Privilege; 8] = [
        Privilege::Select,
        Privilege::Insert,
        Privilege::Create,
        Privilege::Operate,
        Privilege::Admin,
        Privilege::Append,
        Privilege::Update,
        Privilege::Delete,
    ];

    /// The parts of [`Privilege::Insert`]. They require cluster version [`ROW_SECURITY`].
    pub const WRITES: [Privilege; 3] = [Privilege::Append, Privilege::Update, Privilege::Delete];

    /// Returns true if the privilege applies to tables, and false if it applies to the cluster.
    #[must_use]
    pub fn is_of_tables(self) -> bool {
        match self {
            Privilege::Select
            | Privilege::Insert
            | Privilege::Append
            | Privilege::Update
            | Privilege::Delete => true,
            Privilege::Create | Privilege::Operate | Privilege::Admin => false,
        }
    }

    /// Returns true if a grant of this privilege satisfies a request for another.
    fn satisfies(self, requested: Privilege) -> bool {
        self == requested
            || self == Privilege::Insert && Privilege::WRITES.contains(&requested)
            || self == Privilege::Append && requested == Privilege::Insert
    }
}

impl fmt::Display for Privilege {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Privilege::Select => "SELECT",
            Privilege::Insert => "INSERT",
            Privilege::Create => "CREATE",
            Privilege::Operate => "OPERATE",
            Privilege::Admin => "ADMIN",
            Privilege::Append => "APPEND",
            Privilege::Update => "UPDATE",
            Privilege::Delete => "DELETE",
        })
    }
}

/// The object that a privilege is granted on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Object {
    /// The cluster as a whole.
    Cluster,
    /// A stream or a view, by its name.
    Table(String),
    /// A created schema, by its name.
    Schema(String),
    /// A named consumer or consumer group, as `owner/name`. Neither need exist.
    Consumer(String),
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Object::Cluster => f.write_str("the cluster"),
            Object::Schema(name) => write!(f, "schema \"{name}\""),
            Object::Consumer(name) => write!(f, "consumer \"{name}\""),
            Object::Table(name) => write!(f, "\"{name}\""),
        }
    }
}

/// A role in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// True if the role may log in.
    pub login: bool,
    /// The password verifiers, or `None` if the role has no password.
    pub verifiers: Option<Verifiers>,
    /// The roles that this role is a direct member of.
    pub member_of: BTreeSet<String>,
    /// Limits on the role's own requests. Its members do not inherit them.
    pub quotas: BTreeMap<Quota, u64>,
}

impl Role {
    fn limit(&mut self, changes: &QuotaChanges) {
        for (quota, most) in changes {
            match most {
                Some(most) => self.quotas.insert(*quota, *most),
                None => self.quotas.remove(quota),
            };
        }
    }
}

/// Roles, grants, owners and policies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    pub(super) roles: BTreeMap<String, Role>,
    pub(super) grants: BTreeMap<(String, Object), BTreeSet<Privilege>>,
    pub(super) owners: BTreeMap<String, String>,
    /// Keyed by table and policy name.
    pub(super) policies: BTreeMap<(String, String), Policy>,
}

impl Default for Access {
    fn default() -> Access {
        let built_in = [ADMIN, OPERATOR].map(|name| (name.to_owned(), Role::default()));
        Access {
            roles: BTreeMap::from(built_in),
            grants: BTreeMap::new(),
            owners: BTreeMap::new(),
            policies: BTreeMap::new(),
        }
    }
}

impl Access {
    /// Returns the roles by name.
    #[must_use]
    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }

    /// Returns the granted privileges by role and object.
    #[must_use]
    pub fn grants(&self) -> &BTreeMap<(String, Object), BTreeSet<Privilege>> {
        &self.grants
    }

    /// Returns a role's limit for a quota, or `None` if it is unlimited.
    #[must_use]
    pub fn quota(&self, role: &str, quota: Quota) -> Option<u64> {
        self.roles.get(role).and_then(|role| role.quotas.get(&quota)).copied()
    }

    /// Returns the owner of a stream or view. A table created without a login has none.
    #[must_use]
    pub fn owner(&self, table: &str) -> Option<&str> {
        self.owners.get(table).map(String::as_str)
    }

    /// Returns the policies by table and name.
    #[must_use]
    pub fn policies(&self) -> &BTreeMap<(String, String), Policy> {
        &self.policies
    }

    /// Returns true if any role may log in.
    #[must_use]
    pub fn has_users(&self) -> bool {
        self.roles.values().any(|role| role.login)
    }

    /// Returns true if a grant or policy requires cluster version [`ROW_SECURITY`].
    pub(super) fn uses_row_security(&self) -> bool {
        self.grants.values().any(names_a_write)
            || self.policies.values().any(|policy| policy.clauses.is_some())
    }

    /// Returns true if a grant or password requires [`crate::meta::version::KAFKA_ACCESS`].
    pub(super) fn uses_kafka_access(&self) -> bool {
        let mut passwords = self.roles.values().filter_map(|role| role.verifiers.as_ref());
        passwords.any(|verifiers| verifiers.sha512.is_some())
            || self.grants.keys().any(|(_, object)| matches!(object, Object::Consumer(_)))
    }

    /// Returns the state that results from applying a command.
    pub(super) fn execute(
        &self,
        command: AccessCommand,
        cluster_version: u32,
        is_table: &dyn Fn(&str) -> bool,
    ) -> Result<Access, InvalidAccess> {
        let had_admin = self.has_admin();
        let mut next = self.clone();
        next.change(command, is_table)?;
        let count_max = if cluster_version < ROW_SECURITY { FIRST_ROLES_MAX } else { ROLES_MAX };
        if count_max.max(self.roles.len()) < next.roles.len() {
            return Err(InvalidAccess::TooMany { what: "roles", count_max });
        }
        if had_admin && !next.has_admin() {
            return Err(InvalidAccess::LastAdmin);
        }
        Ok(next)
    }

    /// Sets the owner of a table.
    pub(super) fn own(&mut self, table: &str, owner: &str) {
        self.owners.insert(table.to_owned(), owner.to_owned());
    }

    /// Removes the owner, policies and grants of a dropped table.
    pub(super) fn forget_table(&mut self, table: &str) {
        self.owners.remove(table);
        self.policies.retain(|(of, _), _| of != table);
        self.grants.retain(|(_, object), _| match object {
            Object::Table(name) => name != table,
            Object::Cluster | Object::Schema(_) | Object::Consumer(_) => true,
        });
    }

    /// Removes the owner and grants of a dropped schema.
    pub(super) fn forget_schema(&mut self, schema: &str) {
        self.forget_table(&schema_key(schema));
        let dropped = Object::Schema(schema.to_owned());
        self.grants.retain(|(_, object), _| *object != dropped);
    }

    /// Moves the owner, grants and policies of a table to another name.
    pub(super) fn rename_table(&mut self, from: &str, to: &str) {
        if let Some(owner) = self.owners.remove(from) {
            self.owners.insert(to.to_owned(), owner);
        }
        let policies: Vec<_> =
            self.policies.extract_if(.., |(table, _), _| table == from).collect();
        self.policies.extend(policies.into_iter().map(|((_, name), it)| ((to.into(), name), it)));
        let (from, to) = (Object::Table(from.to_owned()), Object::Table(to.to_owned()));
        let grants: Vec<_> = self.grants.extract_if(.., |(_, object), _| *object == from).collect();
        self.grants.extend(grants.into_iter().map(|((role, _), it)| ((role, to.clone()), it)));
    }

    fn has_admin(&self) -> bool {
        self.roles.iter().any(|(name, role)| role.login && decide::is_admin(self, name))
    }

    fn change(
        &mut self,
        command: AccessCommand,
        is_table: &dyn Fn(&str) -> bool,
    ) -> Result<(), InvalidAccess> {
        match command {
            AccessCommand::CreateRole { name, login, verifiers, if_not_exists, quotas } => {
                let mut role = Role { login, verifiers, ..Role::default() };
                role.limit(&quotas);
                self.create_role(name, role, if_not_exists)
            }
            AccessCommand::AlterRole { name, login, verifiers, quotas } => {
                let Some(role) = self.roles.get_mut(&name) else {
                    return Err(InvalidAccess::RoleUnknown { name });
                };
                role.login = login.unwrap_or(role.login);
                role.verifiers = verifiers.or_else(|| role.verifiers.take());
                role.limit(&quotas);
                Ok(())
            }
            AccessCommand::DropRole { name, if_exists } => self.drop_role(name, if_exists),
            AccessCommand::Grant { granted, to } => self.grant(&granted, &to, is_table),
            AccessCommand::Revoke { granted, from } => self.revoke(&granted, &from, is_table),
            AccessCommand::CreatePolicy { name, table, policy } => {
                self.create_policy(name, table, policy, is_table)
            }
            AccessCommand::DropPolicy { name, table, if_exists } => {
                let exists = self.policies.remove(&(table.clone(), name.clone())).is_some();
                if exists || if_exists {
                    return Ok(());
                }
                Err(InvalidAccess::PolicyUnknown { name, table })
            }
            AccessCommand::SetOwner { table, owner } => {
                check_table(&table, is_table)?;
                self.check_roles([&owner])?;
                self.own(&table, &owner);
                Ok(())
            }
        }
    }

    fn create_role(
        &mut self,
        name: String,
        role: Role,
        if_not_exists: bool,
    ) -> Result<(), InvalidAccess> {
        match (self.roles.contains_key(&name), if_not_exists) {
            (true, true) => return Ok(()),
            (true, false) => return Err(InvalidAccess::RoleExists { name }),
            (false, _) => {}
        }
        self.roles.insert(name, role);
        Ok(())
    }

    fn drop_role(&mut self, name: String, if_exists: bool) -> Result<(), InvalidAccess> {
        if is_built_in(&name) {
            return Err(InvalidAccess::BuiltIn { name });
        }
        match (self.roles.contains_key(&name), if_exists) {
            (false, true) => return Ok(()),
            (false, false) => return Err(InvalidAccess::RoleUnknown { name }),
            (true, _) => {}
        }
        self.owners.retain(|table, owner| *owner != name || !DroppedStream::is_key(table));
        let owned = self.owners.iter().filter(|(_, owner)| **owner == name);
        let tables: Vec<String> = owned.map(|(table, _)| table.clone()).collect();
        if !tables.is_empty() {
            return Err(InvalidAccess::Owns { name, tables });
        }
        self.roles.remove(&name);
        for role in self.roles.values_mut() {
            role.member_of.remove(&name);
        }
        self.grants.retain(|(role, _), _| *role != name);
        for policy in self.policies.values_mut() {
            policy.roles.remove(&name);
        }
        Ok(())
    }

    fn grant(
        &mut self,
        granted: &Granted,
        to: &BTreeSet<String>,
        is_table: &dyn Fn(&str) -> bool,
    ) -> Result<(), InvalidAccess> {
        self.check_granted(granted, to, is_table)?;
        match granted {
            Granted::Privileges(privileges, objects) => {
                for role in to {
                    for object in objects {
                        let held = self.grants.entry((role.clone(), object.clone())).or_default();
                        held.extend(privileges);
                    }
                }
            }
            Granted::Roles(roles) => {
                for member in to {
                    for role in roles {
                        if decide::roles_of(self, role).contains(member.as_str()) {
                            let (member, role) = (member.clone(), role.clone());
                            return Err(InvalidAccess::Cycle { member, role });
                        }
                        let member = self.roles.get_mut(member).expect("checked above");
                        member.member_of.insert(role.clone());
                    }
                }
            }
        }
        Ok(())
    }

    fn revoke(
        &mut self,
        granted: &Granted,
        from: &BTreeSet<String>,
        is_table: &dyn Fn(&str) -> bool,
    ) -> Result<(), InvalidAccess> {
        self.check_granted(granted, from, is_table)?;
        match granted {
            Granted::Privileges(privileges, objects) => {
                for role in from {
                    for object in objects {
                        let key = (role.clone(), object.clone());
                        let Some(held) = self.grants.get_mut(&key) else { continue };
                        withdraw(held, privileges);
                        if held.is_empty() {
                            self.grants.remove(&key);
                        }
                    }
                }
            }
            Granted::Roles(roles) => {
                for member in from {
                    let member = self.roles.get_mut(member).expect("checked above");
                    member.member_of.retain(|role| !roles.contains(role));
                }
            }
        }
        Ok(())
    }

    fn create_policy(
        &mut self,
        name: String,
        table: String,
        policy: Policy,
        is_table: &dyn Fn(&str) -> bool,
    ) -> Result<(), InvalidAccess> {
        check_table(&table, is_table)?;
        self.check_roles(&policy.roles)?;
        if self.policies.contains_key(&(table.clone(), name.clone())) {
            return Err(InvalidAccess::PolicyExists { name, table });
        }
        if POLICIES_MAX <= self.policies.keys().filter(|(of, _)| *of == table).count() {
            let what = "policies on this table";
            return Err(InvalidAccess::TooMany { what, count_max: POLICIES_MAX });
        }
        self.policies.insert((table, name), policy);
        Ok(())
    }

    fn check_granted(
        &self,
        granted: &Granted,
        roles: &BTreeSet<String>,
        is_table: &dyn Fn(&str) -> bool,
    ) -> Result<(), InvalidAccess> {
        self.check_roles(roles)?;
        match granted {
            Granted::Roles(roles) => self.check_roles(roles),
            Granted::Privileges(privileges, objects) => {
                for object in objects {
                    check_privileges(privileges, object)?;
                    match object {
                        Object::Table(name) => check_table(name, is_table)?,
                        Object::Schema(name) => check_table(&schema_key(name), is_table)?,
                        Object::Cluster | Object::Consumer(_) => {}
                    }
                }
                Ok(())
            }
        }
    }

    fn check_roles<'a>(
        &self,
        names: impl IntoIterator<Item = &'a String>,
    ) -> Result<(), InvalidAccess> {
        match names.into_iter().find(|name| !self.roles.contains_key(*name)) {
            None => Ok(()),
            Some(name) => Err(InvalidAccess::RoleUnknown { name: name.clone() }),
        }
    }
}

/// Returns true if the role is built in.
#[must_use]
pub fn is_built_in(name: &str) -> bool {
    name == ADMIN || name == OPERATOR
}

/// Returns the name under which the owner of a schema is kept among the owners of tables.
#[must_use]
pub fn schema_key(schema: &str) -> String {
    format!("{SCHEMA_KEY_PREFIX}{schema}")
}

/// Returns true if one of [`Privilege::WRITES`] is among the privileges.
fn names_a_write(privileges: &BTreeSet<Privilege>) -> bool {
    Privilege::WRITES.iter().any(|write| privileges.contains(write))
}

/// Removes privileges. Revoking `INSERT` takes all its parts, and revoking a part leaves the rest.
fn withdraw(held: &mut BTreeSet<Privilege>, revoked: &BTreeSet<Privilege>) {
    if names_a_write(revoked) && held.remove(&Privilege::Insert) {
        held.extend(Privilege::WRITES);
    }
    held.retain(|privilege| !revoked.contains(privilege));
    if revoked.contains(&Privilege::Insert) {
        held.retain(|privilege| !Privilege::WRITES.contains(privilege));
    }
}

fn check_table(name: &str, is_table: &dyn Fn(&str) -> bool) -> Result<(), InvalidAccess> {
    match is_table(name) {
        true => Ok(()),
        false => Err(InvalidAccess::TableUnknown { name: name.to_owned() }),
    }
}

pub(super) fn check_privileges(
    privileges: &BTreeSet<Privilege>,
    object: &Object,
) -> Result<(), InvalidAccess> {
    let applies = |privilege: Privilege| match object {
        Object::Table(_) => privilege.is_of_tables(),
        Object::Cluster => !privilege.is_of_tables(),
        Object::Schema(_) => privilege == Privilege::Create,
        Object::Consumer(_) => [Privilege::Select, consumers::USAGE].contains(&privilege),
    };
    match privileges.iter().find(|privilege| !applies(**privilege)) {
        None => Ok(()),
        Some(&privilege) => {
            Err(InvalidAccess::PrivilegeNotApplicable { privilege, object: object.clone() })
        }
    }
}
