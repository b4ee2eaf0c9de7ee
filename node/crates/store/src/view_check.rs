//! The marker files that record the check of the views for the faults of older releases.

use std::collections::BTreeSet;
use std::path::Path;

use alluvium_core::ids::ViewId;

use crate::error::StoreError;
use crate::files;

const MARKER: &str = "views-checked";

/// The start of the name of an empty file, which the id of a suspect generation ends.
const SUSPECT: &str = "suspect-view-";

pub(crate) fn is_marked(dir: &Path) -> bool {
    dir.join(MARKER).exists()
}

pub(crate) fn mark(dir: &Path) -> Result<(), StoreError> {
    files::write_atomic(dir, MARKER, b"delete this file to check the views at the next start\n")
}

pub(crate) fn suspects(dir: &Path) -> Result<BTreeSet<ViewId>, StoreError> {
    let paths = files::list(dir)?;
    let ids = paths.iter().filter_map(|path| path.file_name()?.to_str()?.strip_prefix(SUSPECT));
    Ok(ids.filter_map(|id| id.parse().ok()).map(ViewId).collect())
}

pub(crate) fn mark_suspect(dir: &Path, view: ViewId) -> Result<(), StoreError> {
    files::write_atomic(dir, &format!("{SUSPECT}{}", view.0), b"")
}
