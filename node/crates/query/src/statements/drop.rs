//! Execution of `DROP` for schemas, streams and views.
//!
//! Everything that a statement drops is checked first. The objects are then dropped one by one,
//! each before those that it reads, so the catalog is valid wherever a failure stops the statement.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::meta::PUBLIC;
use alluvium_core::meta::access::schema_key;
use alluvium_core::meta::sessions::is_temporary;
use alluvium_core::meta::{DroppedStream, SchemaRefusal, SequenceChange, split_table_name};
use alluvium_core::view::ViewCatalog;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::is_reserved;
use alluvium_sql::parser::catalog::{DropObjects, ObjectKind};
use alluvium_sql::parser::tag::CommandTag;

use crate::context::{Context, QueryResult};
use crate::host::HostError;
use crate::statements::access::policies;
use crate::statements::block;
use crate::statements::catalog;
use crate::statements::foreign::statements;
use crate::statements::stream;
use crate::transaction::KeptCause;

/// The objects that a statement drops, apart from the views that read them.
#[derive(Default)]
struct Targets {
    schemas: BTreeSet<String>,
    tables: BTreeSet<String>,
    /// The keys of the foreign tables and functions in the schemas.
    foreign: BTreeSet<String>,
    /// Streams that were dropped earlier, and whose events are deleted now.
    purged: Vec<DroppedStream>,
}

pub(crate) async fn drop_objects(
    context: &Context,
    drop: &DropObjects,
) -> Result<QueryResult, SqlError> {
    let mut targets = Targets::default();
    for name in &drop.names {
        match drop.kind {
            ObjectKind::Schema => target_schema(context, name, drop, &mut targets)?,
            _ => target_table(context, name, drop, &mut targets)?,
        }
    }
    let views = context.host.views();
    let tables = readers_first(&targets.tables, &views, drop.cascade)?;
    let rights = context.rights();
    tables.iter().try_for_each(|table| rights.drops(table))?;
    targets.foreign.iter().try_for_each(|table| rights.drops(table))?;
    policies::check_policies_allow_drop(context, &tables, drop.purge, &targets.purged)?;
    let all = tables.iter().copied().chain(targets.foreign.iter().map(String::as_str));
    let all: BTreeSet<String> = all.map(str::to_owned).collect();
    let foreign = statements::check_drop_foreign(context, &all, drop.cascade)?;

    // All checks have passed. Only a plain view has no rows to lose.
    let drops_rows = tables
        .iter()
        .any(|table| views.get(*table).is_none_or(|view| view.current.definition.materialized));
    if drops_rows || !targets.purged.is_empty() {
        Box::pin(block::commit_early(context, KeptCause::Drop)).await?;
    }
    let mut notices = statements::drop_checked(context, &all, &foreign).await?;
    for table in &tables {
        let purge = drop.purge || is_temporary(split_table_name(table).0);
        match views.contains_key(*table) {
            true => context.host.drop_view(table, drop.if_exists).await?,
            false => context.host.drop_stream(table, drop.if_exists, purge).await?,
        }
    }
    for schema in &targets.schemas {
        let sequences = Vec::from_iter(context.host.sequences().iter().cloned());
        for sequence in &sequences {
            if drop.cascade && split_table_name(&sequence.name).0 == schema {
                context.sequences().change(sequence, SequenceChange::Drop).await?;
            }
        }
        context.host.drop_schema(schema, drop.if_exists).await?;
    }
    for dropped in &targets.purged {
        context.host.purge_stream(dropped.stream.id).await?;
    }
    let unnamed = tables
        .iter()
        .filter(|table| drop.kind == ObjectKind::Schema || !targets.tables.contains(**table));
    let unnamed: Vec<&str> = unnamed.copied().collect();
    notices.extend((!unnamed.is_empty()).then(|| format!("also dropped {}", unnamed.join(", "))));
    let done = QueryResult::done(CommandTag::Drop(drop.kind.keywords()));
    Ok(QueryResult { notices, ..done })
}

