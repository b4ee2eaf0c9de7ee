//! Execution of `RENAME TO` and `SET SCHEMA`, for views and streams.
//!
//! As in PostgreSQL, the views that read the renamed table go on reading it. Their queries are
//! rewritten in the same change of the catalog.

use alluvium_core::meta::{RenameView, check_table_name, split_table_name, table_name};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::catalog::{NewName, ObjectKind, Rename};

use super::EngineInner;
use super::view_binding::Binder;
use crate::host::HostError;

impl EngineInner {
    pub(super) async fn rename_table(&self, rename: &Rename) -> Result<(), SqlError> {
        let Rename { kind, name, if_exists, to } = rename;
        self.check_drop(name, *if_exists)?;
        let found = match self.kind_of(name) {
            Err(_) if *if_exists => return Ok(()),
            Err(unknown) => return Err(unknown),

            Ok(found) if *kind == found || *kind == ObjectKind::Table => found,
            Ok(found) => {
                let found = found.keywords();
                let what = found.to_lowercase();
                return Err(SqlError::invalid(format!(
                    "\"{name}\" is a {what}: use ALTER {found}"
                )));
            }
        };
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
        self.check_policies_allow_rename(name)?;
        if found == ObjectKind::Stream {
            return self.rename_stream(name, &new_name).await;
        }
        Ok(self.host.rename_view(self.prepare_rename(name, new_name)?).await?)
    }

    fn prepare_rename(&self, name: &String, new_name: String) -> Result<RenameView, SqlError> {
        let (streams, views) = self.host.catalogs();
        let Some(id) = views.get(name).map(|entry| entry.current.id) else {
            return Err(HostError::UnknownView { name: name.clone() }.into());
        };
        let binder = Binder::new(&self.compiler, streams, views);
        let readers = binder.readers_after_rename(name, &new_name)?;
        let former_queries = binder.former_queries(name, self.host.cluster_version());
        Ok(RenameView { name: name.clone(), id, new_name, readers, former_queries })
    }
}
