//! Creates, alters, awaits and audits the sources that replicate from PostgreSQL.

use std::sync::Arc;

use alluvium_connectors::Method;
use alluvium_connectors::postgres::replication::{
    LEFTOVER_HARM, ReplicateOptions, dead_letters_of, lsn_text, parse_lsn,
};
use alluvium_core::foreign::replication::{SourceTable, TableState};
use alluvium_core::foreign::{
    Definition, ForeignKind, ForeignObject, Link, Options, Remote, Server, Wrapper,
};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::version::SCHEMA_SOURCES;
use alluvium_core::meta::{ForeignChange, PUBLIC, check_name, split_table_name, table_name};
use alluvium_formats::names::column_name;
use alluvium_formats::rows::dead_letters;
use alluvium_formats::sql::ddl;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::foreign::{Import, SourceChange};
use alluvium_sql::parser::tag::CommandTag;
use arrow::array::{ArrayRef, Int64Array};

use super::create::connect;
use super::links::run_sql;
use super::source_tables::{self, Plan, Request, column_changes};
use super::statements::{change_foreign, drop_foreign, owned_object};
use crate::catalog::system::{Rows, maybe_text, text};
use crate::context::{Context, QueryResult};
use crate::host::SourceAudit;

/// Creates a source of a schema, and returns notices.
pub(super) async fn create(
    context: &Context,
    name: String,
    from: Import,
    options: Options,
) -> Result<Vec<String>, SqlError> {
    let Import { schema, only, except, server, into } = from;
    check_version(context)?;
    if context.usable_server(&server, Privilege::Select)?.0 != Wrapper::Postgres {
        return Err(SqlError::unsupported("only a PostgreSQL server has schemas"));
    }
    let has_schema = into == PUBLIC || context.host.schemas().contains_key(&into);
    context.check_create_in(if has_schema { into.as_str() } else { PUBLIC })?;
    let connection = connect(context, &server).await?;
    let mut found = connection.describe_schema(&schema).await?;
    found.retain(|table| table.is_table);
    let is_listed = only.is_some();
    let mut names = only.unwrap_or_else(|| found.into_iter().map(|table| table.name).collect());
    names.retain(|name| !except.contains(name));
    let tables = Vec::from_iter(names.into_iter().map(|name| source_table(&schema, name, &into)));
    let remote = Remote::Schema { server, schema, tables: tables.clone() };
    Method::parse(ForeignKind::Source, &remote, &options)?;
    let link =
        Link { local: into, remote, files_table: None, options, created_at: context.host.now() };

    let options = &ReplicateOptions::of(&link)?;
    let server = link.remote.server().unwrap_or_default();
    source_tables::check_server(context, &connection, server, options).await?;
    let request = Request { tables: &tables, kept: 0, options, columns: None, merged: &[] };
    let mut plan = source_tables::plan(context, &connection, request).await?;
    if !is_listed && !plan.replaced.is_empty() {
        return Err(SqlError::already_exists(format!(
            "the source would replace the rows of {}; choose another schema, leave those tables \
             out with EXCEPT, or name them in LIMIT TO",
            plan.replaced.join(", ")
        )));
    }
    let none = ReplicateOptions::of(&Link { options: Options::new(), ..link.clone() })?;
    plan.statements.extend(column_changes(context, &connection, &tables, &none, options).await?);
    plan.statements.push(dead_letters::create(&dead_letters_of(&name, &link)));
    if !has_schema {
        run_sql(context, &format!("CREATE SCHEMA {}", ddl::name(&link.local))).await?;
    }
    for sql in &plan.statements {
        run_sql(context, sql).await?;
    }
    change_foreign(context, name, ForeignChange::Create(Definition::Source(link))).await?;
    Ok(plan.notices)
}

fn source_table(schema: &str, table: String, into: &str) -> SourceTable {
    let own = if check_name(&table).is_ok() { table.clone() } else { column_name(&table) };
    SourceTable { schema: schema.to_owned(), table, local: table_name(into, &own) }
}

