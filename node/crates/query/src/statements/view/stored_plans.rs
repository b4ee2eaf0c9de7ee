//! Stores the plans of dataflows in the catalog (ADR 0019).
//!
//! `CREATE` and `REBUILD` do so before they return. Each node also looks for generations that lack
//! a plan: those of older releases, and those whose inputs have changed under their plan.

use std::sync::Arc;

use alluvium_core::meta::StorePlan;
use alluvium_core::meta::holds::Inputs;
use alluvium_core::meta::version::STORED_PLANS;
use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::{StoredPlan, View, ViewCatalog};
use alluvium_dataflow::snapshot_request::Need;
use alluvium_sql::error::SqlError;
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::context::Context;

/// The part of the engine's interface that stores plans.
pub(crate) trait StorePlans {
    fn store_plans(&self) -> BoxFuture<'_, Result<(), SqlError>>;
}

impl StorePlans for Context {
    fn store_plans(&self) -> BoxFuture<'_, Result<(), SqlError>> {
        store_all(self).boxed()
    }
}

async fn store_all(context: &Context) -> Result<(), SqlError> {
    let (streams, views) = context.host.catalogs();
    let mut generations = Vec::new();
    for entry in views.values() {
        generations.push(&entry.current);
        generations.extend(&entry.next);
    }

    // One view that fails must not hold up the others.
    let mut outcome = Ok(());
    for view in generations {
        match store(context, view, &streams, &views).await {
            Ok(Some(notice)) => tracing::warn!("{notice}"),
            Ok(None) => {}
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// Stores the plan of the dataflow that a statement has just begun to build. Returns a notice if
/// that plan has no stored form. The view exists by now, so a failure is left to a later attempt.
pub(super) async fn store_new(context: &Context, name: &str) -> Option<String> {
    context.host.catch_up().await.ok()?;
    let (streams, views) = context.host.catalogs();
    let entry = views.get(name)?;
    let view = entry.next.as_ref().unwrap_or(&entry.current);
    store(context, view, &streams, &views).await.ok()?
}

/// Stores the plan of a generation that needs one. Returns a notice if it has no stored form.
async fn store(
    context: &Context,
    view: &View,
    streams: &StreamCatalog,
    views: &ViewCatalog,
) -> Result<Option<String>, SqlError> {
    if !view.definition.options.dataflow || context.host.cluster_version() < STORED_PLANS {
        return Ok(None);
    }
    // The upkeep of a view that cannot be planned reports that.
    let Ok(compiled) = context.compiler.compiled(view, streams, views) else { return Ok(None) };
    let name = &view.definition.name;
    let (Some(plan), Some(to_store)) = (&compiled.dataflow, &compiled.plan_to_store) else {
        return Ok(None);
    };
    let bytes = match to_store {
        Ok(bytes) => bytes.clone(),
        Err(reason) => {
            return Ok(Some(format!(
                "the plan of view \"{name}\" is not stored ({reason}), so an upgrade or a renamed \
                 column may build the view again, or stop it once retention has deleted its events"
            )));
        }
    };

    // State that cannot be built again decides: only a node that has it knows its plan.
    let mut is_safe = context.host.view_holds().is_none_or(|holds| holds.lost(view.id).is_none());
    for shard in 0..plan.shards().unwrap_or(1) {
        let plan = plan.of_shard(shard)?;
        is_safe = is_safe || context.maintainer().stored_progress(view, &plan).await?.is_some();
    }
    if !is_safe && !context.holds_whole(view) {
        let holders = context.shards(&Arc::new(View::clone(view)), plan);
        is_safe = holders.probe(0, Need::Built).await?.contains(&true);
    }
    if !is_safe {
        return Err(SqlError::unavailable(format!("this node has no state of view \"{name}\"")));
    }

    let inputs = Inputs::of_state(&view.definition, streams, views).version();
    let plan = StoredPlan { number: view.next_plan_number(), bytes };
    context.host.store_plan(StorePlan { view: view.id, inputs, plan }).await?;
    Ok(None)
}
