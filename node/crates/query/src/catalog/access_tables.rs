//! The rows of `system.users`, `system.grants` and `system.policies`.

use std::sync::Arc;

use alluvium_core::meta::DroppedStream;
use alluvium_core::meta::access::{
    Object, Policy, Privilege, Quota, Role, RowCommand, is_built_in,
};
use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::ViewCatalog;
use alluvium_sql::error::SqlError;
use arrow::array::{ArrayRef, Int64Array, RecordBatch};

use super::system::{Rows, flag, maybe_text, text};
use crate::rights::Rights;

/// Returns true if the caller may see a role and its grants. Operators see all roles; other callers
/// see the roles that they hold.
pub(crate) fn shows(rights: &Rights, role: &str) -> bool {
    rights.on_cluster(Privilege::Operate).is_ok() || rights.has_role(role)
}

/// Returns the rows of `system.users`.
pub(crate) fn users(rights: &Rights, only_users: bool) -> Result<RecordBatch, SqlError> {
    let roles = rights.access().roles().iter();
    let roles: Vec<_> =
        roles.filter(|(name, role)| shows(rights, name) && (role.login || !only_users)).collect();
    let member_of = |role: &Role| {
        let names: Vec<&str> = role.member_of.iter().map(String::as_str).collect();
        names.join(", ")
    };
    let quota = |quota: Quota| -> ArrayRef {
        let most = roles.iter().map(|(_, role)| role.quotas.get(&quota).copied());
        let most = most.map(|most| most.map(|most| i64::try_from(most).unwrap_or(i64::MAX)));
        Arc::new(most.collect::<Int64Array>())
    };
    Rows::default()
        .add("name", text(roles.iter().map(|(name, _)| (*name).clone())))
        .add("login", flag(roles.iter().map(|(_, role)| role.login)))
        .add("has_password", flag(roles.iter().map(|(_, role)| role.verifiers.is_some())))
        .add("built_in", flag(roles.iter().map(|(name, _)| is_built_in(name))))
        .add("member_of", text(roles.iter().map(|(_, role)| member_of(role))))
        .add(Quota::Queries.name(), quota(Quota::Queries))
        .add(Quota::AppendBytesPerSecond.name(), quota(Quota::AppendBytesPerSecond))
        .add(Quota::QueryMemory.name(), quota(Quota::QueryMemory))
        .build()
}

/// Returns the rows of `system.grants`: privileges and ownership.
pub(crate) fn grants(
    rights: &Rights,
    streams: &StreamCatalog,
    views: &ViewCatalog,
) -> Result<RecordBatch, SqlError> {
    let mut rows: Vec<(String, String, &'static str, String)> = Vec::new();
    let mut tables: Vec<(&String, &'static str)> =
        streams.keys().map(|name| (name, "stream")).collect();
    tables.extend(views.keys().map(|name| (name, "view")));
    let kind_of = |table: &str| {
        let found = tables.iter().find(|(name, _)| *name == table);
        found.map_or("foreign table", |(_, kind)| *kind)
    };
    for ((role, object), privileges) in rights.access().grants() {
        let (kind, name) = match object {
            Object::Cluster => ("cluster", String::new()),
            Object::Consumer(name) => ("consumer", name.clone()),
            Object::Schema(name) => ("schema", name.clone()),
            Object::Table(name) if DroppedStream::is_key(name) => continue,
            Object::Table(key) => match key.split_once(' ') {
                Some(("server", name)) => ("server", name.into()),
                Some(("wrapper", name)) => ("wrapper", name.into()),
                Some(("function", name)) => ("function", name.into()),
                Some(_) | None => (kind_of(key), key.clone()),
            },
        };
        for privilege in privileges {
            let is_usage = *privilege == Privilege::Select && matches!(kind, "server" | "wrapper")
                || *privilege != Privilege::Select && kind == "consumer";
            let privilege = if is_usage {
                "USAGE".into()
            } else if kind == "function" {
                "EXECUTE".into()
            } else {
                privilege.to_string()
            };
            rows.push((role.clone(), privilege, kind, name.clone()));
        }
    }
    for (table, kind) in &tables {
        if let Some(owner) = rights.access().owner(table) {
            rows.push((owner.to_owned(), "OWNER".into(), *kind, (*table).clone()));
        }
    }
    rows.retain(|(role, ..)| shows(rights, role));
    rows.sort();
    Rows::default()
        .add("role", text(rows.iter().map(|row| row.0.clone())))
        .add("privilege", text(rows.iter().map(|row| row.1.clone())))
        .add("on_kind", text(rows.iter().map(|row| row.2.into())))
        .add("on_name", text(rows.iter().map(|row| row.3.clone())))
        .build()
}

/// Returns the rows of `system.policies`.
pub(crate) fn policies(rights: &Rights) -> Result<RecordBatch, SqlError> {
    let policies =
        rights.access().policies().iter().filter(|((table, _), _)| !DroppedStream::is_key(table));
    let policies: Vec<_> = policies
        .filter(|((table, _), policy)| {
            rights.owns(table).is_ok()
                || policy.is_public() && rights.sees(table)
                || policy.roles.iter().any(|role| shows(rights, role))
        })
        .collect();
    let roles = |policy: &Policy| {
        let named = policy.roles.iter().map(String::as_str);
        Vec::from_iter(policy.is_public().then_some("public").into_iter().chain(named)).join(", ")
    };
    // A policy from before the clauses existed has no command.
    let command = |policy: &Policy| {
        let clauses = policy.clauses.as_ref()?;
        Some(clauses.command.map_or("ALL", RowCommand::keyword).to_owned())
    };
    let each = || policies.iter().map(|(_, policy)| *policy);
    Rows::default()
        .add("name", text(policies.iter().map(|((_, name), _)| name.clone())))
        .add("on_name", text(policies.iter().map(|((table, _), _)| table.clone())))
        .add("roles", text(policies.iter().map(|(_, policy)| roles(policy))))
        .add("condition", text(policies.iter().map(|(_, policy)| policy.condition.clone())))
        .add("command", maybe_text(each().map(command)))
        .add("with_check", maybe_text(each().map(|policy| policy.check().map(str::to_owned))))
        .add("restrictive", flag(each().map(Policy::is_restrictive)))
        .build()
}
