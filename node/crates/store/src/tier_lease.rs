//! The file in which a data directory records its lease in tiered storage.
//!
//! ```text
//! version 1 u8 | renewals u64 | the file's own birth time in nanoseconds, or 0 u64
//! | the directory's absolute path bytes | the id of its volume, or nothing text
//! ```
//!
//! The last three fields tell a copy from the original:
//!
//! - Linux has no call that sets a birth time, so no tool that copies files keeps it.
//! - A snapshot keeps it. If one is mounted beside the original, the recorded path still has the
//!   same record.
//! - A snapshot on another machine is on another volume. This is no proof, because some platforms
//!   give a volume a new id whenever it is attached.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use alluvium_core::codec::{Malformed, Reader, Writer};
use bytes::Bytes;

use crate::error::StoreError;
use crate::{files, volume};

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
    /// True if it is on another volume than that one, and so may be a snapshot of it.
    pub is_on_other_volume: bool,
}

/// The content of the file.
#[derive(Debug, PartialEq, Eq)]
struct Record {
    renewals: u64,
    birth_time: u64,
    path: PathBuf,
    volume: String,
}

/// Reads the file. A damaged one counts as none, which can only make the directory look older.
pub(crate) fn read(dir: &Path) -> Result<LocalLease, StoreError> {
    let path = dir.join(FILE);
    let lease = File::open(&path).and_then(|mut file| {
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let Ok(recorded) = Record::decode(&bytes) else { return Ok(LocalLease::default()) };
        let mut lease = recorded.compare(&Record::of(dir, &file, recorded.renewals)?);
        lease.is_copy |= has_twin(dir, &recorded.path, &bytes);
        Ok(lease)
    });
    match lease {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(LocalLease::default()),
        lease => lease.map_err(StoreError::io("read", &path)),
    }
}

pub(crate) fn write(dir: &Path, renewals: u64) -> Result<(), StoreError> {
    files::replace_atomic(dir, FILE, |file| {
        let record = Record::of(dir, file, renewals)?;
        file.write_all(&record.encode())
    })
}

/// Returns true if `former` is another directory than `dir`, and has the same record.
fn has_twin(dir: &Path, former: &Path, record: &[u8]) -> bool {
    let inode = |dir: &Path| dir.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
    inode(former) != inode(dir) && std::fs::read(former.join(FILE)).is_ok_and(|it| it == record)
}

impl Record {
    /// Describes the file of a directory as it is now.
    fn of(dir: &Path, file: &File, renewals: u64) -> io::Result<Record> {
        let metadata = file.metadata()?;
        let created = metadata.created().unwrap_or(UNIX_EPOCH);
        let nanoseconds = created.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        Ok(Record {
            renewals,
            birth_time: u64::try_from(nanoseconds).unwrap_or(UNKNOWN),
            path: dir.canonicalize()?,
            volume: volume::id(metadata.dev()).unwrap_or_default(),
        })
    }

    /// Compares what was recorded with the description of the file that has the record.
    fn compare(&self, found: &Record) -> LocalLease {
        LocalLease {
            renewals: self.renewals,
            is_copy: self.birth_time != UNKNOWN && self.birth_time != found.birth_time,
            is_on_other_volume: !self.volume.is_empty() && self.volume != found.volume,
        }
    }

    fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.u8(VERSION);
        writer.u64(self.renewals);
        writer.u64(self.birth_time);
        writer.bytes(self.path.as_os_str().as_bytes());
        writer.text(&self.volume);
        writer.finish()
    }

    fn decode(bytes: &[u8]) -> Result<Record, Malformed> {
        let mut reader = Reader::new(bytes);
        reader.version(VERSION)?;
        let record = Record {
            renewals: reader.u64()?,
            birth_time: reader.u64()?,
            path: OsStr::from_bytes(reader.bytes()?).into(),
            volume: reader.text()?.to_owned(),
        };
        reader.end()?;
        Ok(record)
    }
}

#[cfg(test)]
mod fuzz {
    use cluster_fuzz::Target;

    use super::*;

    #[test]
    fn local_lease() {
        let seed = Record { renewals: 3, birth_time: 4, path: "/d".into(), volume: "v".into() };
        let seeds = vec![seed.encode().to_vec()];
        Target::new("local_lease", env!("CARGO_MANIFEST_DIR")).run(seeds, |input| {
            if let Ok(record) = Record::decode(input) {
                assert_eq!(record.encode(), input);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(birth_time: u64, volume: &str) -> Record {
        Record { renewals: 3, birth_time, path: "/d".into(), volume: volume.into() }
    }

    #[test]
    fn the_record_keeps_its_form_and_shows_a_copy() {
        let bytes = b"\x01\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x02\0\0\0/d\x01\0\0\0v";
        assert_eq!(record(4, "v").encode(), &bytes[..]);
        for (recorded, found, is_copy, is_on_other_volume) in [
            (record(4, "v"), record(4, "v"), false, false),
            (record(4, "v"), record(5, "v"), true, false),
            (record(4, "v"), record(UNKNOWN, "v"), true, false),
            (record(4, "v"), record(4, "w"), false, true),
            (record(UNKNOWN, ""), record(5, "w"), false, false),
        ] {
            let expected = LocalLease { renewals: 3, is_copy, is_on_other_volume };
            assert_eq!(recorded.compare(&found), expected, "{recorded:?} and {found:?}");
        }
    }

    #[test]
    fn a_snapshot_beside_the_original_is_a_copy() {
        let original = tempfile::tempdir().unwrap();
        let snapshot = tempfile::tempdir().unwrap();
        write(original.path(), 3).unwrap();
        // A link has the birth time of its file, as a snapshot does.
        std::fs::hard_link(original.path().join(FILE), snapshot.path().join(FILE)).unwrap();
        assert!(!read(original.path()).unwrap().is_copy);
        assert!(read(snapshot.path()).unwrap().is_copy);
        drop(original);
        assert!(!read(snapshot.path()).unwrap().is_copy);
    }
}
