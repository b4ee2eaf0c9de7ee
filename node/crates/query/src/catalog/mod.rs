//! The tables that a statement can name: streams and views in `public` and in created schemas,
//! system tables in `system`, and PostgreSQL's catalog tables in `pg_catalog`.
//!
//! Each statement gets its own catalog, built from its pins, so that no table can change or
//! disappear during planning.

pub(crate) mod access_tables;
mod consumer_table;
pub(crate) mod describe;
pub(crate) mod foreign_tables;
pub mod pg_catalog;
pub(crate) mod search_path;
pub(crate) mod system;
pub(crate) mod table_names;
pub(crate) mod transaction_table;

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::meta::PUBLIC;
use alluvium_core::meta::{SchemaCatalog, split_table_name};
use alluvium_sql::names::{CATALOG, INFORMATION, PG_CATALOG, SYSTEM, TARGET};
use async_trait::async_trait;
use datafusion::catalog::information_schema::InformationSchemaProvider;
use datafusion::catalog::{CatalogProvider, CatalogProviderList, SchemaProvider, TableProvider};
use datafusion::error::{DataFusionError, Result};

use self::pg_catalog::INFORMATION_TABLES;

/// Tables by name.
pub(crate) type Tables = BTreeMap<String, Arc<dyn TableProvider>>;

/// The catalog of one statement.
#[derive(Clone, Debug)]
pub(crate) struct Catalog {
    schemas: BTreeMap<String, Arc<dyn SchemaProvider>>,
    created: SchemaCatalog,
}

impl Catalog {
    /// Creates the catalog. `tables` holds the streams and views by their catalog names.
    pub(crate) fn new(
        tables: Tables,
        system: Tables,
        target: Tables,
        pg_catalog: Tables,
    ) -> Catalog {
        let built_in =
            [(PUBLIC, Tables::new()), (SYSTEM, system), (TARGET, target), (PG_CATALOG, pg_catalog)];
        let mut schemas = BTreeMap::from(built_in);
        for (name, table) in &tables {
            let (schema, name) = split_table_name(name);
            schemas.entry(schema).or_default().insert(name.to_owned(), Arc::clone(table));
        }
        let schemas = schemas.into_iter().map(|(name, tables)| {
            let schema: Arc<dyn SchemaProvider> = Arc::new(FixedTables { tables });
            (name.to_owned(), schema)
        });
        Catalog { schemas: schemas.collect(), created: SchemaCatalog::default() }
    }

    /// Lists the created schemas in `information_schema`.
    pub(crate) fn listing(self, created: SchemaCatalog) -> Catalog {
        Catalog { created, ..self }
    }
}

impl CatalogProvider for Catalog {
    fn schema_names(&self) -> Vec<String> {
        [PUBLIC.into(), SYSTEM.into()].into_iter().chain(self.created.keys().cloned()).collect()
    }

    fn schema(&self, name: &str) -> Option<Arc<dyn SchemaProvider>> {
        if name == INFORMATION {
            let engine =
                InformationSchemaProvider::new(Arc::new(OneCatalog(Arc::new(self.clone()))));
            return Some(Arc::new(Information { engine, ours: self.schema(PG_CATALOG)? }));
        }
        let empty =
            || -> Arc<dyn SchemaProvider> { Arc::new(FixedTables { tables: Tables::new() }) };
        self.schemas.get(name).cloned().or_else(|| self.created.contains_key(name).then(empty))
    }
}

/// DataFusion's `information_schema`, with the [`INFORMATION_TABLES`]. Those are registered among
/// the tables of `pg_catalog`.
#[derive(Debug)]
struct Information {
    engine: InformationSchemaProvider,
    ours: Arc<dyn SchemaProvider>,
}

#[async_trait]
impl SchemaProvider for Information {
    fn table_names(&self) -> Vec<String> {
        self.engine.table_names()
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>, DataFusionError> {
        if INFORMATION_TABLES.contains(&name) {
            self.ours.table(name).await
        } else {
            self.engine.table(name).await
        }
    }

    fn table_exist(&self, name: &str) -> bool {
        self.engine.table_exist(name)
    }
}

/// A catalog list that holds a single catalog.
#[derive(Debug)]
pub(crate) struct OneCatalog(pub(crate) Arc<Catalog>);

impl CatalogProviderList for OneCatalog {
    fn register_catalog(
        &self,
        _name: String,
        _catalog: Arc<dyn CatalogProvider>,
    ) -> Option<Arc<dyn CatalogProvider>> {
        None
    }

    fn catalog_names(&self) -> Vec<String> {
        vec![CATALOG.into()]
    }

    fn catalog(&self, name: &str) -> Option<Arc<dyn CatalogProvider>> {
        if name != CATALOG {
            return None;
        }
        let catalog: Arc<dyn CatalogProvider> = Arc::<Catalog>::clone(&self.0);
        Some(catalog)
    }
}

#[derive(Debug)]
struct FixedTables {
    tables: Tables,
}

#[async_trait]
impl SchemaProvider for FixedTables {
    fn table_names(&self) -> Vec<String> {
        self.tables.keys().cloned().collect()
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>, DataFusionError> {
        Ok(self.tables.get(name).map(Arc::clone))
    }

    fn table_exist(&self, name: &str) -> bool {
        self.tables.contains_key(name)
    }
}
