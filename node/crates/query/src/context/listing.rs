//! Empty tables for planning and catalog listings, and the session state that holds them.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::meta::PUBLIC;
use alluvium_core::meta::split_table_name;
use alluvium_dialect::original::duplicate_aggregates::DuplicateAggregates;
use alluvium_formats::postgres::types;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{INFORMATION, PG_CATALOG, SYSTEM};
use datafusion::common::TableReference;
use datafusion::execution::{FunctionRegistry, SessionState};

use super::row_policy::Policies;
use super::{Context, Pinned, in_memory};
use crate::catalog::pg_catalog::relations::{
    Column, Kind, PUBLIC_OID, Relation, SYSTEM_OID, SYSTEM_TABLE_OIDS, columns_of, oid,
};
use crate::catalog::pg_catalog::{self, path_functions};
use crate::catalog::{COLUMNS, Catalog, OneCatalog, Tables, system};
use crate::foreign;
use crate::host::Freshness;
use crate::rights::Rights;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable};

impl Context {
    /// Returns the current catalog without pinning anything.
    pub(crate) fn listed(&self) -> Pinned {
        Pinned {
            deletable: Vec::new(),
            catalog: self.host.catalog(),
            views: self.host.views(),
            freshness: Freshness::default(),
            rights: self.rights(),
            direct: BTreeSet::new(),
            pins: Vec::new(),
            named: Vec::new(),
            foreign: Tables::new(),
            policies: Policies::default(),
            past: Tables::new(),
        }
    }

    /// Returns a session state in which every visible table exists and is empty.
    pub(crate) fn listing(
        &self,
        listed: &Pinned,
        hidden: HiddenColumns,
        references: &[TableReference],
        target: Tables,
    ) -> Result<SessionState, SqlError> {
        let mut public = listed.foreign.clone();
        self.list(listed, hidden, &mut public);
        let system = self.empty_system_tables()?;
        let pg_catalog = self.add_pg_catalog(listed, references, &mut public)?;
        self.state_over(public, system, target, pg_catalog)
    }

    /// Returns a session state that contains exactly these tables.
    pub(crate) fn state_over(
        &self,
        public: Tables,
        system: Tables,
        mut target: Tables,
        pg_catalog: Tables,
    ) -> Result<SessionState, SqlError> {
        target.extend(self.subquery_results.clone());
        let mut state = SessionState::clone(&self.base);
        let (created, path) = (self.host.schemas(), self.search_path());
        if !created.is_empty() || path.schemas() != [PUBLIC] {
            // An OID can come only from `pg_catalog`.
            let relations =
                if pg_catalog.is_empty() { Vec::new() } else { self.relations(&self.listed()) };
            let visible =
                relations.iter().filter(|it| path.schema_of(&it.name) == Some(&it.schema));
            path_functions::register(
                &mut state,
                path.schemas(),
                visible.map(|it| it.oid).collect(),
            )?;
        }
        let catalog = Arc::new(Catalog::new(public, system, target, pg_catalog).listing(created));
        state.register_catalog_list(Arc::new(OneCatalog(catalog)));
        let registered = state.register_expr_planner(Arc::new(DuplicateAggregates::default()));
        registered.expect("registering an expression planner cannot fail");
        state.mark_start_execution();
        alluvium_sql::limits::start(&mut state);
        alluvium_dialect::prepare(&mut state, Arc::clone(&self.settings))?;
        self.session_functions().register(&mut state)?;
        Ok(state)
    }

    /// Adds an empty table for every stream and view that the caller may read.
    pub(crate) fn list(&self, pinned: &Pinned, hidden: HiddenColumns, public: &mut Tables) {
        self.list_views(pinned, public);
        let foreign = self.host.foreign();
        for (name, table) in foreign::tables(&foreign).filter(|(name, _)| pinned.rights.sees(name))
        {
            public.extend(foreign::provider(&self.host, table).ok().map(|it| (name.clone(), it)));
        }
        let seen = pinned.catalog.iter().filter(|(name, _)| pinned.rights.sees(name));
        for (name, stream) in seen {
            if !stream.definition.schema.is_table() {
                let listed =
                    StreamTable::new(stream, hidden, ReadSnapshot::default(), self.footers());
                public.insert(name.clone(), Arc::new(listed));
            } else if let Ok(rows) = self.rows_table(stream) {
                public.insert(name.clone(), Arc::new(rows.showing(hidden)));
            }
        }
    }

    /// Returns empty versions of all system tables.
    pub(crate) fn empty_system_tables(&self) -> Result<Tables, SqlError> {
        let mut system = Tables::new();
        for name in system::TABLES {
            system.insert(name.into(), in_memory(system::empty_table(name)?)?);
        }
        Ok(system)
    }

