//! Creates secrets, servers and foreign tables.

use alluvium_connectors::check_server;
use alluvium_connectors::files::{EXACT_PATHS, FileOptions, path_columns};
use alluvium_connectors::postgres::Connection;
use alluvium_core::foreign::{
    Definition, ForeignKind, ForeignTable, Options, Remote, Server, Wrapper,
};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::caller::Secret;
use alluvium_core::meta::version::EXACT_PATH_VALUES;
use alluvium_core::meta::{
    ForeignChange, ForeignRefusal, check_name, split_table_name, table_name,
};
use alluvium_core::schema::{Column, ColumnType};
use alluvium_formats::names::column_name;
use alluvium_formats::rows::DateOrder;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::parser::foreign::{Import, NewObject};
use alluvium_sql::parser::tag::CommandTag;

use crate::context::{Context, QueryResult};
use crate::foreign::files::first_notices;
use crate::host::HostError;
use crate::statements::foreign::links;
use crate::statements::foreign::statements;

/// Creates an object, and returns notices.
pub(crate) async fn create_foreign(
    context: &Context,
    name: String,
    if_not_exists: bool,
    object: NewObject,
) -> Result<Vec<String>, SqlError> {
    let key = object.kind().key(&name);
    if context.host.foreign().contains_key(&key) || context.is_present(&key) {
        let exists = HostError::from(ForeignRefusal::Exists(key));
        return if if_not_exists { Ok(Vec::new()) } else { Err(exists.into()) };
    }
    let (definition, notices) = match object {
        NewObject::Link(link) => return links::create_link(context, name, link).await,
        NewObject::SchemaSource { from, options } => {
            return Box::pin(super::sources::create(context, name, from, options)).await;
        }
        NewObject::Secret(value) => {
            if !Wrapper::ALL.iter().any(|wrapper| context.rights().sees(&wrapper.key())) {
                context.rights().on_cluster(Privilege::Admin)?;
            }
            sealed(context, &name, &value)?
        }
        NewObject::Server(server) => {
            check_server_definition(context, &name, &server)?;
            (Definition::Server(server), Vec::new())
        }
        NewObject::Table { columns, server, options } => {
            context.check_create(&name, false)?;
            let (table, notices) =
                foreign_table(context, &name, columns, (server, options)).await?;
            (Definition::Table(table), notices)
        }
    };
    statements::change_foreign(context, name, ForeignChange::Create(definition)).await?;
    Ok(notices)
}

/// Returns the definition of a secret, and notices.
pub(crate) fn sealed(
    context: &Context,
    name: &str,
    value: &Secret,
) -> Result<(Definition, Vec<String>), SqlError> {
    let key = &context.host.connectors()?.secret_key;
    let notice = "this node has no --secret-key-file, so whoever can read a data directory or \
                  a backup can recover the secret";
    let notices = Vec::from_iter((!key.is_configured()).then(|| notice.into()));
    Ok((Definition::Secret(key.seal(name, value.expose())), notices))
}

/// Checks a server's options, and that the caller may send its secrets to it.
pub(crate) fn check_server_definition(
    context: &Context,
    name: &str,
    server: &Server,
) -> Result<(), SqlError> {
    context.check_read(&server.wrapper.key())?;
    check_server(name, server)?;
    let mut secrets = server.secrets.values();
    secrets.try_for_each(|secret| {
        statements::owned_object(context, ForeignKind::Secret, secret).map(drop)
    })
}

/// Returns the definition of a foreign table, and notices.
async fn foreign_table(
    context: &Context,
    name: &str,
    columns: Option<Vec<Column>>,
    (server, mut options): (String, Options),
) -> Result<(ForeignTable, Vec<String>), SqlError> {
    let (wrapper, of_server) = context.usable_server(&server, Privilege::Select)?;
    if wrapper == Wrapper::Kafka {
        return Err(SqlError::unsupported(format!(
            "a topic cannot be queried; run CREATE SOURCE name FROM SERVER {server} TOPIC '…' INTO stream"
        )));
    }
    if wrapper != Wrapper::Postgres {
        let parts = [of_server.get("url").cloned(), options.remove("path")].into_iter().flatten();
        let remote = Remote::Files { server: Some(server), url: Vec::from_iter(parts).join("/") };
        FileOptions::parse(&options)?;
        context.store(&remote)?;
        let (columns, notices) = match columns {
            Some(columns) => (columns, Vec::new()),
            None => inferred_columns(context, &remote, &mut options).await?,
        };
        return Ok((ForeignTable { remote, columns, options }, notices));
    }
    let schema = options.remove("schema_name").unwrap_or_else(|| "public".into());
    let table = options.remove("table_name").unwrap_or_else(|| split_table_name(name).1.into());
    if let Some(option) = options.keys().next() {
        let reason =
            format!("there is no option {option}; the options are schema_name and table_name");
        return Err(SqlError::invalid(reason).with_state(SqlState::InvalidText));
    }
    let columns = match columns {
        Some(columns) => columns,
        None => connect(context, &server).await?.describe(&schema, &table).await?.local_columns(),
    };
    let remote = Remote::Table { server, schema, table };
    Ok((ForeignTable { remote, columns, options }, Vec::new()))
}

