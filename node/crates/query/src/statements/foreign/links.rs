//! Creates sources and sinks. Whatever would stop one at its start is refused here instead.

use alluvium_connectors::kafka::check_topic;
use alluvium_connectors::postgres::Target;
use alluvium_connectors::postgres::replication::ReplicateOptions;
use alluvium_connectors::{Method, WebhookOptions};
use alluvium_core::foreign::replication::SourceTable;
use alluvium_core::foreign::{Definition, ForeignKind, Link, Remote, Wrapper};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::version::SINK_DELIVERY;
use alluvium_core::meta::{ForeignChange, split_table_name, table_name};
use alluvium_core::schema::Column;
use alluvium_formats::sql::ddl::{self, qualified};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::foreign::{NewLink, RemoteEnd};

use crate::context::{Context, QueryResult};
use crate::foreign;
use crate::host::Freshness;
use crate::statements::foreign::create;
use crate::statements::foreign::files_table;
use crate::statements::foreign::source_tables::{self, Plan, Request};
use crate::statements::foreign::statements;
use crate::statements::foreign::topics;

/// Creates a source or a sink, and returns notices.
pub(crate) async fn create_link(
    context: &Context,
    name: String,
    new: NewLink,
) -> Result<Vec<String>, SqlError> {
    let NewLink { kind, local, remote, columns: declared, mut options } = new;
    let privilege = if kind == ForeignKind::Sink { Privilege::Insert } else { Privilege::Select };
    let (remote, columns) = match remote {
        RemoteEnd::Url(url) => (context.files_at(url, privilege)?, None),
        RemoteEnd::Topic { server, topic } => {
            if context.usable_server(&server, privilege)?.0 != Wrapper::Kafka {
                return Err(SqlError::invalid(format!("\"{server}\" is not a Kafka server")));
            }
            check_topic(&topic)?;
            (Remote::Topic { server, topic }, None)
        }
        RemoteEnd::Table(table) => {
            context.check_read(&table)?;
            let found = foreign::table(&context.host.foreign(), &table).cloned();
            let table = found.ok_or_else(|| {
                SqlError::not_found(format!("there is no foreign table \"{table}\""))
            })?;
            context.usable_server(table.remote.server().unwrap_or_default(), privilege)?;
            options = table.options.into_iter().chain(options).collect();
            (table.remote, Some(table.columns))
        }
    };
    let is_raw = context.host.catalog().get(&local).is_some_and(|it| it.definition.schema.is_raw());
    if is_raw && kind == ForeignKind::Sink && matches!(remote, Remote::Topic { .. }) {
        options.entry("format".into()).or_insert_with(|| "raw".into());
    }
    let method = Method::parse(kind, &remote, &options)?;
    let mut link =
        Link { local, remote, files_table: None, options, created_at: context.host.now() };
    if kind == ForeignKind::Sink {
        check_sink(context, &mut link, &method).await?;
        let notice = Box::pin(check_endpoint(context, &link.remote)).await?;
        statements::change_foreign(context, name, ForeignChange::Create(Definition::Sink(link)))
            .await?;
        return Ok(Vec::from_iter(notice));
    }
    check_declared(context, &link, declared.as_deref())?;
    let columns = declared.or(columns);
    let mut notices = Vec::new();
    let statements = match method {
        Method::Load(..) => {
            tables_for_files(context, &name, &mut link, columns, &mut notices).await?
        }
        Method::Consume(options) => Vec::from_iter(
            topics::stream_for_topic(context, &mut link, &options, &mut notices).await?,
        ),
        Method::Replicate(options) => {
            let plan = Box::pin(replicated_table(context, &link, &options, columns)).await?;
            notices.extend(plan.notices);
            plan.statements
        }
        _ => Vec::from_iter(table_for_rows(context, &link, columns.unwrap_or_default()).await?),
    };
    for sql in &statements {
        run_sql(context, sql).await?;
    }
    statements::change_foreign(context, name, ForeignChange::Create(Definition::Source(link)))
        .await?;
    Ok(statements.into_iter().map(|sql| format!("ran {sql}")).chain(notices).collect())
}