    /// Builds the `pg_catalog` tables that a statement references. Those referenced without a
    /// schema are also added to `public`.
    pub(crate) fn add_pg_catalog(
        &self,
        pinned: &Pinned,
        references: &[TableReference],
        public: &mut Tables,
    ) -> Result<Tables, SqlError> {
        let mut tables = Tables::new();
        let mut relations = None;
        for reference in references {
            let name = reference.table();
            if reference.schema() == Some(INFORMATION) && name == COLUMNS {
                let relations = relations.get_or_insert_with(|| self.relations(pinned));
                tables.insert(name.into(), in_memory(pg_catalog::columns(relations)?)?);
            }
            let is_named = match reference.schema() {
                Some(schema) => schema == PG_CATALOG,
                None => !public.contains_key(name),
            };
            if !is_named || !pg_catalog::is_table(name) || tables.contains_key(name) {
                continue;
            }
            let relations = relations.get_or_insert_with(|| self.relations(pinned));
            let user = self.settings.name_of(&self.caller);
            let table = in_memory(pg_catalog::table(name, relations, &self.host.schemas(), user)?)?;
            tables.insert(name.into(), Arc::clone(&table));
            if reference.schema().is_none() {
                public.insert(name.into(), table);
            }
        }
        Ok(tables)
    }
}

impl Context {
    fn foreign_relations(&self, rights: &Rights) -> Vec<Relation> {
        let (catalog, created) = (self.host.foreign(), self.host.schemas());
        let seen = foreign::tables(&catalog).filter(|(name, _)| rights.sees(name));
        let relations = seen.filter_map(|(key, table)| {
            let (schema, name) = split_table_name(key);
            Some(Relation {
                oid: oid(catalog[key].id, 0),
                namespace: created.get(schema).map_or(PUBLIC_OID, |id| oid(*id, 0)),
                schema: schema.into(),
                name: name.into(),
                kind: Kind::ForeignTable,
                columns: columns_of(&*foreign::scan_schema(&table.columns).ok()?),
                query: None,
                reads: Vec::new(),
            })
        });
        relations.collect()
    }

    /// Returns all relations that the caller may read.
    pub(crate) fn relations(&self, pinned: &Pinned) -> Vec<Relation> {
        let mut relations = Vec::new();
        let (rights, created) = (&pinned.rights, self.host.schemas());
        let namespace = |schema: &str| created.get(schema).map_or(PUBLIC_OID, |id| oid(*id, 0));
        let oid_of = |name: &String| match pinned.views.get(name) {
            Some(entry) => Some(oid(entry.current.id.0, 1)),
            None => Some(oid(pinned.catalog.get(name)?.id.0, 0)),
        };
        for (name, stream) in pinned.catalog.iter().filter(|(name, _)| rights.sees(name)) {
            let columns = stream.definition.schema.own_columns().iter().map(|column| Column {
                name: column.name.clone(),
                pg_type: types::of(&column.column_type),
                nullable: column.nullable,
                computed: column.options.computed.clone(),
            });
            let (schema, name) = split_table_name(name);
            relations.push(Relation {
                oid: oid(stream.id.0, 0),
                namespace: namespace(schema),
                schema: schema.into(),
                name: name.into(),
                kind: Kind::Table,
                columns: columns.collect(),
                query: None,
                reads: Vec::new(),
            });
        }
        for (name, entry) in pinned.views.iter().filter(|(name, _)| rights.sees(name)) {
            let view = &entry.current;
            let compiled = self.compiler.compiled(view, &pinned.catalog, &pinned.views);
            let Ok(compiled) = compiled else { continue };
            let is_materialized = view.definition.materialized;
            let (schema, name) = split_table_name(name);
            relations.push(Relation {
                oid: oid(view.id.0, 1),
                namespace: namespace(schema),
                schema: schema.into(),
                name: name.into(),
                kind: if is_materialized { Kind::MaterializedView } else { Kind::View },
                columns: columns_of(&compiled.schema),
                query: Some(view.definition.query.clone()),
                reads: view.definition.reads.iter().filter_map(oid_of).collect(),
            });
        }
        relations.extend(self.foreign_relations(rights));
        for (oid, name) in SYSTEM_TABLE_OIDS.zip(system::TABLES) {
            let Ok(table) = system::empty_table(name) else { continue };
            relations.push(Relation {
                oid,
                namespace: SYSTEM_OID,
                schema: SYSTEM.into(),
                name: name.into(),
                kind: Kind::View,
                columns: columns_of(&table.schema()),
                query: None,
                reads: Vec::new(),
            });
        }
        relations
    }
}
