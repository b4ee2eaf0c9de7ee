//! Empty tables for planning and catalog listings, and the session state that holds them.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::meta::{PUBLIC, split_table_name};
use alluvium_core::view::ChangeLog;
use alluvium_dialect::original::duplicate_aggregates::DuplicateAggregates;
use alluvium_dialect::relations::PrimaryKeys;
use alluvium_sql::error::SqlError;
use datafusion::common::TableReference;
use datafusion::execution::{FunctionRegistry, SessionState};

use super::row_policy::Policies;
use super::{Context, Pinned, in_memory};
use crate::catalog::pg_catalog::path_functions;
use crate::catalog::search_path::SearchPath;
use crate::catalog::{Catalog, OneCatalog, Tables, system};
use crate::foreign;
use crate::host::Freshness;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable};

/// Returns false for the temporary tables of other sessions, and for change logs, which a tool that
/// synchronizes a schema would try to drop.
pub(super) fn is_listed(path: &SearchPath, name: &str) -> bool {
    !path.hides(split_table_name(name).0) && ChangeLog::id_of(name).is_none()
}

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
        let pg_catalog =
            self.add_pg_catalog(listed, &self.host.sequences(), references, &mut public)?;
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
        if path.schemas() != [PUBLIC] {
            path_functions::register(&mut state, path.schemas())?;
        }
        let catalog = Arc::new(Catalog::new(public, system, target, pg_catalog).listing(created));
        state.register_catalog_list(Arc::new(OneCatalog(catalog)));
        let registered = state.register_expr_planner(Arc::new(DuplicateAggregates::default()));
        registered.expect("registering an expression planner cannot fail");
        state.config_mut().set_extension(Arc::new(PrimaryKeys(self.host.catalog())));
        state.mark_start_execution();
        alluvium_sql::limits::start(&mut state);
        alluvium_dialect::prepare(&mut state, Arc::clone(&self.settings))?;
        self.session_functions().register(&mut state)?;
        crate::sequences::functions::register(&mut state, &self.sequences())?;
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
}
