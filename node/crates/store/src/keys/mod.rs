//! The key and value encodings of both databases, with one file per key family.
//!
//! | tag | family | database, column family |
//! |---|---|---|
//! | (none) | [`log`]: log entries | `raft`, `log` |
//! | `h` | [`hard_state`] | `raft`, `meta` |
//! | `f` | [`tombstone`]: last log position of a removed replica | `raft`, `meta` |
//! | `r` | [`replica`]: log start and checkpoint reference | `raft`, `meta` |
//! | `s` | [`segment`]: the manifest | `raft`, `meta` |
//! | `n` | [`counter`] | `raft`, `meta` |
//! | `y` | [`syncs`]: sync counts of this node and its peers | `raft`, `meta` |
//! | `t` | [`ceiling`]: bound on the closed times | `raft`, `meta` |
//! | `c` | [`checkpoint`] | `state` |
//! | `v` | [`view_row`]: progress of a view partition, sorted after its other rows | `state` |
//! | `g` | [`view_group`]: groups of a view partition | `state` |
//! | `d` | [`view_value`]: distinct values of large groups | `state` |
//! | `q` | [`view_quarantine`]: events that a view could not fold | `state` |
//!
//! Integers in keys are big-endian, so keys sort numerically. Tags are never reused. Rows start
//! with a version and end with a CRC32 of the preceding bytes.

pub(crate) mod ceiling;
pub(crate) mod checkpoint;
pub(crate) mod counter;
pub(crate) mod hard_state;
pub(crate) mod log;
pub(crate) mod replica;
pub(crate) mod segment;
pub(crate) mod syncs;
pub(crate) mod tombstone;
pub(crate) mod view_group;
pub(crate) mod view_quarantine;
pub(crate) mod view_row;
pub(crate) mod view_value;

use alluvium_core::codec::Malformed;
use alluvium_core::ids::{GroupId, PartitionNumber, ViewId};

use crate::view_partition::ViewPartitionId;

/// Encodes a key that consists of a tag and a group.
pub(crate) fn group_key(tag: u8, group: GroupId) -> [u8; 9] {
    let mut key = [0; 9];
    key[0] = tag;
    key[1..].copy_from_slice(&group.0.to_be_bytes());
    key
}

/// Decodes a [`group_key`].
pub(crate) fn group_of(tag: u8, key: &[u8]) -> Option<GroupId> {
    let (&found, group) = key.split_first()?;
    let group = GroupId(u64::from_be_bytes(group.try_into().ok()?));
    (found == tag).then_some(group)
}

/// The key families of a view, in key order. The progress row comes last.
pub(crate) const VIEW_FAMILIES: [u8; 4] =
    [view_value::TAG, view_group::TAG, view_quarantine::TAG, view_row::TAG];

/// Length of a [`view_key`].
pub(crate) const VIEW_KEY_BYTES: usize = 13;

/// Encodes a tag, a view and a partition. This is the full key of a progress row, and the key
/// prefix of the view partition's groups and quarantined events.
pub(crate) fn view_key(tag: u8, id: ViewPartitionId) -> [u8; VIEW_KEY_BYTES] {
    let mut key = [0; VIEW_KEY_BYTES];
    key[0] = tag;
    key[1..9].copy_from_slice(&id.view.0.to_be_bytes());
    key[9..].copy_from_slice(&id.partition.0.to_be_bytes());
    key
}

/// Decodes a [`view_key`] prefix, and also returns the rest of the key.
pub(crate) fn view_of(tag: u8, key: &[u8]) -> Option<(ViewPartitionId, &[u8])> {
    let (id, rest) = key.split_first_chunk::<VIEW_KEY_BYTES>()?;
    let view = ViewId(u64::from_be_bytes(id[1..9].try_into().ok()?));
    let partition = PartitionNumber(u32::from_be_bytes(id[9..].try_into().ok()?));
    (id[0] == tag).then_some((ViewPartitionId { view, partition }, rest))
}

