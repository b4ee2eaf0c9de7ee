//! Resolves and authorizes the foreign tables and files that a statement references.

use std::sync::Arc;

use alluvium_connectors::ConnectorError;
use alluvium_connectors::files::{FileOptions, Inferred, Store};
use alluvium_core::foreign::{Definition, ForeignKind, Options, Remote, Wrapper};
use alluvium_core::meta::ForeignRefusal;
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::split_table_name;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{FILES, table_of};
use alluvium_sql::parser;
use alluvium_sql::parser::foreign::parse_columns;
use arrow::array::RecordBatch;
use datafusion::common::TableReference;
use datafusion::sql::sqlparser::tokenizer::Token;
use futures::StreamExt;

use super::QueryResult;
use crate::catalog::{Tables, system};
use crate::context::Context;
use crate::foreign::files::{FileSet, FilesTable};
use crate::foreign::{self, calls};
use crate::host::HostError;
use crate::output;

impl Context {
    /// Returns the foreign tables, files and sequences that a statement reads, by catalog name.
    pub(crate) async fn foreign_tables(
        &self,
        references: &[TableReference],
    ) -> Result<Tables, SqlError> {
        let (catalog, mut tables) = (self.host.foreign(), Tables::new());
        for reference in references {
            if let Some((url, options)) = calls::decode(reference) {
                let table = Box::pin(self.files_table(url, options)).await?;
                tables.insert(format!("{FILES}.{}", reference.table()), Arc::new(table));
            } else if let Some(name) = table_of(reference)
                && let Some(table) = foreign::table(&catalog, &name)
            {
                self.check_read(&name)?;
                tables.insert(name, foreign::provider(&self.host, table)?);
            } else if let Some(name) = table_of(reference)
                && self.host.sequences().named(&name).is_some()
            {
                let row = Box::pin(self.sequences().row(&name)).await?;
                tables.insert(name, super::in_memory(row)?);
            }
        }
        Ok(tables)
    }

    pub(crate) async fn files_table(
        &self,
        url: String,
        mut options: Options,
    ) -> Result<FilesTable, SqlError> {
        let declared =
            options.remove(calls::COLUMNS).map(|text| parse_columns(&text)).transpose()?;
        let mut options = FileOptions::parse(&options)?;
        let store = self.store(&self.files_at(url, Privilege::Select)?)?;
        let files = store.list().await?;
        let Inferred { columns, fetched, notices } = match declared {
            Some(_) if files.is_empty() => {
                return Err(ConnectorError::NotFound(format!("no file matches {store}")).into());
            }
            Some(columns) => {
                Inferred { columns: options.with_filename(columns), ..Inferred::default() }
            }
            None => store.infer(&files, &mut options).await?,
        };
        let table = FilesTable::new(FileSet::Listed { store, files, fetched }, columns, options)?;
        table.add_notices(notices);
        Ok(table)
    }

    /// Returns a URL with the server through which the caller may reach it: of those that cover it,
    /// the one with the longest `url`.
    pub(crate) fn files_at(&self, url: String, privilege: Privilege) -> Result<Remote, SqlError> {
        let (connectors, catalog, rights) =
            (self.host.connectors()?, self.host.foreign(), self.rights());
        let location = connectors.locate(&url)?;
        let covering = catalog.iter().filter_map(|(key, object)| {
            let Definition::Server(server) = &object.definition else { return None };
            let length = connectors.locate(server.options.get("url")?).ok()?.covers(&location)?;
            rights.on_table(privilege, key).is_ok().then_some((length, &object.name))
        });
        let server = covering.max().map(|(_, name)| name.clone());
        if server.is_none() && rights.on_cluster(Privilege::Admin).is_err() {
            let needed = if privilege == Privilege::Insert { "INSERT" } else { "USAGE" };
            let reason =
                format!("permission denied: {location} needs {needed} on a server that covers it");
            return Err(SqlError::denied(reason));
        }
        Ok(Remote::Files { server, url })
    }

    pub(crate) fn store(&self, remote: &Remote) -> Result<Store, SqlError> {
        Ok(self.host.connectors()?.store(
            &self.host.foreign(),
            remote.server(),
            &remote.to_string(),
        )?)
    }

    /// Checks a privilege on a server, and returns its wrapper and its options.
    pub(crate) fn usable_server(
        &self,
        name: &str,
        privilege: Privilege,
    ) -> Result<(Wrapper, Options), SqlError> {
        let key = ForeignKind::Server.key(name);
        self.rights().on_table(privilege, &key)?;
        match self.host.foreign().get(&key).map(|object| &object.definition) {
            Some(Definition::Server(server)) => Ok((server.wrapper, server.options.clone())),
            _ => Err(unknown(key)),
        }
    }

    /// Refuses the tables of a view if one is foreign. A view must be able to replay its input.
    pub(crate) fn refuse_foreign(&self, references: &[TableReference]) -> Result<(), SqlError> {
        let catalog = self.host.foreign();
        let is_foreign = |name: &String| {
            catalog.contains_key(name) || calls::is_function(name) && !self.is_present(name)
        };
        match references.iter().filter_map(table_of).find(is_foreign) {
            None => Ok(()),
            Some(name) => Err(SqlError::unsupported(format!(
                "a view cannot read foreign data, as \"{name}\" is; keep a copy with CREATE SOURCE \
                 name FROM … INTO table, and read that"
            ))),
        }
    }

    /// Returns true if a statement may have columns that change without the streams and views.
    pub(crate) fn may_name_foreign(&self, sql: &str) -> bool {
        let catalog = self.host.foreign();
        parser::tokens(sql).unwrap_or_default().iter().any(|token| {
            let Token::Word(word) = token else { return false };
            let is_table =
                |name: &String| split_table_name(name).1.eq_ignore_ascii_case(&word.value);
            calls::is_function(&word.value) || catalog.keys().any(is_table)
        })
    }
}

/// Adds to the result of `EXPLAIN` a row for each scan of files.
pub(crate) fn with_pruning(
    mut result: QueryResult,
    tables: &Tables,
) -> Result<QueryResult, SqlError> {
    let files = tables.values().filter_map(|table| table.downcast_ref::<FilesTable>());
    let lines: Vec<String> = files.flat_map(FilesTable::pruning).collect();
    if !lines.is_empty() {
        let columns = vec![
            system::text(lines.iter().map(|_| "files".into())),
            system::text(lines.into_iter()),
        ];
        let rows = RecordBatch::try_new(Arc::clone(&result.schema), columns)?;
        result.batches = result.batches.chain(output::ready(vec![rows])).boxed();
    }
    Ok(result)
}

pub(crate) fn unknown(key: String) -> SqlError {
    HostError::from(ForeignRefusal::Unknown(key)).into()
}
