//! The statements that create the objects of the foreign catalog.

use alluvium_core::foreign::{
    Definition, ForeignCatalog, ForeignKind, ForeignTable, Link, Options, Remote,
};
use alluvium_formats::sql::ddl::{self, text_of};
use alluvium_sql::error::SqlError;

use super::unknown;
use crate::catalog::foreign_tables::{self, without_query};
use crate::context::Context;

pub(super) fn named(
    context: &Context,
    kind: ForeignKind,
    name: &str,
) -> Result<Vec<String>, SqlError> {
    let catalog = context.host.foreign();
    context.check_owned(&kind.key(name))?;
    let definition =
        &catalog.get(&kind.key(name)).ok_or_else(|| unknown(kind.name(), name))?.definition;
    let mut statements = Vec::new();
    let clauses = match definition {
        Definition::Table(own) => return Ok(vec![table(&catalog, name, own)]),
        Definition::Function(overloads) => return Ok(overloads.clone()),
        // This does not parse, so that a script cannot create the secret with a wrong value.
        Definition::Secret(_) => "AS <hidden>".into(),
        Definition::Server(server) => format!("FOREIGN DATA WRAPPER {}", server.wrapper.name()),
        Definition::Source(link) => {
            let remote = remote_end(context, name, link, &mut statements);
            let schema = if matches!(link.remote, Remote::Schema { .. }) { "SCHEMA " } else { "" };
            format!("FROM {remote} INTO {schema}{}", ddl::table_name(&link.local))
        }
        Definition::Sink(link) => {
            let remote = remote_end(context, name, link, &mut statements);
            format!("FROM {} INTO {remote}", ddl::table_name(&link.local))
        }
    };
    let kind = kind.name().to_uppercase();
    statements.push(format!("CREATE {kind} {} {clauses}{}", ddl::name(name), options(definition)));
    if let Some(Link { remote: Remote::Schema { schema, tables, .. }, .. }) = definition.link() {
        for other in tables.iter().filter(|table| table.schema != *schema) {
            let table = format!("{}.{}", ddl::name(&other.schema), ddl::name(&other.table));
            statements.push(format!("ALTER SOURCE {} ADD TABLE {table}", ddl::name(name)));
        }
    }
    Ok(statements)
}

pub(super) fn table(catalog: &ForeignCatalog, name: &str, table: &ForeignTable) -> String {
    let server = table.remote.server().unwrap_or_default();
    let mut written = table.clone();
    if let Remote::Table { schema, table, .. } = &table.remote {
        written.options.insert("schema_name".into(), schema.clone());
        written.options.insert("table_name".into(), table.clone());
    } else if let Some(object) = catalog.get(&ForeignKind::Server.key(server))
        && let Definition::Server(server) = &object.definition
    {
        let url = without_query(&table.remote.to_string());
        let base = server.options.get("url").map(|base| format!("{base}/")).unwrap_or_default();
        written.options.extend(url.strip_prefix(&base).map(|path| ("path".into(), path.into())));
    }
    let columns = Vec::from_iter(table.columns.iter().map(ddl::column)).join(", ");
    let columns = if columns.is_empty() { columns } else { format!(" ({columns})") };
    let options = options(&Definition::Table(written));
    format!(
        "CREATE FOREIGN TABLE {}{columns} SERVER {}{options}",
        ddl::table_name(name),
        ddl::name(server)
    )
}

/// Writes the other end of a source or sink. If that needs a foreign table which has been dropped,
/// adds a statement that creates one.
fn remote_end(context: &Context, name: &str, link: &Link, statements: &mut Vec<String>) -> String {
    match &link.remote {
        Remote::Files { url, .. } => text_of(&without_query(url)),
        Remote::Topic { server, topic } => {
            format!("SERVER {} TOPIC {}", ddl::name(server), text_of(topic))
        }
        Remote::Schema { server, schema, tables } => {
            let own = tables.iter().filter(|table| table.schema == *schema);
            let own = Vec::from_iter(own.map(|table| ddl::name(&table.table))).join(", ");
            format!("SERVER {} SCHEMA {} LIMIT TO ({own})", ddl::name(server), ddl::name(schema))
        }
        Remote::Table { .. } => {
            let catalog = context.host.foreign();
            let rights = context.rights();
            let found = crate::foreign::tables(&catalog)
                .find(|(name, table)| table.remote == link.remote && rights.sees(name));
            if let Some((name, _)) = found {
                return ddl::table_name(name);
            }
            let name = format!("{name}_remote");
            let new = ForeignTable {
                remote: link.remote.clone(),
                columns: Vec::new(),
                options: Options::new(),
            };
            statements.push(table(&catalog, &name, &new));
            ddl::name(&name)
        }
    }
}

fn options(definition: &Definition) -> String {
    let list = foreign_tables::options(definition).filter(|list| !list.is_empty());
    list.map(|list| format!(" OPTIONS ({list})")).unwrap_or_default()
}
