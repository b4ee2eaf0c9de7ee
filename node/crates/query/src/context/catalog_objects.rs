//! Supplies `pg_catalog` and `information_schema` with the objects that the caller may see.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::foreign::ForeignKind;
use alluvium_core::meta::table_name;
use alluvium_core::sequence::Sequences;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{INFORMATION, PG_CATALOG, SYSTEM};
use datafusion::common::TableReference;
use datafusion::execution::SessionState;
use datafusion::sql::parser::Statement as Parsed;

use super::listing::is_listed;
use super::{Context, Pinned, in_memory};
use crate::catalog::pg_catalog::objects::Objects;
use crate::catalog::pg_catalog::relations::{Kind, SYSTEM_TABLE_OIDS, oid};
use crate::catalog::pg_catalog::{self, INFORMATION_TABLES, lookups};
use crate::catalog::{Tables, system};
use crate::foreign;
use crate::views::query_text;

/// The longest wait for other nodes' changes. A node without a quorum still lists what it knows.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

impl Context {
    /// Lets a query of the catalog see what a migration has just changed through another node.
    pub(super) async fn catch_up_for(&self, references: &[TableReference]) {
        let reads_catalog = references
            .iter()
            .any(|name| name.schema() == Some(INFORMATION) || pg_catalog::is_table(name.table()));
        if reads_catalog {
            let _ = tokio::time::timeout(CATCH_UP_MAX, self.host.catch_up()).await;
        }
    }

    /// Returns the sequences, with their current values if a statement can read those.
    pub(super) async fn sequences_for(
        &self,
        references: &[TableReference],
    ) -> Result<Arc<Sequences>, SqlError> {
        if references.iter().any(|name| name.table() == "pg_sequences") {
            return Ok(self.host.current_sequences().await?);
        }
        Ok(self.host.sequences())
    }

    /// Builds the catalog tables that a statement references. Those referenced without a schema are
    /// also added to `public`.
    pub(super) fn add_pg_catalog(
        &self,
        pinned: &Pinned,
        sequences: &Sequences,
        references: &[TableReference],
        public: &mut Tables,
    ) -> Result<Tables, SqlError> {
        let mut tables = Tables::new();
        let mut objects = None;
        for reference in references {
            let name = reference.table();
            let is_ours = match reference.schema() {
                Some(INFORMATION) => INFORMATION_TABLES.contains(&name),
                Some(schema) => schema == PG_CATALOG && pg_catalog::is_table(name),
                None => !public.contains_key(name) && pg_catalog::is_table(name),
            };
            if !is_ours {
                continue;
            }
            let objects = objects.get_or_insert_with(|| self.objects_in(pinned, sequences));
            let table = in_memory(pg_catalog::table(name, objects)?)?;
            tables.insert(name.into(), Arc::clone(&table));
            if reference.schema().is_none() {
                public.insert(name.into(), table);
            }
        }
        Ok(tables)
    }

    /// Returns a state whose functions see the catalog, if the statement needs one.
    pub(super) fn with_lookups(
        &self,
        state: &SessionState,
        statement: &mut Parsed,
    ) -> Result<Option<Box<SessionState>>, SqlError> {
        if !alluvium_dialect::syntax_of(statement).is_some_and(|tree| lookups::are_called(tree)) {
            return Ok(None);
        }
        let mut state = Box::new(state.clone());
        lookups::register(&mut state, self.objects())?;
        Ok(Some(state))
    }

    /// Returns the objects of the current catalog that the caller may see.
    pub(crate) fn objects(&self) -> Objects {
        self.objects_in(&self.listed(), &self.host.sequences())
    }

    fn objects_in(&self, pinned: &Pinned, sequences: &Sequences) -> Objects {
        let path = self.search_path();
        let sees = |name: &str| pinned.rights.sees(name) && is_listed(&path, name);
        let mut objects = Objects::new(
            &self.host.schemas(),
            self.host.comments(),
            path.searched().map(str::to_owned).collect(),
            self.settings.name_of(&self.caller).to_owned(),
            self.settings.session.values().clone(),
        );
        for (_, stream) in pinned.catalog.iter().filter(|(name, _)| sees(name)) {
            objects.add_stream(stream);
        }
        for (_, entry) in pinned.views.iter().filter(|(name, _)| sees(name)) {
            let view = &entry.current;
            if let Ok(compiled) = self.compiler.compiled(view, &pinned.catalog, &pinned.views) {
                objects.add_view(
                    entry,
                    &compiled.schema,
                    query_text::for_path(&view.definition, &path),
                );
            }
        }
        for sequence in sequences.iter() {
            let owner =
                sequence.owned_by.as_ref().and_then(|(table, _)| objects.with_oid(oid(table.0, 0)));
            if owner.is_some() || sees(&sequence.name) {
                objects.add_sequence(sequence);
            }
        }
        let catalog = self.host.foreign();
        for (name, table) in foreign::tables(&catalog).filter(|(name, _)| sees(name)) {
            if let Ok(schema) = foreign::scan_schema(&table.columns) {
                objects.add_extension_member(
                    oid(catalog[name].id, 0),
                    name,
                    Kind::ForeignTable,
                    &schema,
                );
            }
        }
        for (key, object) in catalog.iter() {
            if object.definition.kind() == ForeignKind::Function && sees(key) {
                for function in self.functions(&object.name).unwrap_or_default() {
                    objects.add_function(object.id, function);
                }
            }
        }
        for (oid, name) in SYSTEM_TABLE_OIDS.zip(system::TABLES) {
            if let Ok(table) = system::empty_table(name) {
                objects.add_extension_member(
                    oid,
                    &table_name(SYSTEM, name),
                    Kind::View,
                    &table.schema(),
                );
            }
        }
        objects
    }
}
