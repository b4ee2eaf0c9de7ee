//! Finds the views that a backup cannot restore in full.
//!
//! A view partition without state is built again from the events in the backup, and so loses the
//! effect of those that retention had removed.

use std::sync::Arc;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::meta::Meta;
use alluvium_core::meta::holds::offset_in;
use alluvium_core::stream::Stream;
use alluvium_core::view::View;

use super::manifest::{Manifest, StreamEntry, ViewEntry};
use crate::error::{CliError, say};
use crate::status::format_count;

/// Returns the stream that a view folds, or `None` if the view has no state.
pub(super) fn source<'a>(catalog: &'a Meta, view: &View) -> Option<&'a Stream> {
    let mut streams = catalog.streams().values().map(Arc::as_ref);
    streams.find(|stream| Some(stream.id) == view.definition.folds)
}

/// Prints a warning for each view that may reflect fewer events after a restore.
pub(super) fn warn(manifest: &Manifest) -> Result<(), CliError> {
    let catalog = manifest.catalog()?;
    for view in &manifest.views {
        for stream in &manifest.streams {
            let name = &stream.name;
            let lost = events_lost(&catalog, view, stream);
            if lost == 0 {
                continue;
            }
            say(&format!(
                "warning: the backup lacks state of view \"{}\", so the restored view does not \
                 reflect {} events that retention had removed from stream \"{name}\"",
                view.name,
                format_count(lost)
            ));
        }
    }
    Ok(())
}

/// Counts the events that are neither in the backup nor covered by the view's state.
fn events_lost(catalog: &Meta, view: &ViewEntry, stream: &StreamEntry) -> u64 {
    let (Some(entry), Some(source)) = (catalog.view(&view.name), catalog.stream(&stream.name))
    else {
        return 0;
    };
    let id = entry.current.id;
    let has_state = |number| {
        view.state.iter().any(|state| state.generation == id.0 && state.partition == number)
    };
    if entry.current.definition.folds == Some(source.id) {
        let bare = stream.partitions.iter().filter(|partition| !has_state(partition.partition));
        return bare.map(|partition| partition.start).sum();
    }

    // A dataflow has one state, and includes the events from its origins on.
    let origins = catalog.holds().history(id).map(|history| &history.origins);
    let Some(origins) = origins.filter(|it| it.contains_key(&source.id) && !has_state(0)) else {
        return 0;
    };
    let lost = stream.partitions.iter().map(|partition| {
        let origin = offset_in(origins, source.id, PartitionNumber(partition.partition));
        partition.start.saturating_sub(origin.0)
    });
    lost.sum()
}
