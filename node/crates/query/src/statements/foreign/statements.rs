//! Runs the statements about foreign objects, except those that create them.

use std::collections::BTreeSet;

use alluvium_core::foreign::{Definition, ForeignKind, ForeignObject};
use alluvium_core::meta::{ForeignChange, ForeignCommand, ForeignRefusal};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::foreign::{ForeignStatement, change_options};
use alluvium_sql::parser::tag::CommandTag;

use crate::context::foreign_tables::unknown;
use crate::context::{Context, QueryResult};
use crate::host::{Freshness, HostError};
use crate::statements::foreign::{create, sources};

pub(crate) async fn run_foreign(
    context: &Context,
    statement: ForeignStatement,
    freshness: &Freshness,
) -> Result<QueryResult, SqlError> {
    let (tag, notices) = match statement {
        ForeignStatement::Copy { query, url, options } => {
            return super::copy_to(context, *query, (url, options), freshness).await;
        }
        ForeignStatement::Import(import) => return create::import(context, &import).await,
        ForeignStatement::Create { name, if_not_exists, object } => (
            CommandTag::Create(keywords(object.kind())),
            Box::pin(create::create_foreign(context, name, if_not_exists, object)).await?,
        ),
        ForeignStatement::AlterSecret { name, value } => {
            owned_object(context, ForeignKind::Secret, &name)?;
            let (secret, notices) = create::sealed(context, &name, &value)?;
            change_foreign(context, name, ForeignChange::Replace(secret)).await?;
            (CommandTag::Alter("SECRET"), notices)
        }
        ForeignStatement::AlterServer { name, changes } => {
            let Definition::Server(mut server) =
                owned_object(context, ForeignKind::Server, &name)?.definition
            else {
                return Err(SqlError::internal("the key of a server is another object's"));
            };
            let old = server.clone();
            change_options(&mut server, changes);
            create::check_server_definition(context, &name, &server)?;
            let notices = sources::slots_left(context, &name, &old, &server);
            change_foreign(context, name, ForeignChange::Replace(Definition::Server(server)))
                .await?;
            (CommandTag::Alter("SERVER"), notices)
        }
        ForeignStatement::AlterSource { name, change } => {
            (CommandTag::Alter("SOURCE"), Box::pin(sources::alter(context, name, change)).await?)
        }
        ForeignStatement::Wait { name, lsn } => {
            (CommandTag::WaitForSource, sources::wait(context, &name, lsn).await?)
        }
        ForeignStatement::Audit { name, table, repairs } => {
            return sources::audit(context, &name, table, repairs).await;
        }
        ForeignStatement::Pause { kind, name, is_paused } => {
            owned_object(context, kind, &name)?;
            change_foreign(
                context,
                name,
                ForeignChange::Pause(kind, is_paused.then(|| context.host.now())),
            )
            .await?;
            let tag = if is_paused { CommandTag::Pause } else { CommandTag::Resume };
            (tag(keywords(kind)), Vec::new())
        }
        ForeignStatement::Drop { kind, mut names, if_exists, cascade } => {
            let catalog = context.host.foreign();
            names.retain(|name| !if_exists || catalog.contains_key(&kind.key(name)));
            let keys = names.iter().map(|name| Ok(owned_object(context, kind, name)?.key()));
            (
                CommandTag::Drop(keywords(kind)),
                drop_foreign(context, keys.collect::<Result<_, SqlError>>()?, cascade).await?,
            )
        }
    };
    Ok(QueryResult { notices, ..QueryResult::done(tag) })
}

pub(crate) async fn change_foreign(
    context: &Context,
    name: String,
    mut change: ForeignChange,
) -> Result<(), SqlError> {
    // A foreign table shows documents as they are spelled at the other end.
    if let ForeignChange::Create(Definition::Table(table)) = &mut change {
        table.columns.iter_mut().for_each(|column| column.column_type.replace_jsonb());
    }
    let owner = context.caller.owner().filter(|_| matches!(change, ForeignChange::Create(_)));
    Ok(context.host.change_foreign(ForeignCommand { name, change }, owner).await?)
}

pub(crate) fn owned_object(
    context: &Context,
    kind: ForeignKind,
    name: &str,
) -> Result<ForeignObject, SqlError> {
    let key = kind.key(name);
    context.check_owned(&key)?;
    context.host.foreign().get(&key).map(|it| ForeignObject::clone(it)).ok_or_else(|| unknown(key))
}

/// Drops the foreign objects among `keys`, which may also name streams and views. With
/// `cascade`, first drops those that use any of them. Returns notices.
pub(super) async fn drop_foreign(
    context: &Context,
    named: BTreeSet<String>,
    cascade: bool,
) -> Result<Vec<String>, SqlError> {
    let objects = check_drop_foreign(context, &named, cascade)?;
    drop_checked(context, &named, &objects).await
}

/// Returns the objects that [`drop_foreign`] would drop, each before those that it uses.
pub(crate) fn check_drop_foreign(
    context: &Context,
    named: &BTreeSet<String>,
    cascade: bool,
) -> Result<Vec<ForeignObject>, SqlError> {
    let catalog = context.host.foreign();
    let mut keys = named.clone();
    // Secrets come first, and each kind is used only by those after it.
    let of_kind = |kind| catalog.values().filter(move |it| it.definition.kind() == kind);
    let objects: Vec<_> = ForeignKind::ALL.into_iter().flat_map(of_kind).collect();
    for object in &objects {
        let Some(used) = object.definition.uses().into_iter().find(|it| keys.contains(it)) else {
            continue;
        };
        if keys.insert(object.key()) && !cascade {
            return Err(HostError::from(ForeignRefusal::InUse(used, object.key())).into());
        }
        context.check_owned(&object.key())?;
    }
    let dropped = objects.into_iter().rev().filter(|it| keys.contains(&it.key()));
    Ok(dropped.map(|it| ForeignObject::clone(it)).collect())
}

/// Drops the objects that [`check_drop_foreign`] has returned. Returns notices.
pub(crate) async fn drop_checked(
    context: &Context,
    named: &BTreeSet<String>,
    objects: &[ForeignObject],
) -> Result<Vec<String>, SqlError> {
    let mut notices = Vec::new();
    for object in objects {
        let kind = object.definition.kind();
        let retired = sources::retire(context, object).await?;
        change_foreign(context, object.name.clone(), ForeignChange::Drop(kind)).await?;
        if !named.contains(&object.key()) {
            notices.push(format!("also dropped {} {}", kind.name(), object.name));
        }
        if let Some(notice) = retired {
            notices.push(notice);
        } else if kind == ForeignKind::Source || object.definition.is_webhook() {
            notices.extend(context.host.clean_up(object).await.err());
        }
    }
    Ok(notices)
}

/// Returns the words for a kind of object in a command tag.
fn keywords(kind: ForeignKind) -> &'static str {
    match kind {
        ForeignKind::Secret => "SECRET",
        ForeignKind::Server => "SERVER",
        ForeignKind::Table => "FOREIGN TABLE",
        ForeignKind::Source => "SOURCE",
        ForeignKind::Sink => "SINK",
        ForeignKind::Function => "FUNCTION",
    }
}
