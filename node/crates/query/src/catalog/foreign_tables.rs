//! The system tables about foreign objects. Each lists those that the caller owns or may use.

use alluvium_core::foreign::{
    Definition, ForeignCatalog, ForeignKind, ForeignObject, Options, Remote,
};
use alluvium_core::ids::NodeId;
use alluvium_core::meta::access::Privilege;
use alluvium_core::time::Time;
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;

use super::system::{Rows, big, maybe_big, maybe_text, text, time};
use crate::rights::Rights;

/// Returns the kind of object that a system table lists, if it is one of these tables.
pub(super) fn kind_in(table: &str) -> Option<ForeignKind> {
    ForeignKind::ALL.into_iter().find(|kind| format!("{}s", kind.name().replace(' ', "_")) == table)
}

pub(super) fn table(
    kind: ForeignKind,
    catalog: &ForeignCatalog,
    rights: &Rights,
    now: Time,
    runner: &dyn Fn(&ForeignObject) -> Option<NodeId>,
) -> Result<RecordBatch, SqlError> {
    let operates = rights.on_cluster(Privilege::Operate).is_ok();
    let is_seen =
        |it: &ForeignObject| rights.sees(&it.key()) || operates && it.definition.link().is_some();
    let objects = catalog
        .values()
        .map(AsRef::as_ref)
        .filter(|it| it.definition.kind() == kind && is_seen(it));
    let objects: Vec<&ForeignObject> = objects.collect();
    let column = |value: fn(&Definition) -> Option<String>| {
        maybe_text(objects.iter().map(|it| value(&it.definition)))
    };
    let rows = Rows::default().add("name", text(objects.iter().map(|it| it.name.clone())));
    let rows = match kind {
        ForeignKind::Secret => rows,
        ForeignKind::Function => rows.add("definition", column(statements)),
        ForeignKind::Server => rows.add("wrapper", column(wrapper)).add("options", column(options)),
        ForeignKind::Table | ForeignKind::Source | ForeignKind::Sink => rows
            .add("server", column(|it| remote(it)?.server().map(str::to_owned)))
            .add("remote", maybe_text(objects.iter().map(|it| shown_remote(it, rights))))
            .add("options", column(options)),
    };
    let statuses = || objects.iter().map(|it| &it.status);

    let rows = match kind {
        ForeignKind::Secret | ForeignKind::Server | ForeignKind::Table | ForeignKind::Function => {
            rows
        }
        ForeignKind::Source | ForeignKind::Sink => rows
            .add("local", column(|it| Some(it.link()?.local.clone())))
            .add("state", text(objects.iter().map(|it| it.state().into())))
            .add("position", text(statuses().map(|it| it.position.clone())))
            .add("lag_seconds", big(statuses().map(|it| it.lag(now).as_secs().cast_signed())))
            .add("last_error", maybe_text(statuses().map(|it| Some(it.last_error.clone()?.1))))
            .add("last_error_at", time(statuses().map(|it| Some(it.last_error.as_ref()?.0)))),
    };
    let owners = objects.iter().map(|it| rights.access().owner(&it.key()).map(str::to_owned));
    let rows = rows.add("owner", maybe_text(owners));
    if !matches!(kind, ForeignKind::Source | ForeignKind::Sink) {
        return rows.build();
    }
    let nodes = objects.iter().map(|object| runner(object).filter(|_| !object.is_paused));
    rows.add("node", maybe_big(nodes.map(|node| Some(node?.0)))).build()
}

/// Lists the tables of the sources that replicate.
pub(super) fn source_tables(
    catalog: &ForeignCatalog,
    rights: &Rights,
) -> Result<RecordBatch, SqlError> {
    let operates = rights.on_cluster(Privilege::Operate).is_ok();
    let mut sources = Vec::new();
    let mut tables = Vec::new();
    let mut statuses = Vec::new();
    for source in catalog.values().filter(|source| operates || rights.sees(&source.key())) {
        for table in source.source_tables() {
            sources.push(source.name.clone());
            statuses.push(source.table_status(&table.local));
            tables.push(table);
        }
    }
    let reasons = statuses.iter().map(|status| status.reason.clone());
    Rows::default()
        .add("source", text(sources.into_iter()))
        .add("table", text(tables.iter().map(|table| table.local.clone())))
        .add("remote", text(tables.iter().map(|own| format!("{}.{}", own.schema, own.table))))
        .add("state", text(statuses.iter().map(|status| status.state.name().into())))
        .add("reason", maybe_text(reasons.map(|reason| (!reason.is_empty()).then_some(reason))))
        .add("copies", big(statuses.iter().map(|status| status.copies.cast_signed())))
        .build()
}

fn statements(definition: &Definition) -> Option<String> {
    let Definition::Function(statements) = definition else { return None };
    Some(statements.join(";\n"))
}

fn wrapper(definition: &Definition) -> Option<String> {
    let Definition::Server(server) = definition else { return None };
    Some(server.wrapper.name().into())
}

fn remote(definition: &Definition) -> Option<&Remote> {
    match definition {
        Definition::Table(table) => Some(&table.remote),
        other => other.link().map(|link| &link.remote),
    }
}

/// Writes the other end. The path of a webhook may be its token, so only its owner sees that.
fn shown_remote(object: &ForeignObject, rights: &Rights) -> Option<String> {
    let address = remote(&object.definition)?.to_string();
    if !object.definition.is_webhook() {
        return Some(without_query(&address));
    }
    let (scheme, rest) = address.split_once("://")?;
    let is_owner = rights.owns(&object.key()).is_ok();
    let ends: &[char] = if is_owner { &['?', '#'] } else { &['?', '#', '/', '\\'] };
    Some(format!("{scheme}://{}", rest.split(ends).next()?))
}

/// Writes the options as a statement would.
pub(crate) fn options(definition: &Definition) -> Option<String> {
    let none = Options::new();
    let (plain, secrets) = match definition {
        Definition::Secret(_) | Definition::Function(_) => return None,
        Definition::Server(server) => (&server.options, &server.secrets),
        Definition::Table(table) => (&table.options, &none),
        Definition::Source(link) | Definition::Sink(link) => (&link.options, &none),
    };
    let plain = plain
        .iter()
        .map(|(name, value)| format!("{name} '{}'", without_query(value).replace('\'', "''")));
    let secrets = secrets.iter().map(|(name, secret)| format!("{name} SECRET {secret}"));
    Some(plain.chain(secrets).collect::<Vec<_>>().join(", "))
}

/// Removes the query string of a web address, which may hold a signature.
pub(crate) fn without_query(url: &str) -> String {
    url.split_once('?').filter(|_| url.starts_with("http")).map_or(url, |(start, _)| start).into()
}
