//! The marker file of a data directory whose views need no check for the faults of older releases.

use std::path::Path;

use crate::error::StoreError;
use crate::files;

const MARKER: &str = "views-checked";

pub(crate) fn is_marked(dir: &Path) -> bool {
    dir.join(MARKER).exists()
}

pub(crate) fn mark(dir: &Path) -> Result<(), StoreError> {
    files::write_atomic(dir, MARKER, b"delete this file to check the views at the next start\n")
}
