//! The identity and the participants of a commit, as partitions and the catalog store them.

use crate::codec::{Malformed, Reader, Writer};
use crate::ids::GroupId;
use crate::time::Time;

/// Identifies one attempt to commit. An older transaction has a lower id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// The cluster's time when the attempt began.
    pub started: Time,
    /// A random number.
    pub nonce: u64,
}

pub(crate) fn encode_id(writer: &mut Writer, id: TransactionId) {
    writer.i64(id.started.0);
    writer.u64(id.nonce);
}

pub(crate) fn decode_id(reader: &mut Reader<'_>) -> Result<TransactionId, Malformed> {
    Ok(TransactionId { started: Time(reader.i64()?), nonce: reader.u64()? })
}

pub(crate) fn encode_groups(writer: &mut Writer, groups: &[GroupId]) {
    writer.count(groups.len());
    groups.iter().for_each(|group| writer.u64(group.0));
}

pub(crate) fn decode_groups(reader: &mut Reader<'_>) -> Result<Vec<GroupId>, Malformed> {
    (0..reader.count(8)?).map(|_| reader.u64().map(GroupId)).collect()
}
