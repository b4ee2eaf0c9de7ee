//! Execution of `ALTER VIEW … RENAME TO` and `ALTER VIEW … SET SCHEMA`.
//!
//! As in PostgreSQL, the views that read the renamed one go on reading it. Their queries are
//! rewritten in the same change of the catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::meta::{RenameView, check_table_name, split_table_name, table_name};
use alluvium_core::view::{View, ViewCatalog, ViewDefinition};

use super::EngineInner;
use crate::error::SqlError;
use crate::host::HostError;
use crate::parser::catalog::{NewName, ObjectKind, Rename, STREAMS_STAY};
use crate::views::{CompiledView, query_text};

impl EngineInner {
    pub(super) async fn rename_view(&self, rename: &Rename) -> Result<(), SqlError> {
        // An outdated catalog could lack a view that reads this one.
        self.host.catch_up().await?;
        let Rename { kind, name, if_exists, to } = rename;
        self.check_drop(name, *if_exists)?;
        match self.kind_of(name) {
            Err(_) if *if_exists => return Ok(()),
            Err(unknown) => return Err(unknown),
            Ok(ObjectKind::Stream) => return Err(SqlError::unsupported(STREAMS_STAY)),
            Ok(found) if *kind == found || *kind == ObjectKind::Table => {}
            Ok(found) => {
                let found = found.keywords();
                let what = found.to_lowercase();
                return Err(SqlError::invalid(format!(
                    "\"{name}\" is a {what}: use ALTER {found}"
                )));
            }
        }
        let new_name = match (to, split_table_name(name)) {
            (NewName::Name(new), (schema, _)) => table_name(schema, new),
            (NewName::Schema(new), (_, name)) => table_name(new, name),
        };
        check_table_name(&new_name).map_err(|error| SqlError::invalid(error.to_string()))?;
        self.check_create_in(split_table_name(&new_name).0)?;
        if let Ok(taken) = self.kind_of(&new_name) {
            let what = if taken == ObjectKind::Stream { "stream" } else { "view" };
            return Err(HostError::NameTaken { name: new_name, what }.into());
        }
        Ok(self.host.rename_view(self.prepare_rename(name, new_name)?).await?)
    }

    fn prepare_rename(&self, name: &str, new_name: String) -> Result<RenameView, SqlError> {
        let mut views = self.host.views();
        let Some(entry) = views.get(name).cloned() else {
            return Err(HostError::UnknownView { name: name.to_owned() }.into());
        };
        let (name, id) = (name.to_owned(), entry.current.id);
        let mut rename = RenameView { name, id, new_name, readers: BTreeMap::new() };
        // With the view under both names, the old and the new queries can be compared.
        Arc::make_mut(&mut views).insert(rename.new_name.clone(), entry);
        let all =
            views.values().flat_map(|entry| std::iter::once(&entry.current).chain(&entry.next));
        for reader in all.filter(|view| view.definition.reads.contains(&rename.name)) {
            let query = self.redirected(reader, &rename, &views).map_err(|error| {
                let (name, reader) = (&rename.name, &reader.definition.name);
                SqlError::invalid(format!(
                    "\"{name}\" cannot be renamed while view \"{reader}\" reads it: {error}"
                ))
            })?;
            rename.readers.insert(reader.id, query);
        }
        Ok(rename)
    }

    /// Returns the query with which `reader` has the same columns and state after the rename.
    fn redirected(
        &self,
        reader: &View,
        rename: &RenameView,
        views: &ViewCatalog,
    ) -> Result<String, SqlError> {
        let streams = self.host.catalog();
        let compile =
            |definition: &ViewDefinition| self.compiler.compile(definition, &streams, views);
        let mut view = reader.definition.clone();
        let before = compile(&view)?;
        view.query = query_text::redirect(&view.query, &rename.name, &rename.new_name)?;
        let mut after = compile(&view)?;
        if after.schema != before.schema {
            // The name of a column such as `sum(public.v.x)` includes the view's name.
            let columns: Vec<_> =
                before.schema.fields().iter().map(|it| it.name().clone()).collect();
            view.query = query_text::with_columns(&view, &columns)?;
            after = compile(&view)?;
        }
        let state = |view: &CompiledView| view.maintained.as_ref().map(|it| it.definition.identity);
        if after.schema != before.schema || state(&after) != state(&before) {
            return Err(SqlError::invalid("its columns or its state would change; drop it first"));
        }
        Ok(view.query)
    }
}