fn target_schema(
    context: &Context,
    name: &str,
    drop: &DropObjects,
    targets: &mut Targets,
) -> Result<(), SqlError> {
    if name == PUBLIC || is_reserved(name) {
        return Err(SqlError::invalid(format!(
            "schema \"{name}\" is built in and cannot be dropped"
        )));
    }
    match context.check_schema(name) {
        Err(_) if drop.if_exists => return Ok(()),
        exists => exists?,
    }
    context.check_owned(&schema_key(name))?;
    let (streams, views) = (context.host.catalog(), context.host.views());
    let tables = streams.keys().chain(views.keys());
    let mut tables = tables.filter(|table| split_table_name(table).0 == name).peekable();
    let foreign = context.host.foreign();
    let mut foreign = foreign
        .iter()
        .filter(|(_, object)| split_table_name(&object.name).0 == name)
        .map(|(key, _)| key)
        .peekable();
    if !drop.cascade && tables.peek().or(foreign.peek()).is_some() {
        return Err(HostError::from(SchemaRefusal::NotEmpty { name: name.to_owned() }).into());
    }
    targets.tables.extend(tables.cloned());
    targets.foreign.extend(foreign.cloned());
    targets.schemas.insert(name.to_owned());
    Ok(())
}

fn target_table(
    context: &Context,
    name: &str,
    drop: &DropObjects,
    targets: &mut Targets,
) -> Result<(), SqlError> {
    let streams = context.host.catalog();
    if drop.purge && !streams.contains_key(name) {
        let dropped = stream::owned_dropped(context, name);
        if !dropped.is_empty() {
            targets.purged.extend(dropped);
            return Ok(());
        }
    }
    context.check_drop(name, drop.if_exists)?;
    if context.host.foreign().contains_key(name) {
        return Err(SqlError::invalid(format!(
            "\"{name}\" is a foreign table: use DROP FOREIGN TABLE"
        )));
    }
    let wanted = if drop.kind == ObjectKind::Table { ObjectKind::Stream } else { drop.kind };
    let found = match catalog::kind_of(context, name) {
        Ok(found) => found,
        Err(_) if drop.if_exists => return Ok(()),
        Err(_) if wanted == ObjectKind::Stream => {
            return Err(SqlError::unknown_stream(name, streams.keys().map(String::as_str)));
        }
        Err(unknown) => return Err(unknown),
    };
    if found != wanted {
        let what = match (found, wanted) {
            (ObjectKind::View, ObjectKind::MaterializedView) => "not materialized".into(),
            _ => format!("a {}", found.keywords().to_lowercase()),
        };
        let right = found.keywords();
        return Err(SqlError::invalid(format!("\"{name}\" is {what}: use DROP {right}")));
    }
    targets.tables.insert(name.to_owned());
    Ok(())
}

/// Returns the tables and, with `cascade`, all views that read them directly or through others.
/// Each view comes before the tables that it reads.
fn readers_first<'a>(
    tables: &'a BTreeSet<String>,
    views: &'a ViewCatalog,
    cascade: bool,
) -> Result<Vec<&'a str>, HostError> {
    let mut readers: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, entry) in views.iter() {
        let generations = std::iter::once(&entry.current).chain(&entry.next);
        for read in generations.flat_map(|view| &view.definition.reads) {
            readers.entry(read).or_default().insert(name);
        }
    }
    let (mut ordered, mut seen) = (Vec::new(), BTreeSet::new());
    // A depth-first search. The flag is true once the readers of the table have been ordered.
    let mut left: Vec<(&str, bool)> = tables.iter().map(|table| (table.as_str(), false)).collect();
    while let Some((table, is_due)) = left.pop() {
        if is_due {
            ordered.push(table);
        } else if seen.insert(table) {
            let readers = readers.get(table).into_iter().flatten().copied();
            let unnamed = readers.clone().filter(|reader| !tables.contains(*reader));
            let dependants: Vec<String> = unnamed.map(str::to_owned).collect();
            if !cascade && !dependants.is_empty() {
                return Err(HostError::HasDependants { name: table.to_owned(), dependants });
            }
            left.push((table, true));
            left.extend(readers.map(|reader| (reader, false)));
        }
    }
    Ok(ordered)
}
