//! The progress row of a view partition: its fold position and all other state except the groups.
//!
//! ```text
//! Key:   'v' | view u64 BE | partition u32 BE
//! Value: version 1 | row from the fold | CRC32, or
//!        255 | CRC32 while an import is in progress, or
//!        254 | CRC32 if the state was lost
//! ```
//!
//! The row is written in the same batch as its groups (see [`super::view_group`]). An import from
//! another node writes it after all groups, and until then the row marks the state as incomplete.

use alluvium_core::codec::{Malformed, Reader};

use super::{add_checksum, strip_checksum, view_key, view_of};
use crate::view_partition::ViewPartitionId;

pub(crate) const TAG: u8 = b'v';
const VERSION: u8 = 1;
const IMPORTING: u8 = u8::MAX;
const LOST: u8 = u8::MAX - 1;

/// First key of the family.
pub(crate) const FIRST: [u8; 1] = [TAG];
/// Exclusive upper bound of the family.
pub(crate) const AFTER: [u8; 1] = [TAG + 1];

pub(crate) fn key(id: ViewPartitionId) -> [u8; super::VIEW_KEY_BYTES] {
    view_key(TAG, id)
}

pub(crate) fn decode_key(key: &[u8]) -> Option<ViewPartitionId> {
    view_of(TAG, key).filter(|(_, rest)| rest.is_empty()).map(|(id, _)| id)
}

pub(crate) fn encode(row: &[u8]) -> Vec<u8> {
    add_checksum(&[&[VERSION], row].concat())
}

/// Encodes the marker of an incomplete import.
pub(crate) fn encode_importing() -> Vec<u8> {
    add_checksum(&[IMPORTING])
}

/// Encodes the marker of lost state.
pub(crate) fn encode_lost() -> Vec<u8> {
    add_checksum(&[LOST])
}

/// Decodes a row. Returns `None` for either marker.
pub(crate) fn decode(encoded: &[u8]) -> Result<Option<&[u8]>, Malformed> {
    let row = strip_checksum(encoded)?;
    if row == [IMPORTING] || row == [LOST] {
        return Ok(None);
    }
    Reader::new(row).version(VERSION)?;
    Ok(Some(&row[1..]))
}

#[cfg(test)]
mod tests {
    use alluvium_core::ids::{PartitionNumber, ViewId};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_and_keys_round_trip(
            view: u64, partition: u32, row: Vec<u8>, at: prop::sample::Index, bit in 0_u8..8,
        ) {
            let id = ViewPartitionId { view: ViewId(view), partition: PartitionNumber(partition) };
            prop_assert_eq!(decode_key(&key(id)), Some(id));
            let mut encoded = encode(&row);
            prop_assert_eq!(decode(&encoded).unwrap(), Some(&row[..]));
            let importing = encode_importing();
            prop_assert_eq!(decode(&importing).unwrap(), None);
            let at = at.index(encoded.len());
            encoded[at] ^= 1 << bit;
            prop_assert!(decode(&encoded).is_err());
        }
    }
}
