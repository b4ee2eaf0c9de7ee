//! The distinct values of groups that have too many to keep them in their own row.
//!
//! ```text
//! Key:   'd' | view u64 BE | partition u32 BE | group key, aggregate and value, from the fold
//! Value: that of a group with an empty state (see [`super::view_group`])
//! ```

use super::view_key;
use crate::view_partition::ViewPartitionId;

pub(crate) const TAG: u8 = b'd';

pub(crate) fn key(id: ViewPartitionId, value: &[u8]) -> Vec<u8> {
    [&view_key(TAG, id), value].concat()
}
