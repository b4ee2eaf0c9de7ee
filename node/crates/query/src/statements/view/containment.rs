//! Checks the statements after which a view contains the views below it, instead of reading their
//! rows. It then computes them again from the events, and so lacks their history.

use alluvium_core::meta::holds::Inputs;
use alluvium_core::view::ViewDefinition;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::view::HistoryLoss;

use super::history;
use crate::context::Context;

/// Checks that `former` may get a new definition.
pub(super) async fn check(
    context: &Context,
    former: &ViewDefinition,
    definition: &ViewDefinition,
    loss: HistoryLoss,
) -> Result<(), SqlError> {
    let name = &definition.name;
    if loss == HistoryLoss::Refused
        && contains_inputs(definition)
        && !contains_inputs(former)
        && let Some(input) = input_with_history(context, definition).await?
    {
        return Err(SqlError::invalid(format!(
            "view \"{name}\" would compute \"{input}\" again, without the events that retention \
             has deleted; to accept that, replace it WITH (dataflow = true, accept_history_loss = \
             true)"
        )));
    }
    if definition.options.sharding.is_some() && former.options.sharding.is_none() {
        check_readers(context, name, loss).await?;
    }
    Ok(())
}

/// Checks the readers of a view that gains shards, and so stops passing on its changes.
async fn check_readers(context: &Context, name: &str, loss: HistoryLoss) -> Result<(), SqlError> {
    let (streams, views) = context.host.catalogs();
    for entry in views.values() {
        let reader = &entry.current.definition;
        let below = Inputs::of(&reader.reads, &streams, &views).views;
        if below.iter().all(|input| input.current.definition.name != name) {
            continue;
        }
        if !reader.options.dataflow && reader.options.needs_rows() {
            return Err(SqlError::invalid(format!(
                "with shards below it, view \"{}\" could not serve its indexes, subscribers and \
                 sinks; first replace it WITH (dataflow = true)",
                reader.name
            )));
        }
        if loss == HistoryLoss::Refused
            && reader.options.layered
            && input_with_history(context, reader).await?.is_some()
        {
            return Err(SqlError::invalid(format!(
                "with shards below it, view \"{}\" would be built again without the events that \
                 retention has deleted; first drop it, and create it as a plain view",
                reader.name
            )));
        }
    }
    Ok(())
}

fn contains_inputs(view: &ViewDefinition) -> bool {
    view.options.dataflow && !view.options.layered
}

/// Returns the name of a view below `reader` that includes events which retention has deleted.
async fn input_with_history(
    context: &Context,
    reader: &ViewDefinition,
) -> Result<Option<String>, SqlError> {
    let (streams, views) = context.host.catalogs();
    for input in Inputs::of(&reader.reads, &streams, &views).views {
        if history::has_expired_events(context, &input.current).await? {
            return Ok(Some(input.current.definition.name.clone()));
        }
    }
    Ok(None)
}