/// Returns the prefix of all keys of one view within a family.
pub(crate) fn view_prefix(tag: u8, view: ViewId) -> [u8; 9] {
    let mut key = [0; 9];
    key[0] = tag;
    key[1..].copy_from_slice(&view.0.to_be_bytes());
    key
}

/// Returns the exclusive upper bound of all keys with `prefix`, which must start with a tag.
pub(crate) fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let kept = prefix.iter().rposition(|&byte| byte != 0xff).expect("no tag is 0xff");
    let mut after = prefix[..=kept].to_vec();
    after[kept] += 1;
    after
}

/// Appends the checksum that [`strip_checksum`] verifies.
pub(crate) fn add_checksum(row: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(row.len() + 4);
    encoded.extend_from_slice(row);
    encoded.extend_from_slice(&crc32fast::hash(row).to_le_bytes());
    encoded
}

/// Verifies the trailing checksum and returns the row without it.
pub(crate) fn strip_checksum(encoded: &[u8]) -> Result<&[u8], Malformed> {
    let Some((row, checksum)) = encoded.split_last_chunk::<4>() else {
        return Err(Malformed::Short { at: 0, missing: 4 - encoded.len() });
    };
    let found = crc32fast::hash(row);
    let expected = u32::from_le_bytes(*checksum);
    if found != expected {
        let reason = format!("checksum is {found:08x}, expected {expected:08x}");
        return Err(Malformed::inconsistent(reason));
    }
    Ok(row)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn group_keys_round_trip_and_preserve_order(a: u64, b: u64) {
            let (one, other) = (group_key(b'h', GroupId(a)), group_key(b'h', GroupId(b)));
            prop_assert_eq!(group_of(b'h', &one), Some(GroupId(a)));
            prop_assert_eq!(group_of(b'r', &one), None);
            prop_assert_eq!(one.cmp(&other), a.cmp(&b));
        }

        #[test]
        fn view_keys_round_trip_and_preserve_order(
            a: (u64, u32), b: (u64, u32), one_rest: Vec<u8>, other_rest: Vec<u8>,
        ) {
            let id = |(view, partition): (u64, u32)| ViewPartitionId {
                view: ViewId(view), partition: PartitionNumber(partition)
            };
            let key = |of, rest: &[u8]| [&view_key(b'g', id(of))[..], rest].concat();
            let (one, other) = (key(a, &one_rest), key(b, &other_rest));
            prop_assert_eq!(view_of(b'g', &one), Some((id(a), &one_rest[..])));
            prop_assert_eq!(view_of(b'q', &one), None);
            prop_assert_eq!(one.cmp(&other), (a, &one_rest).cmp(&(b, &other_rest)));
            let prefix = view_prefix(b'g', ViewId(a.0));
            prop_assert!(prefix[..] <= one[..] && one < after_prefix(&prefix));
            let inside = one.starts_with(&view_key(b'g', id(b)));
            let range = view_key(b'g', id(b)).to_vec()..after_prefix(&view_key(b'g', id(b)));
            prop_assert_eq!(range.contains(&one), inside);
        }

        #[test]
        fn after_prefix_bounds_all_keys_with_the_prefix(
            tail in prop::collection::vec(prop_oneof![Just(0xff_u8), any::<u8>()], 0..12),
            rest: Vec<u8>,
        ) {
            let prefix = [&b"g"[..], &tail].concat();
            let after = after_prefix(&prefix);
            prop_assert!([&prefix[..], &rest].concat() < after);
            prop_assert!(!after.starts_with(&prefix));
        }

        #[test]
        fn detects_a_flipped_bit(row: Vec<u8>, at: prop::sample::Index, bit in 0_u8..8) {
            let mut encoded = add_checksum(&row);
            prop_assert_eq!(strip_checksum(&encoded).unwrap(), &row[..]);
            let at = at.index(encoded.len());
            encoded[at] ^= 1 << bit;
            prop_assert!(strip_checksum(&encoded).is_err());
        }
    }
}