/// Checks the columns that a source declares. A target that exists must have them.
fn check_declared(
    context: &Context,
    link: &Link,
    declared: Option<&[Column]>,
) -> Result<(), SqlError> {
    let Some(declared) = declared else { return Ok(()) };
    if let Remote::Topic { .. } = link.remote {
        return Err(SqlError::unsupported(format!(
            "a source from a topic takes no columns; create \"{}\" with them first",
            link.local
        )));
    }
    foreign::scan_schema(declared)?;
    let Some(target) = context.host.catalog().get(&link.local).cloned() else { return Ok(()) };
    context.rights().on_table(Privilege::Insert, &link.local)?;
    let own = target.definition.schema.columns();
    for Column { name, column_type, .. } in declared {
        let fits = |own: &Column| {
            own.column_type == *column_type || own.column_type.is_json() && column_type.is_json()
        };
        if !own.iter().any(|own| own.name == *name && fits(own)) {
            return Err(SqlError::invalid(format!(
                "\"{}\" exists and has no column \"{name}\" of type {column_type}; change \
                 it, or leave out the source's columns",
                link.local
            )));
        }
    }
    Ok(())
}

pub(crate) async fn run_sql(context: &Context, sql: &str) -> Result<QueryResult, SqlError> {
    crate::statements::run(context, sql, &[], Freshness::Linearizable).await
}

async fn check_sink(context: &Context, link: &mut Link, method: &Method) -> Result<(), SqlError> {
    context.check_view_rows(std::slice::from_ref(&link.local))?;
    let rows =
        run_sql(context, &format!("SELECT * FROM {} LIMIT 0", qualified(&link.local))).await?;
    if let Method::Forward(start) = method {
        return Box::pin(topics::check_record_sink(context, link, start)).await;
    }
    let log = context
        .host
        .views()
        .get(&link.local)
        .and_then(|it| it.current.definition.options.declared_log());
    if matches!(method, Method::ExportChanges(_)) && log.is_none() {
        return Err(SqlError::invalid(format!(
            "mode 'changes' needs a change log, and \"{}\" has none; use a materialized view WITH \
             (history = '1 day')",
            link.local
        )));
    }
    if let Method::Export(_) | Method::ExportChanges(_) = method {
        return Ok(context.store(&link.remote)?.check_writable()?);
    }
    let is_table =
        context.host.catalog().get(&link.local).is_some_and(|it| it.definition.schema.is_table());
    let is_stream = !is_table && context.host.catalog().contains_key(&link.local);
    if is_stream && let Method::Post(options) = method {
        return match options.key {
            Some(_) => Err(SqlError::invalid("the events of a stream have no key; leave it out")),
            None => Ok(()),
        };
    }
    let is_maintained =
        context.host.views().get(&link.local).is_some_and(|it| it.current.definition.materialized);
    if !is_table && !is_maintained {
        return Err(SqlError::unsupported(format!(
            "this sink needs a table or a materialized view, and \"{}\" is neither",
            link.local
        )));
    }
    if link.options.contains_key("delivery") && context.host.cluster_version() < SINK_DELIVERY {
        return Err(SqlError::unsupported(format!(
            "the option delivery needs cluster version {SINK_DELIVERY}; upgrade every node and \
             unset hold_cluster_version"
        )));
    }
    if let Method::Publish(Some(key), _) | Method::Post(WebhookOptions { key: Some(key), .. }) =
        method
        && let Some(name) = key.iter().find(|name| rows.schema.index_of(name).is_err())
    {
        return Err(SqlError::invalid(format!("\"{}\" has no column \"{name}\"", link.local)));
    }
    if let Method::Post(_) = method {
        return Ok(());
    }
    let Remote::Table { server, schema, table } = &link.remote else {
        return topics::open_topic(context, link).await.map(drop);
    };
    Target::new(
        &create::connect(context, server).await?.describe(schema, table).await?,
        &rows.schema,
    )?;
    Ok(())
}

/// Checks the address and the secret of a webhook. Returns a notice if it has no secret.
async fn check_endpoint(context: &Context, remote: &Remote) -> Result<Option<String>, SqlError> {
    if !remote.is_web_address() {
        return Ok(None);
    }
    let connectors = context.host.connectors()?;
    let endpoint = connectors.endpoint(&context.host.foreign(), remote).await?;
    let notice = "requests are not signed; for that, the sink needs a server of the wrapper http \
                  that covers its address and has a signing_secret";
    Ok((!endpoint.is_signed()).then(|| notice.to_owned()))
}