/// Infers the columns of files, and adds the order of day and month that they have to
/// `options`. Also returns notices.
pub(crate) async fn inferred_columns(
    context: &Context,
    remote: &Remote,
    options: &mut Options,
) -> Result<(Vec<Column>, Vec<String>), SqlError> {
    let mut own = options.clone();
    own.remove("interval");
    let (store, mut parsed) = (context.store(remote)?, FileOptions::parse(&own)?);
    let files = store.list().await?;
    let inferred = store.infer(&files, &mut parsed).await?;
    // A later directory may disprove a type that is inferred from these.
    let has_typed_paths =
        path_columns(&files, &parsed).iter().any(|column| column.column_type != ColumnType::Text);
    if has_typed_paths && EXACT_PATH_VALUES <= context.host.cluster_version() {
        options.entry(EXACT_PATHS.into()).or_insert_with(|| "true".into());
    }
    if let Some(order) = parsed.read.date_order {
        options.insert(
            "date_order".into(),
            if order == DateOrder::DayFirst { "dmy" } else { "mdy" }.into(),
        );
    }
    Ok((inferred.columns, first_notices(inferred.notices)))
}

pub(crate) async fn connect(context: &Context, server: &str) -> Result<Connection, SqlError> {
    let connectors = context.host.connectors()?;
    Ok(connectors.connect(&connectors.settings(&context.host.foreign(), server)?).await?)
}

/// Runs `IMPORT FOREIGN SCHEMA`. All names are checked before the first table is created.
pub(crate) async fn import(context: &Context, import: &Import) -> Result<QueryResult, SqlError> {
    let Import { schema, only, except, server, into } = import;
    context.check_create_in(into)?;
    if context.usable_server(server, Privilege::Select)?.0 != Wrapper::Postgres {
        return Err(SqlError::unsupported(
            "only a PostgreSQL server has schemas; use CREATE FOREIGN TABLE",
        ));
    }
    let mut tables = connect(context, server).await?.describe_schema(schema).await?;
    if let Some(missing) =
        only.iter().flatten().find(|name| tables.iter().all(|it| it.name != **name))
    {
        return Err(SqlError::not_found(format!(
            "server \"{server}\" has no table {schema}.{missing}"
        )));
    }
    tables.retain(|it| {
        !except.contains(&it.name) && only.as_ref().is_none_or(|only| only.contains(&it.name))
    });
    let (mut planned, mut notices) = (std::collections::BTreeMap::new(), Vec::new());
    for table in tables {
        let own = if check_name(&table.name).is_ok() {
            table.name.clone()
        } else {
            column_name(&table.name)
        };
        let (name, columns) = (table_name(into, &own), table.local_columns());
        let is_free = !context.is_present(&name)
            && !context.host.foreign().contains_key(&name)
            && !planned.contains_key(&name);
        if !is_free || check_name(&own).is_err() {
            return Err(SqlError::invalid(format!(
                "{} cannot be imported as \"{name}\", which is taken or not a valid name; leave it out with EXCEPT",
                table.sql
            )));
        }
        notices.extend((own != table.name).then(|| format!("imported {} as {name}", table.sql)));
        let remote =
            Remote::Table { server: server.clone(), schema: schema.clone(), table: table.name };
        planned.insert(name, ForeignTable { remote, columns, options: Options::new() });
    }
    for (name, table) in planned {
        statements::change_foreign(context, name, ForeignChange::Create(Definition::Table(table)))
            .await?;
    }
    Ok(QueryResult { notices, ..QueryResult::done(CommandTag::ImportForeignSchema) })
}
