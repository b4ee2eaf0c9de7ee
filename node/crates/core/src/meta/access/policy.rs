//! Row policies, and the conditions that they put on one role's use of a table.
//!
//! The rules are PostgreSQL's, for a table whose first policy has enabled row security. They differ
//! only for a role that no policy of the table names, such as one that loads events for others to
//! read: see [`new_rows`] and [`has_unchecked_writes`].

use std::collections::BTreeSet;

use super::{Access, Object, Privilege, decide};

/// A row-level security policy. Policies restrict every role but the table's owner and admins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The roles that the policy applies to. Empty once all of them have been dropped.
    pub roles: BTreeSet<String>,
    /// The SQL condition after `USING`, or an empty text if there is none.
    pub condition: String,
    /// `None` for a policy that was created below [`crate::meta::version::ROW_SECURITY`]. It has
    /// the default clauses.
    pub clauses: Option<PolicyClauses>,
}

/// The clauses of a policy other than its roles and `USING`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyClauses {
    /// The command after `FOR`, or `None` for `ALL`.
    pub command: Option<RowCommand>,
    /// The SQL condition after `WITH CHECK`.
    pub check: Option<String>,
    /// True if the policy applies to every role.
    pub is_public: bool,
    /// True if every row must pass this policy, besides one of the permissive ones.
    pub is_restrictive: bool,
}

/// A use of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowCommand {
    /// Reading it.
    Select,
    /// Adding it.
    Insert,
    /// Replacing it.
    Update,
    /// Deleting it.
    Delete,
}

/// The rows of a table that the policies allow to a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowsVisible {
    /// All rows.
    All,
    /// The rows that match at least one SQL condition of each list. An empty list matches no rows.
    Where(Vec<Vec<String>>),
}

impl RowCommand {
    /// All commands, in order.
    pub const ALL: [RowCommand; 4] =
        [RowCommand::Select, RowCommand::Insert, RowCommand::Update, RowCommand::Delete];

    /// Returns the command's word in SQL.
    #[must_use]
    pub fn keyword(self) -> &'static str {
        match self {
            RowCommand::Select => "SELECT",
            RowCommand::Insert => "INSERT",
            RowCommand::Update => "UPDATE",
            RowCommand::Delete => "DELETE",
        }
    }
}

impl Policy {
    /// Returns the condition on existing rows.
    #[must_use]
    pub fn using(&self) -> Option<&str> {
        Some(self.condition.as_str()).filter(|condition| !condition.is_empty())
    }

    /// Returns the condition after `WITH CHECK`.
    #[must_use]
    pub fn check(&self) -> Option<&str> {
        self.clauses.as_ref()?.check.as_deref()
    }

    /// Returns the one command that the policy is for, or `None` if it is for all.
    #[must_use]
    pub fn command(&self) -> Option<RowCommand> {
        self.clauses.as_ref()?.command
    }

    /// Returns true if the policy applies to every role.
    #[must_use]
    pub fn is_public(&self) -> bool {
        self.clauses.as_ref().is_some_and(|clauses| clauses.is_public)
    }

    /// Returns true if the policy narrows what the others allow.
    #[must_use]
    pub fn is_restrictive(&self) -> bool {
        self.clauses.as_ref().is_some_and(|clauses| clauses.is_restrictive)
    }

    /// Returns true if the policy has only clauses that existed before policies guarded writes.
    fn is_for_readers(&self) -> bool {
        let covers_reads = self.command().is_none_or(|command| command == RowCommand::Select);
        covers_reads && self.check().is_none() && !self.is_restrictive()
    }

    /// Returns the condition on new rows.
    fn check_or_using(&self) -> Option<&str> {
        self.check().or(self.using())
    }
}

/// Returns the existing rows that a role may use for a command. It can change only those that it
/// can also read.
#[must_use]
pub fn existing_rows(access: &Access, role: &str, table: &str, command: RowCommand) -> RowsVisible {
    let Some(policies) = policies_for(access, role, table) else { return RowsVisible::All };
    let mut lists = Vec::new();
    add_conditions(&mut lists, &policies, RowCommand::Select, Policy::using);
    add_conditions(&mut lists, &policies, command, Policy::using);
    RowsVisible::Where(lists)
}

/// Returns the rows that a role may write with `INSERT` or `UPDATE`. An updated row must stay
/// visible. A role with `INSERT` that no policy names may add any row, as in earlier releases,
/// while the policies have only the clauses of those releases.
#[must_use]
pub fn new_rows(access: &Access, role: &str, table: &str, command: RowCommand) -> RowsVisible {
    let Some(policies) = policies_for(access, role, table) else { return RowsVisible::All };
    let mut lists = Vec::new();
    if command != RowCommand::Insert {
        add_conditions(&mut lists, &policies, RowCommand::Select, Policy::using);
    } else if policies.is_empty()
        && has_whole_insert(access, role, table)
        && of_table(access, table).all(Policy::is_for_readers)
    {
        return RowsVisible::All;
    }
    add_conditions(&mut lists, &policies, command, Policy::check_or_using);
    RowsVisible::Where(lists)
}

/// Returns true if no policy applies to a role's upserts and deletes without SQL. Policies from
/// before [`crate::meta::version::ROW_SECURITY`] do not restrict those of a role that none of them
/// names, so that an upgrade stops no loader.
#[must_use]
pub fn has_unchecked_writes(access: &Access, role: &str, table: &str) -> bool {
    policies_for(access, role, table).is_none_or(|policies| {
        policies.is_empty()
            && has_whole_insert(access, role, table)
            && of_table(access, table).all(|other| other.clauses.is_none())
    })
}

/// Returns true if a role was granted `INSERT` itself, and not only parts of it.
fn has_whole_insert(access: &Access, role: &str, table: &str) -> bool {
    decide::roles_of(access, role).into_iter().any(|role| {
        let key = (role.to_owned(), Object::Table(table.to_owned()));
        access.grants.get(&key).is_some_and(|held| held.contains(&Privilege::Insert))
    })
}

fn of_table<'a>(access: &'a Access, table: &str) -> impl Iterator<Item = &'a Policy> {
    let from_table = access.policies.range((table.to_owned(), String::new())..);
    from_table.take_while(move |((name, _), _)| name == table).map(|(_, policy)| policy)
}

/// Returns the policies that apply to a role, or `None` if row security does not restrict it.
fn policies_for<'a>(access: &'a Access, role: &str, table: &str) -> Option<Vec<&'a Policy>> {
    if of_table(access, table).next().is_none() || decide::owns(access, role, table).is_ok() {
        return None;
    }
    let roles = decide::roles_of(access, role);
    let applies = |policy: &&Policy| {
        policy.is_public() || policy.roles.iter().any(|named| roles.contains(named.as_str()))
    };
    Some(of_table(access, table).filter(applies).collect())
}

/// Adds one list for the permissive policies of a command, and one for each restrictive policy.
fn add_conditions(
    lists: &mut Vec<Vec<String>>,
    policies: &[&Policy],
    command: RowCommand,
    condition_of: fn(&Policy) -> Option<&str>,
) {
    let mut added = vec![Vec::new()];
    for policy in policies.iter().filter(|policy| policy.command().is_none_or(|own| own == command))
    {
        let Some(condition) = condition_of(policy).map(str::to_owned) else { continue };
        if policy.is_restrictive() {
            added.push(vec![condition]);
        } else {
            added[0].push(condition);
        }
    }
    for list in added {
        if !lists.contains(&list) {
            lists.push(list);
        }
    }
}
