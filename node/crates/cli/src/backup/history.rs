//! Finds the views that a backup cannot restore in full.
//!
//! A view partition without state is built again from the events in the backup, and so loses the
//! effect of those that retention had removed.

use std::sync::Arc;

use alluvium_core::meta::Meta;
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
        let entry = catalog.views().get(&view.name);
        let Some(source) = entry.and_then(|entry| source(&catalog, &entry.current)) else {
            continue;
        };
        let name = &source.definition.name;
        let stream = manifest.streams.iter().find(|stream| stream.name == *name);
        let lost = stream.map_or(0, |stream| events_lost(view, stream));
        if lost != 0 {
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
fn events_lost(view: &ViewEntry, stream: &StreamEntry) -> u64 {
    let has_state = |number| view.state.iter().any(|state| state.partition == number);
    let bare = stream.partitions.iter().filter(|partition| !has_state(partition.partition));
    bare.map(|partition| partition.start).sum()
}
