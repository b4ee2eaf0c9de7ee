//! Gives a view its stages, and runs `ALTER MATERIALIZED VIEW … SET (shards = …)` (ADR 0030).
//!
//! Other shards are a new generation with the same stored plan. It takes the state of the present
//! one, which serves meanwhile, and so needs no events.

use std::sync::Arc;

use alluvium_core::lineage::{Edit, Lineage};
use alluvium_core::meta::holds::{Inputs, Positions};
use alluvium_core::meta::version::{ClusterVersionTooLow, STAGES};
use alluvium_core::meta::{DataflowHeir, StorePlan};
use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::{Sharding, StageOptions, StoredPlan, View, ViewCatalog, ViewDefinition};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::view::{HistoryLoss, ShardChange};
use futures::FutureExt;
use futures::future::BoxFuture;

use super::{containment, dataflow_history, healing, history, maintenance};
use crate::context::Context;
use crate::context::views::unknown;
use crate::views::CompiledView;

/// The part of the engine's interface that upgrades the shards of cluster version 10.
pub(crate) trait UpgradeShards {
    fn upgrade_shards<'a>(&'a self, view: &'a View) -> BoxFuture<'a, Result<(), SqlError>>;
}

impl UpgradeShards for Context {
    fn upgrade_shards<'a>(&'a self, view: &'a View) -> BoxFuture<'a, Result<(), SqlError>> {
        async move {
            if healing::is_suspect(self, view)? {
                return Ok(());
            }
            let mut definition = view.definition.clone();
            let (streams, views) = self.host.catalogs();
            compile(self, &mut definition, &streams, &views, &mut Vec::new())?;
            replace_with_heir(self, view, &definition).await.map(drop)
        }
        .boxed()
    }
}

/// Compiles the definition of a new generation. If that has shards, it first gets its stages.
pub(super) fn compile(
    context: &Context,
    definition: &mut ViewDefinition,
    streams: &StreamCatalog,
    views: &ViewCatalog,
    notices: &mut Vec<String>,
) -> Result<Arc<CompiledView>, SqlError> {
    let has_stages =
        definition.options.sharding.is_some() && STAGES <= context.host.cluster_version();
    definition.options.stages = has_stages.then(StageOptions::default);
    let compiled = maintenance::compile(context, definition, streams, views, notices)?;

    // The small tables change only the exchanges, on which no check of the statement depends.
    if let Some((stages, plan)) = definition.options.stages.as_mut().zip(compiled.dataflow.as_ref())
    {
        let small = plan
            .streams
            .iter()
            .filter(|stream| stream.definition.schema.partitioning().is_everywhere);
        stages.broadcast = small.map(|table| table.id).collect();
        stages.broadcast.sort_unstable();
    }
    Ok(compiled)
}

/// Begins to give a view other shards or replicas, and returns the notices.
pub(crate) async fn set_shards(
    context: &Context,
    name: &str,
    if_exists: bool,
    change: ShardChange,
) -> Result<Vec<String>, SqlError> {
    let (streams, views) = context.host.catalogs();
    if if_exists && !views.contains_key(name) {
        return Ok(Vec::new());
    }
    context.check_owned(name)?;
    let entry = views.get(name).ok_or_else(|| unknown(name, &views))?;
    let spoken = context.host.cluster_version();
    if spoken < STAGES {
        let too_low =
            ClusterVersionTooLow { what: "change the shards of a view", needed: STAGES, spoken };
        return Err(SqlError::unavailable(too_low));
    }
    if entry.next.is_some() {
        return Err(SqlError::invalid(format!(
            "view \"{name}\" is being replaced; wait for that, or run CANCEL VIEW {name}"
        )));
    }
    let view = &entry.current;
    let mut definition = with_shards(&view.definition, change)?;
    compile(context, &mut definition, &streams, &views, &mut Vec::new())?;
    if definition == view.definition {
        return Ok(Vec::new());
    }
    dataflow_history::check_mirrors(context, &definition)?;
    Box::pin(containment::check(context, &view.definition, &definition, HistoryLoss::Refused))
        .await?;
    if replace_with_heir(context, view, &definition).await? {
        return Ok(vec![format!(
            "view \"{name}\" keeps its present shards until the new ones are built; system.views \
             shows both"
        )]);
    }

    // The view gets other operators, and is built from the events as any replacement is.
    let known = context.compiled_view(name)?;
    if !Box::pin(history::has_all_events(context, view, &known)).await? {
        return Err(SqlError::invalid(format!(
            "with shards, view \"{name}\" would be built again without the events that retention \
             has deleted; to accept that, run CREATE OR REPLACE MATERIALIZED VIEW with the options \
             shards and accept_history_loss = true"
        )));
    }
    definition.options.indexes.clear();
    definition.options.change_log = definition.options.declared_log();
    let replaced =
        super::create_view(context, definition, Vec::new(), false, true, HistoryLoss::Refused);
    Ok(Box::pin(replaced).await?.notices)
}

fn with_shards(view: &ViewDefinition, change: ShardChange) -> Result<ViewDefinition, SqlError> {
    let name = &view.name;
    if !view.materialized {
        return Err(SqlError::invalid(format!(
            "\"{name}\" is a plain view, which has no state to divide into shards"
        )));
    }
    let former = view.options.sharding;
    let shards = change.shards.or(former.map(|former| former.shards));
    let shards =
        shards.ok_or_else(|| SqlError::invalid("replicas applies only to a view with shards"))?;
    let replicas = change.replicas.or(former.map(|former| former.replicas));
    let mut definition = ViewDefinition { folds: None, ..view.clone() };
    definition.options.sharding =
        Some(Sharding { shards, replicas: replicas.unwrap_or(Sharding::DEFAULT_REPLICAS) });
    definition.options.dataflow = true;
    definition.options.layered = false;
    Ok(definition)
}

/// Replaces a view with a generation that has its plan. Returns false if there can be none.
async fn replace_with_heir(
    context: &Context,
    view: &View,
    definition: &ViewDefinition,
) -> Result<bool, SqlError> {
    let Some(stored) = view.plan.as_ref().filter(|_| !view.definition.options.layered) else {
        return Ok(false);
    };
    let (streams, views) = context.host.catalogs();
    if dataflow_history::deleted(context, view).is_some() {
        let trial = View { definition: definition.clone(), ..view.clone() };
        let compiled = context.compiler.for_trial().compiled(&trial, &streams, &views)?;
        let fingerprint = compiled.dataflow.as_ref().map(|plan| plan.whole().fingerprint);
        if fingerprint != Some(context.dataflow_of(view)?.whole().fingerprint) {
            return Ok(false);
        }
    }

    let late_measures =
        view.lineage.as_ref().map(|lineage| lineage.late_measures.clone()).unwrap_or_default();
    let lineage = Lineage {
        predecessor: view.id,
        edit: Edit::Measures(Vec::new()),
        counts_deleted: false,
        late_measures,
    };
    let inputs = Inputs::of_state(definition, &streams, &views).version();
    let plan = StorePlan {
        view: view.id,
        inputs,
        plan: StoredPlan { number: 1, bytes: stored.bytes.clone() },
    };

    // The rows stay the same, so the views that contain this one keep their state.
    let mut definition = definition.clone();
    definition.options.extends = Some(view.id);
    let heir = DataflowHeir {
        lineage,
        definition,
        created_at: context.dataflows()?.wall_time(),
        starts: Positions::new(),
        plan,
    };
    context.host.replace_dataflow(heir).await?;
    Ok(true)
}