/// Runs `ALTER SOURCE`, and returns notices.
pub(super) async fn alter(
    context: &Context,
    name: String,
    change: SourceChange,
) -> Result<Vec<String>, SqlError> {
    let source = owned_object(context, ForeignKind::Source, &name)?;
    let mut link = link_of(context, &source)?.clone();
    let server = link.remote.server().unwrap_or_default().to_owned();
    context.usable_server(&server, Privilege::Select)?;
    let old = ReplicateOptions::of(&link)?;
    let mut tables = source.source_tables();
    let mut kept = tables.len();
    let mut merged = vec![name.clone()];
    match (change, &link.remote) {
        (SourceChange::Set(options), _) if !options.contains_key("mode") => {
            link.options.extend(options)
        }
        (SourceChange::AddTables(names), Remote::Schema { schema, .. }) => {
            for (own, table) in names {
                tables.push(source_table(own.as_ref().unwrap_or(schema), table, &link.local));
            }
        }
        (SourceChange::DropTables(names), Remote::Schema { .. }) => {
            for (schema, table) in names {
                tables.remove(position(&tables, schema.as_deref(), &table)?);
            }
        }
        (SourceChange::Merge(names), Remote::Schema { .. }) => {
            for other in names {
                let object = owned_object(context, ForeignKind::Source, &other)?;
                if other == name
                    || link_of(context, &object)?.remote.server() != Some(server.as_str())
                {
                    return Err(SqlError::invalid(format!(
                        "\"{other}\" is no other source of \"{server}\""
                    )));
                }
                tables.extend(object.source_tables());
                merged.push(other);
            }
        }
        _ => return Err(SqlError::unsupported("this needs a new source: CREATE SOURCE … SCHEMA")),
    }
    Method::parse(ForeignKind::Source, &link.remote, &link.options)?;
    let options = &ReplicateOptions::of(&link)?;
    let gives_up = tables.len() < kept || 1 < merged.len();
    if options.publication != old.publication {
        kept = 0;
    }
    let mut plan = Plan::default();
    if kept < tables.len()
        || options.text_columns != old.text_columns
        || options.exclude_columns != old.exclude_columns
    {
        let connection = connect(context, &server).await?;
        let request = Request { tables: &tables, kept, options, columns: None, merged: &merged };
        plan = source_tables::plan(context, &connection, request).await?;
        plan.statements.extend(column_changes(context, &connection, &tables, &old, options).await?);
    }
    for sql in &plan.statements {
        run_sql(context, sql).await?;
    }
    if let Remote::Schema { tables: listed, .. } = &mut link.remote {
        *listed = tables;
    }

    // No table may leave its source with a closed gate, or have two running sources.
    if gives_up {
        for name in &merged {
            settle(context, &owned_object(context, ForeignKind::Source, name)?).await?;
        }
    }
    change_foreign(context, name.clone(), ForeignChange::Replace(Definition::Source(link))).await?;
    let keys = merged[1..].iter().map(|other| ForeignKind::Source.key(other)).collect();
    plan.notices.extend(drop_foreign(context, keys, false).await?);
    if gives_up && !source.is_paused {
        change_foreign(context, name, ForeignChange::Pause(ForeignKind::Source, None)).await?;
    }
    Ok(plan.notices)
}

/// Prepares the drop of a source that replicates. Returns a notice if something is left behind.
///
/// The slot goes before the source does, or a crash between the two would leave no trace of it.
/// The caller cleans up again afterwards, since another session can resume the source meanwhile.
pub(super) async fn retire(
    context: &Context,
    source: &ForeignObject,
) -> Result<Option<String>, SqlError> {
    if link_of(context, source).is_err() {
        return Ok(None);
    }
    settle(context, source).await?;
    Ok(context.host.clean_up(source).await.err())
}

/// Returns a notice for each slot and publication that stay at the former address of a server.
pub(super) fn slots_left(context: &Context, name: &str, old: &Server, new: &Server) -> Vec<String> {
    let is_kept = |key: &str| {
        old.options.get(key) == new.options.get(key) && old.secrets.get(key) == new.secrets.get(key)
    };
    if is_kept("host") && is_kept("port") && is_kept("dbname") {
        return Vec::new();
    }
    let mut notices = Vec::new();
    for id in source_tables::sources_of(context, name).into_values() {
        notices.push(format!(
            "a source has the replication slot alluvium_…_{id}_… and the publication alluvium_…_{id} \
             at the former address; {LEFTOVER_HARM}; if that is another server, remove them there \
             with pg_drop_replication_slot and DROP PUBLICATION"
        ));
    }
    notices
}

/// Pauses a source that replicates, and leaves its tables after a whole transaction.
async fn settle(context: &Context, source: &ForeignObject) -> Result<(), SqlError> {
    if link_of(context, source).is_err() {
        return Ok(());
    }
    let pause = ForeignChange::Pause(ForeignKind::Source, Some(context.host.now()));
    change_foreign(context, source.name.clone(), pause).await?;
    context.host.settle_source(source).await
}

