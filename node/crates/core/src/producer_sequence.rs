//! The stamp of a producer's batch, as appends and transactions store it.

use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{Epoch, ProducerId, Sequence};

/// The producer id, epoch and sequence number that make an append idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSequence {
    /// The producer's id.
    pub producer: ProducerId,
    /// The producer's epoch.
    pub epoch: Epoch,
    /// The batch's sequence number.
    pub sequence: Sequence,
    /// The producer's position in its source after this batch. Stored and returned, but never
    /// interpreted.
    pub position: u64,
}

impl ProducerSequence {
    pub(crate) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.producer.0);
        writer.u32(self.epoch.0);
        writer.u64(self.sequence.0);
        writer.u64(self.position);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<ProducerSequence, Malformed> {
        Ok(ProducerSequence {
            producer: ProducerId(reader.u64()?),
            epoch: Epoch(reader.u32()?),
            sequence: Sequence(reader.u64()?),
            position: reader.u64()?,
        })
    }
}
