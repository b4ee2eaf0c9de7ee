//! Decodes the chunks of an export, so that the state of one view can be converted into another's.

use super::{GROUP, QUARANTINE, ROW, ViewChunk, checked_state};
use crate::error::StoreError;
use crate::keys::{self, view_group, view_quarantine, view_row, view_value};
use crate::view_partition::{QuarantinedEvent, ViewPartitionId};

/// The contents of a [`ViewChunk`], as the fold wrote them.
#[derive(Debug, Default)]
pub struct ViewContents {
    /// The keys and values of groups.
    pub groups: Vec<(Vec<u8>, Vec<u8>)>,
    /// The distinct values of large groups.
    pub values: Vec<Vec<u8>>,
    /// The quarantined events, in offset order.
    pub quarantined: Vec<QuarantinedEvent>,
    /// The progress row, which only the last chunk has.
    pub row: Option<Vec<u8>>,
}

impl ViewChunk {
    /// Decodes a chunk that was exported from `id`.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] if a row is corrupt.
    pub fn contents(&self, id: ViewPartitionId) -> Result<ViewContents, StoreError> {
        let mut contents = ViewContents::default();
        for (key, value) in &self.rows {
            if let Some((_, group)) = keys::view_of(view_group::TAG, key) {
                let state = checked_state(id, GROUP, key, value)?;
                contents.groups.push((group.to_vec(), state.to_vec()));
            } else if let Some((_, distinct)) = keys::view_of(view_value::TAG, key) {
                contents.values.push(distinct.to_vec());
            } else if let Some((_, offset)) = view_quarantine::decode_key(key) {
                let event = view_quarantine::decode(offset, value)
                    .map_err(StoreError::malformed_view(id, QUARANTINE, &[]))?;
                contents.quarantined.push(event);
            } else {
                let row =
                    view_row::decode(value).map_err(StoreError::malformed_view(id, ROW, &[]))?;
                contents.row = row.map(<[u8]>::to_vec);
            }
        }
        Ok(contents)
    }
}
