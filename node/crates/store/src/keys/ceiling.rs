//! The ceiling of the node's clock. The row is absent until the node closes a time.
//!
//! ```text
//! Key:   't'
//! Value: version u8 | ceiling i64 | CRC32
//! ```

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::time::Time;

use super::{add_checksum, strip_checksum};

const VERSION: u8 = 1;

pub(crate) const KEY: &[u8] = b"t";

pub(crate) fn encode(ceiling: Time) -> Vec<u8> {
    let mut row = Writer::new();
    row.u8(VERSION);
    row.i64(ceiling.0);
    add_checksum(&row.finish())
}

pub(crate) fn decode(encoded: &[u8]) -> Result<Time, Malformed> {
    let mut row = Reader::new(strip_checksum(encoded)?);
    row.version(VERSION)?;
    let ceiling = Time(row.i64()?);
    row.end()?;
    Ok(ceiling)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_keeps_its_bytes() {
        let fixture = b"\x01\x00\x80\x98\x28\x17\x65\x06\x00\x9f\xdb\x68\xac";
        let ceiling = Time(1_800_000_000_000_000);
        assert_eq!(decode(fixture).unwrap(), ceiling);
        assert_eq!(encode(ceiling), fixture);
    }
}
