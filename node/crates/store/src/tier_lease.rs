//! The file in which a data directory records its lease in tiered storage.
//!
//! ```text
//! version 1 u8 | renewals u64 | the file's own birth time in nanoseconds, or 0 u64
//! ```
//!
//! The birth time tells a copy from the original. Linux has no call that sets it, so no tool that
//! copies files keeps it. Unlike a device number, a host name or a path, it stays when the volume
//! is attached to another machine or container. A snapshot of the volume keeps it too.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::time::UNIX_EPOCH;

use alluvium_core::codec::{Malformed, Reader, Writer};
use bytes::Bytes;

use crate::error::StoreError;
use crate::files;

const FILE: &str = "tier-lease";
const VERSION: u8 = 1;

/// The birth time on a file system that records none.
const UNKNOWN: u64 = 0;

/// What a data directory records of its lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalLease {
    /// The number of renewals.
    pub renewals: u64,
    /// True if the directory is a copy of the one that renewed the lease.
    pub is_copy: bool,
}

/// Reads the file. A damaged one counts as none, which can only make the directory look older.
pub(crate) fn read(dir: &Path) -> Result<LocalLease, StoreError> {
    let path = dir.join(FILE);
    let lease = File::open(&path).and_then(|mut file| {
        let mut record = Vec::new();
        file.read_to_end(&mut record)?;
        Ok(decode(&record, birth_time(&file)?).unwrap_or_default())
    });
    match lease {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(LocalLease::default()),
        lease => lease.map_err(StoreError::io("read", &path)),
    }
}

pub(crate) fn write(dir: &Path, renewals: u64) -> Result<(), StoreError> {
    files::replace_atomic(dir, FILE, |file| {
        let record = encode(renewals, birth_time(file)?);
        file.write_all(&record)
    })
}

fn birth_time(file: &File) -> io::Result<u64> {
    let created = file.metadata()?.created().unwrap_or(UNIX_EPOCH);
    let nanoseconds = created.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    Ok(u64::try_from(nanoseconds).unwrap_or(UNKNOWN))
}

fn encode(renewals: u64, birth_time: u64) -> Bytes {
    let mut writer = Writer::new();
    writer.u8(VERSION);
    writer.u64(renewals);
    writer.u64(birth_time);
    writer.finish()
}

/// Decodes the record in a file that has this birth time.
fn decode(record: &[u8], birth_time: u64) -> Result<LocalLease, Malformed> {
    let mut reader = Reader::new(record);
    reader.version(VERSION)?;
    let renewals = reader.u64()?;
    let recorded = reader.u64()?;
    reader.end()?;
    Ok(LocalLease { renewals, is_copy: recorded != UNKNOWN && recorded != birth_time })
}

#[cfg(test)]
mod fuzz {
    use cluster_fuzz::Target;

    use super::*;

    #[test]
    fn local_lease() {
        let seeds = vec![encode(3, 4).to_vec()];
        Target::new("local_lease", env!("CARGO_MANIFEST_DIR")).run(seeds, |input| {
            let Ok(lease) = decode(input, 4) else { return };
            let is_own = [4, UNKNOWN].iter().any(|time| encode(lease.renewals, *time) == input);
            assert_ne!(lease.is_copy, is_own);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_keeps_its_form_and_shows_a_copy() {
        let record = b"\x01\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0";
        assert_eq!(encode(3, 4), &record[..]);
        for (birth_time, is_copy) in [(4, false), (5, true), (UNKNOWN, true)] {
            assert_eq!(decode(record, birth_time).unwrap(), LocalLease { renewals: 3, is_copy });
        }
        assert!(!decode(&encode(3, UNKNOWN), 5).unwrap().is_copy);
    }
}
