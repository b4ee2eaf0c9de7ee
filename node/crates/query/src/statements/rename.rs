//! Execution of `RENAME TO` and `SET SCHEMA`, for views and streams.
//!
//! As in PostgreSQL, the views that read the renamed table go on reading it. Their queries are
//! rewritten in the same change of the catalog.

use alluvium_core::meta::{RenameView, check_table_name, split_table_name, table_name};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::catalog::{NewName, ObjectKind, Rename};

use super::view::binding::Binder;
use super::view::dataflow_history;
use crate::context::Context;
use crate::host::HostError;
use crate::statements::access::policies;
use crate::statements::catalog;
use crate::statements::stream::alter;

pub(crate) async fn rename_table(context: &Context, rename: &Rename) -> Result<(), SqlError> {
    let Rename { kind, name, if_exists, to } = rename;
    if let Some(sequence) =
        context.host.sequences().named(name).filter(|_| *kind == ObjectKind::Table)
    {
        return super::sequences::rename(context, sequence, to).await;
    }
    context.check_drop(name, *if_exists)?;
    let found = match catalog::kind_of(context, name) {
        Err(_) if *if_exists => return Ok(()),
        Err(unknown) => return Err(unknown),

        Ok(found) if *kind == found || *kind == ObjectKind::Table => found,
        Ok(found) => {
            let found = found.keywords();
            let what = found.to_lowercase();
            return Err(SqlError::invalid(format!("\"{name}\" is a {what}: use ALTER {found}")));
        }
    };
    let new_name = match (to, split_table_name(name)) {
        (NewName::Name(new), (schema, _)) => table_name(schema, new),
        (NewName::Schema(new), (_, name)) => table_name(new, name),
    };
    check_table_name(&new_name).map_err(|error| SqlError::invalid(error.to_string()))?;
    context.check_create_in(split_table_name(&new_name).0)?;
    if let Ok(taken) = catalog::kind_of(context, &new_name) {
        let what = if taken == ObjectKind::Stream { "stream" } else { "view" };
        return Err(HostError::NameTaken { name: new_name, what }.into());
    }
    policies::check_policies_allow_rename(context, name)?;
    if found == ObjectKind::Stream {
        return alter::rename_stream(context, name, &new_name).await;
    }
    let rename = prepare_rename(context, name, new_name)?;
    dataflow_history::check_rename(context, &rename)?;
    Ok(context.host.rename_view(rename).await?)
}

fn prepare_rename(
    context: &Context,
    name: &String,
    new_name: String,
) -> Result<RenameView, SqlError> {
    let (streams, views) = context.host.catalogs();
    let Some(id) = views.get(name).map(|entry| entry.current.id) else {
        return Err(HostError::UnknownView { name: name.clone() }.into());
    };
    let binder = Binder::new(&context.compiler, streams, views);
    let readers = binder.readers_after_rename(name, &new_name)?;
    let former_queries = binder.former_queries(name, context.host.cluster_version());
    Ok(RenameView { name: name.clone(), id, new_name, readers, former_queries })
}
