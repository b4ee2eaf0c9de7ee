//! Decides whether a view of the original dialect can be rebuilt in PostgreSQL's.
//!
//! Most such views need no rebuild, because the compiler gives them PostgreSQL's dialect if their
//! state stays the same. The others are rebuilt if that loses no events and breaks no other view.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::view::{View, ViewCatalog};
use alluvium_sql::error::SqlError;
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::context::Context;
use crate::statements::view;
use crate::statements::view::history;

/// The part of the engine's interface that checks upgrades.
pub(crate) trait CheckUpgrade {
    fn check_upgrade<'a>(&'a self, view: &'a View) -> BoxFuture<'a, Result<(), SqlError>>;
}

impl CheckUpgrade for Context {
    fn check_upgrade<'a>(&'a self, view: &'a View) -> BoxFuture<'a, Result<(), SqlError>> {
        async move {
            let (catalog, views) = (self.host.catalog(), self.host.views());
            let definition = view.definition.upgraded();
            let definition = definition.ok_or_else(|| SqlError::invalid("it is up to date"))?;
            let compiled = self.compiler.compile(&definition, &catalog, &views)?;
            if compiled.state().map(|(stream, _)| stream) != definition.folds {
                return Err(SqlError::unsupported("its query can no longer be maintained"));
            }
            view::check_new(&compiled)?;
            check_dependants(self, View { definition, ..view.clone() }, &views)?;
            let known = self.compiler.compiled(view, &catalog, &views)?;
            if !history::has_all_events(self, view, &known).await? {
                return Err(SqlError::invalid("retention has deleted events that it includes"));
            }
            Ok(())
        }
        .boxed()
    }
}

/// Checks that the views that read others still compile once `upgraded` is in the catalog. The
/// types of its columns may have changed.
pub(crate) fn check_dependants(
    context: &Context,
    upgraded: View,
    views: &ViewCatalog,
) -> Result<(), SqlError> {
    let mut trial = BTreeMap::clone(views);
    if let Some(entry) = trial.get_mut(&upgraded.definition.name) {
        entry.current = Arc::new(View { plan: None, ..upgraded });
    }
    let (trial, compiler, catalog) =
        (Arc::new(trial), context.compiler.for_trial(), context.host.catalog());
    for (name, entry) in views.iter() {
        let view = &entry.current;
        // The trial keeps the id of the changed view, so a stored plan would seem to fit still.
        let unplanned = View { plan: None, ..View::clone(view) };
        if view.definition.reads.iter().any(|read| views.contains_key(read))
            && context.compiler.compiled(view, &catalog, views).is_ok()
            && let Err(error) = compiler.compiled(&unplanned, &catalog, &trial)
        {
            return Err(error.into_invalid(&format!("view \"{name}\" would fail")));
        }
    }
    Ok(())
}
