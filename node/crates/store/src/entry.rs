//! The on-disk encoding of a log entry.
//!
//! ```text
//! version 1 u8 | kind u8 | CRC32 u32 | term u64 | context bytes u32 | context | data
//! ```
//!
//! Integers are little-endian. The checksum covers group, index, term, kind, context and data, so
//! it detects both changed bytes and an entry stored under the wrong key. The data is the remainder
//! of the value, so a large command is copied only once.
//!
//! Kind 3 is a normal entry whose data is in a [file](crate::entry_files). It needs cluster version
//! 11, and has a reference in place of the data:
//!
//! ```text
//! number of the file u64 | CRC32 of the file u32
//! ```

use alluvium_core::ids::{GroupId, Index, Term};
use alluvium_core::replica::{EntryKind, LogEntry};
use bytes::Bytes;

use crate::error::StoreError;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 1 + 1 + 4 + 8 + 4;

const REFERENCE_KIND: u8 = 3;
const REFERENCE_BYTES: usize = 8 + 4;

/// The file with the data of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reference {
    pub number: u64,
    pub checksum: u32,
}

impl Reference {
    fn encode(self) -> [u8; REFERENCE_BYTES] {
        let mut bytes = [0; REFERENCE_BYTES];
        bytes[..8].copy_from_slice(&self.number.to_le_bytes());
        bytes[8..].copy_from_slice(&self.checksum.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Reference> {
        let (number, checksum) = bytes.split_first_chunk()?;
        let checksum = u32::from_le_bytes(checksum.try_into().ok()?);
        Some(Reference { number: u64::from_le_bytes(*number), checksum })
    }
}

/// Encodes an entry into `value`, replacing its contents. Only a normal one may have a reference.
pub(crate) fn encode(
    group: GroupId,
    entry: &LogEntry,
    reference: Option<Reference>,
    value: &mut Vec<u8>,
) {
    let reference = reference.map(Reference::encode);
    let (kind, data) = match &reference {
        Some(reference) => (REFERENCE_KIND, &reference[..]),
        None => (kind_number(entry.kind), &entry.data[..]),
    };
    let context_bytes = u32::try_from(entry.context.len()).expect("a context is small");
    value.clear();
    value.reserve(HEADER_BYTES + entry.context.len() + data.len());
    value.push(VERSION);
    value.push(kind);
    value.extend_from_slice(
        &checksum(group, entry.index, entry.term, kind, &entry.context, data).to_le_bytes(),
    );
    value.extend_from_slice(&entry.term.0.to_le_bytes());
    value.extend_from_slice(&context_bytes.to_le_bytes());
    value.extend_from_slice(&entry.context);
    value.extend_from_slice(data);
}

/// Decodes and verifies the value stored under `group` and `index`. An entry with a reference has
/// no data.
pub(crate) fn decode(
    group: GroupId,
    index: Index,
    value: &[u8],
) -> Result<(LogEntry, Option<Reference>), StoreError> {
    let damaged =
        |reason: &str| StoreError::corrupt(group, "the log", format!("entry {index}: {reason}"));
    let Some((header, rest)) = value.split_first_chunk::<HEADER_BYTES>() else {
        return Err(damaged("it is too short"));
    };
    let [version, kind, a, b, c, d, ..] = *header;
    if version != VERSION {
        return Err(damaged("unknown version"));
    }
    let stored_checksum = u32::from_le_bytes([a, b, c, d]);
    let term = Term(u64::from_le_bytes(header[6..14].try_into().expect("8 bytes")));
    let context_bytes = u32::from_le_bytes(header[14..].try_into().expect("4 bytes")) as usize;
    let Some((context, data)) = rest.split_at_checked(context_bytes) else {
        return Err(damaged("its context is longer than the entry"));
    };
    if checksum(group, index, term, kind, context, data) != stored_checksum {
        return Err(damaged("its checksum does not match"));
    }
    let context = Bytes::copy_from_slice(context);
    if kind == REFERENCE_KIND {
        let reference = Reference::decode(data).ok_or_else(|| damaged("malformed reference"))?;
        let kind = EntryKind::Normal;
        let data = Bytes::new();
        return Ok((LogEntry { index, term, kind, context, data }, Some(reference)));
    }
    let Some(kind) = kind_of(kind) else {
        return Err(damaged("unknown kind"));
    };
    let data = Bytes::copy_from_slice(data);
    Ok((LogEntry { index, term, kind, context, data }, None))
}

/// Recomputes the checksum of a mutated value.
#[cfg(test)]
pub(crate) fn repair(group: GroupId, index: Index, value: &mut [u8]) {
    let Some((header, rest)) = value.split_first_chunk::<HEADER_BYTES>() else { return };
    let term = Term(u64::from_le_bytes(header[6..14].try_into().expect("8 bytes")));
    let context_bytes = u32::from_le_bytes(header[14..].try_into().expect("4 bytes")) as usize;
    let Some((context, data)) = rest.split_at_checked(context_bytes) else { return };
    let checksum = checksum(group, index, term, header[1], context, data);
    value[2..6].copy_from_slice(&checksum.to_le_bytes());
}

fn checksum(
    group: GroupId,
    index: Index,
    term: Term,
    kind: u8,
    context: &[u8],
    data: &[u8],
) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    let mut header = [0; 29];
    header[..8].copy_from_slice(&group.0.to_le_bytes());
    header[8..16].copy_from_slice(&index.0.to_le_bytes());
    header[16..24].copy_from_slice(&term.0.to_le_bytes());
    header[24] = kind;
    // Including the length detects a shifted boundary between context and data.
    header[25..].copy_from_slice(&u32::try_from(context.len()).unwrap_or(u32::MAX).to_le_bytes());
    hasher.update(&header);
    hasher.update(context);
    hasher.update(data);
    hasher.finalize()
}

fn kind_number(kind: EntryKind) -> u8 {
    match kind {
        EntryKind::Normal => 0,
        EntryKind::ConfChange => 1,
        EntryKind::ConfChangeV2 => 2,
    }
}

fn kind_of(number: u8) -> Option<EntryKind> {
    match number {
        0 => Some(EntryKind::Normal),
        1 => Some(EntryKind::ConfChange),
        2 => Some(EntryKind::ConfChangeV2),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry() -> impl Strategy<Value = LogEntry> {
        let bytes = prop::collection::vec(any::<u8>(), 0..200);
        (any::<u64>(), any::<u64>(), 0_u8..3, bytes.clone(), bytes).prop_map(
            |(index, term, kind, context, data)| LogEntry {
                index: Index(index),
                term: Term(term),
                kind: kind_of(kind).unwrap(),
                context: context.into(),
                data: data.into(),
            },
        )
    }

    #[test]
    fn a_reference_keeps_its_stored_form() {
        let stored = [
            1, 3, 150, 233, 97, 69, 2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 99, 5, 0, 0, 0, 0, 0, 0, 0,
            13, 12, 11, 10,
        ];
        let context = Bytes::from_static(b"c");
        let data = Bytes::new();
        let entry =
            LogEntry { index: Index(9), term: Term(2), kind: EntryKind::Normal, context, data };
        let reference = Some(Reference { number: 5, checksum: 0x0a0b_0c0d });
        let mut value = Vec::new();
        encode(GroupId(7), &entry, reference, &mut value);
        assert_eq!(value, stored);
        assert_eq!(decode(GroupId(7), Index(9), &stored).unwrap(), (entry, reference));
    }

    proptest! {
        #[test]
        fn entries_round_trip(group: u64, entry in entry()) {
            let mut value = vec![9; 3];
            encode(GroupId(group), &entry, None, &mut value);
            prop_assert_eq!(value.len(), HEADER_BYTES + entry.context.len() + entry.data.len());
            prop_assert_eq!(decode(GroupId(group), entry.index, &value).unwrap(), (entry, None));
        }

        #[test]
        fn detects_a_flipped_bit_or_a_wrong_key(
            entry in entry(),
            at: prop::sample::Index,
            bit in 0_u8..8,
        ) {
            let mut value = Vec::new();
            encode(GroupId(1), &entry, None, &mut value);
            prop_assert!(decode(GroupId(2), entry.index, &value).is_err());
            prop_assert!(decode(GroupId(1), Index(entry.index.0 ^ 1), &value).is_err());
            let at = at.index(value.len());
            value[at] ^= 1 << bit;
            let error = decode(GroupId(1), entry.index, &value).unwrap_err();
            prop_assert!(error.is_corruption());
            prop_assert!(error.to_string().contains(&entry.index.to_string()));
        }
    }
}
