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

use super::{Engine, EngineInner, view_statements};

/// The part of the engine's interface that checks upgrades.
pub(crate) trait CheckUpgrade {
    fn check_upgrade<'a>(&'a self, view: &'a View) -> BoxFuture<'a, Result<(), SqlError>>;
}

impl Engine {
    /// Checks that a maintained view can be rebuilt in PostgreSQL's dialect.
    ///
    /// # Errors
    /// Fails with the reason why the view must keep its meaning, or with a retryable error.
    pub fn check_upgrade<'a>(&'a self, view: &'a View) -> BoxFuture<'a, Result<(), SqlError>> {
        self.inner.check_upgrade(view)
    }
}

impl CheckUpgrade for EngineInner {
    fn check_upgrade<'a>(&'a self, view: &'a View) -> BoxFuture<'a, Result<(), SqlError>> {
        async move {
            let (catalog, views) = (self.host.catalog(), self.host.views());
            let definition = view.definition.upgraded();
            let definition = definition.ok_or_else(|| SqlError::invalid("it is up to date"))?;
            let compiled = self.compiler.compile(&definition, &catalog, &views)?;
            if compiled.state().map(|(stream, _)| stream) != definition.folds {
                return Err(SqlError::unsupported("its query can no longer be maintained"));
            }
            view_statements::check_new(&compiled)?;
            self.check_dependants(View { definition, ..view.clone() }, &views)?;
            let known = self.compiler.compiled(view, &catalog, &views)?;
            if !self.has_all_events(view, &known).await? {
                return Err(SqlError::invalid("retention has deleted events that it includes"));
            }
            Ok(())
        }
        .boxed()
    }
}

impl EngineInner {
    /// Checks that the views that read others still compile once `upgraded` is in the catalog. The
    /// types of its columns may have changed.
    pub(super) fn check_dependants(
        &self,
        upgraded: View,
        views: &ViewCatalog,
    ) -> Result<(), SqlError> {
        let mut trial = BTreeMap::clone(views);
        if let Some(entry) = trial.get_mut(&upgraded.definition.name) {
            entry.current = Arc::new(upgraded);
        }
        let (trial, compiler, catalog) =
            (Arc::new(trial), self.compiler.for_trial(), self.host.catalog());
        for (name, entry) in views.iter() {
            let view = &entry.current;
            if view.definition.reads.iter().any(|read| views.contains_key(read))
                && self.compiler.compiled(view, &catalog, views).is_ok()
                && let Err(error) = compiler.compiled(view, &catalog, &trial)
            {
                return Err(error.into_invalid(&format!("view \"{name}\" would fail")));
            }
        }
        Ok(())
    }
}