/// Checks a source that replicates one table.
async fn replicated_table(
    context: &Context,
    link: &Link,
    options: &ReplicateOptions,
    columns: Option<Vec<Column>>,
) -> Result<Plan, SqlError> {
    let Remote::Table { server, schema, table } = link.remote.clone() else {
        return Ok(Plan::default());
    };
    let connection = create::connect(context, &server).await?;
    source_tables::check_server(context, &connection, &server, options).await?;
    let tables = [SourceTable { schema, table, local: link.local.clone() }];
    let request = Request { tables: &tables, kept: 0, options, columns, merged: &[] };
    let planned = source_tables::plan(context, &connection, request).await;
    planned.map_err(|error| error.with_suffix("; or use mode 'poll'"))
}

/// Checks a source that polls, and returns the statement that creates its table if needed.
async fn table_for_rows(
    context: &Context,
    link: &Link,
    mut columns: Vec<Column>,
) -> Result<Option<String>, SqlError> {
    let (Remote::Table { server, schema, table }, local) = (&link.remote, &link.local) else {
        return Ok(None);
    };
    let connection = create::connect(context, server).await?;
    let (remote, existing) =
        (connection.describe(schema, table).await?, context.host.catalog().get(local).cloned());
    if let Some(existing) = &existing {
        context.check_owned(local)?;
        let is_filled = |it: &Definition| match it {
            Definition::Source(link) => link.locals().any(|name| name == local),
            _ => false,
        };
        if let Some(other) = context.host.foreign().values().find(|it| is_filled(&it.definition)) {
            return Err(SqlError::invalid(format!(
                "\"{local}\" is filled by source \"{}\" already",
                other.name
            )));
        }
        columns = existing.definition.schema.input_columns().cloned().collect();
    }
    let is_key = Vec::from_iter(remote.matching(&columns)?.iter().map(|it| it.is_key));
    if existing.is_none() {
        columns.iter_mut().zip(is_key).for_each(|(column, is_key)| column.options.is_key = is_key);
    }
    let key: Vec<_> =
        columns.iter().filter(|it| it.options.is_key).map(|it| ddl::name(&it.name)).collect();
    let is_partial =
        existing.is_none() && key.len() < remote.columns.iter().filter(|it| it.is_key).count();
    if key.is_empty() || is_partial {
        return Err(SqlError::invalid(format!(
            "the source needs a key: create \"{local}\" as a table with a PRIMARY KEY first"
        )));
    }
    let (name, columns, key) = (qualified(local), column_list(&columns), key.join(", "));
    Ok(existing.is_none().then(|| format!("CREATE TABLE {name} ({columns}, PRIMARY KEY ({key}))")))
}

/// Checks a source from files, and returns the statements that create its tables.
async fn tables_for_files(
    context: &Context,
    name: &str,
    link: &mut Link,
    columns: Option<Vec<Column>>,
    notices: &mut Vec<String>,
) -> Result<Vec<String>, SqlError> {
    context.store(&link.remote)?;
    let files_table = table_name(split_table_name(&link.local).0, &format!("{name}_files"));
    let (mut statements, recorded) =
        files_table::prepare_files_table(context, &files_table, &link.local).await?;
    notices.extend(recorded);
    link.files_table = Some(files_table);
    if context.host.catalog().contains_key(&link.local) {
        context.rights().on_table(Privilege::Insert, &link.local)?;
        return Ok(statements);
    }
    context.check_create(&link.local, false)?;
    if context.is_present(&link.local) || context.host.foreign().contains_key(&link.local) {
        return Err(SqlError::invalid(format!("\"{}\" is not a stream or table", link.local)));
    }
    let columns = match columns {
        Some(columns) => columns,
        None => {
            let (columns, guessed) =
                create::inferred_columns(context, &link.remote, &mut link.options).await?;
            notices.extend(guessed);
            columns
        }
    };
    statements.push(format!(
        "CREATE STREAM {} ({})",
        qualified(&link.local),
        column_list(&columns)
    ));
    Ok(statements)
}

pub(super) fn column_list(columns: &[Column]) -> String {
    let column =
        |it: &Column| format!("{} {}", ddl::name(&it.name), ddl::column_type(&it.column_type));
    columns.iter().map(column).collect::<Vec<_>>().join(", ")
}
