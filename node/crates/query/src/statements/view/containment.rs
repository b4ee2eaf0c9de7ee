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