/// Runs `WAIT FOR SOURCE`, for the owner or a reader of one of its tables. Returns notices.
pub(super) async fn wait(
    context: &Context,
    name: &str,
    lsn: Option<String>,
) -> Result<Vec<String>, SqlError> {
    let found = context.host.foreign().get(&ForeignKind::Source.key(name)).cloned();
    let source = match found {
        Some(found)
            if found.source_tables().iter().any(|own| context.rights().sees(&own.local)) =>
        {
            ForeignObject::clone(&found)
        }
        _ => owned_object(context, ForeignKind::Source, name)?,
    };
    link_of(context, &source)?;
    let invalid = || SqlError::invalid("LSN takes a position such as '0/16B3748'");
    let lsn = lsn.map(|text| parse_lsn(&text).ok_or_else(invalid)).transpose()?;
    let mut left_out = context.host.wait_for_source(&source, lsn).await?;
    left_out.retain(|table| context.rights().sees(table));
    let notices = left_out.iter().map(|table| {
        format!("did not wait for \"{table}\", which cannot be copied; see system.source_tables")
    });
    Ok(notices.collect())
}

/// Runs `AUDIT SOURCE`.
pub(super) async fn audit(
    context: &Context,
    name: &str,
    table: Option<(Option<String>, String)>,
    repairs: bool,
) -> Result<QueryResult, SqlError> {
    let source = owned_object(context, ForeignKind::Source, name)?;
    let server = link_of(context, &source)?.remote.server().unwrap_or_default();
    context.usable_server(server, Privilege::Select)?;
    let mut tables = source.source_tables();
    if let Some((schema, table)) = table {
        tables = vec![tables[position(&tables, schema.as_deref(), &table)?].clone()];
    }
    let mut audits = Vec::new();
    let mut notices = Vec::new();
    let mut first_error = None;
    for table in &tables {
        let name = &table.local;
        context.check_read(name)?;
        match context.host.audit_source(&source, table, repairs).await {
            Ok(audit) => {
                if audit.omitted != 0 {
                    let count = audit.omitted;
                    notices.push(format!("\"{name}\" lacks {count} rows that it cannot store"));
                }
                audits.push(Some(audit));
            }
            Err(error) if is_due_to_table(context, &source, name, &error) => {
                notices.push(format!("did not audit \"{name}\": {error}"));
                first_error.get_or_insert(error);
                audits.push(None);
            }
            Err(error) => return Err(error),
        }
    }
    if let Some(error) = first_error.filter(|_| audits.iter().all(Option::is_none)) {
        return Err(error);
    }
    let counts = |count: fn(SourceAudit) -> usize| -> ArrayRef {
        Arc::new(Int64Array::from_iter(audits.iter().map(|it| it.map(|it| count(it) as i64))))
    };
    let verdicts = audits.iter().map(|it| match it.map(|it| (it.differing, it.remaining)) {
        None => "failing",
        Some((0, _)) => "equal",
        Some((_, 0)) => "repaired",
        Some(_) => "differs",
    });
    let rows = Rows::default()
        .add("table", text(tables.into_iter().map(|table| table.local)))
        .add("position", maybe_text(audits.iter().map(|it| it.map(|it| lsn_text(it.position)))))
        .add("rows", counts(|audit| audit.rows))
        .add("ranges", counts(|audit| audit.ranges))
        .add("differing", counts(|audit| audit.differing))
        .add("verdict", text(verdicts.map(str::to_owned)));
    Ok(QueryResult { notices, ..QueryResult::of(rows.build()?, CommandTag::AuditSource) })
}

/// Returns true if an audit has failed because its table cannot be copied.
fn is_due_to_table(
    context: &Context,
    source: &ForeignObject,
    table: &str,
    error: &SqlError,
) -> bool {
    let present = context.host.foreign().get(&source.key()).cloned();
    matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::NotFound)
        || present.is_some_and(|it| it.table_status(table).state == TableState::Failing)
}

/// Finds a table by its local name, or else by its remote one.
fn position(tables: &[SourceTable], schema: Option<&str>, name: &str) -> Result<usize, SqlError> {
    let is_it = |own: (&str, &str)| own.1 == name && schema.is_none_or(|schema| schema == own.0);
    let local = tables.iter().position(|table| is_it(split_table_name(&table.local)));
    let remote = || tables.iter().position(|own| is_it((own.schema.as_str(), own.table.as_str())));
    local
        .or_else(remote)
        .ok_or_else(|| SqlError::not_found(format!("the source has no table \"{name}\"")))
}

fn link_of<'a>(context: &Context, source: &'a ForeignObject) -> Result<&'a Link, SqlError> {
    check_version(context)?;
    source.replication_link().ok_or_else(|| {
        SqlError::unsupported(format!("source \"{}\" does not replicate PostgreSQL", source.name))
    })
}

fn check_version(context: &Context) -> Result<(), SqlError> {
    if context.host.cluster_version() < SCHEMA_SOURCES {
        return Err(SqlError::unavailable(format!(
            "this requires cluster version {SCHEMA_SOURCES}; upgrade all nodes first"
        )));
    }
    Ok(())
}
