//! The records that say who may write and delete in a directory of tiered storage.
//!
//! ```text
//! DIRECTORY/owner                "alluvium tier directory, format 1\ncluster CLUSTER_ID\n"
//! DIRECTORY/leases/CLUSTER_NODE  version 1 u8 | renewals u64 | held since i64
//! ```
//!
//! Their names have no hyphen, so no release takes them for the objects of an upload.

use std::fmt;

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::NodeId;
use alluvium_core::time::Time;
use bytes::Bytes;

use super::TierClient;
use crate::files::Existing;
use crate::{ConnectorError, Result};

const OWNER_HEADER: &str = "alluvium tier directory, format 1\ncluster ";
const LEASE_VERSION: u8 = 1;

/// A directory of the store, as one cluster sees it. It is displayed as its name.
#[derive(Clone, Copy, Debug)]
pub struct TierDirectory {
    /// The number that names the directory.
    pub token: u64,
    /// The id of the cluster.
    pub cluster: u128,
}

/// The record by which a node tells its data directory from an older copy of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierLease {
    /// The number of times that the lease was written.
    pub renewals: u64,
    /// The time since which the process that wrote it has held it.
    pub since: Time,
}

impl TierDirectory {
    /// Returns the command that gives the directory to the cluster.
    #[must_use]
    pub fn claim_command(&self, url: &str) -> String {
        format!("alluvium tier claim {url} --directory {self} --cluster-id {:032x}", self.cluster)
    }

    fn owner_key(&self) -> String {
        format!("{self}/owner")
    }

    fn owner_record(&self) -> Bytes {
        format!("{OWNER_HEADER}{:032x}\n", self.cluster).into()
    }

    fn lease_key(&self, node: NodeId) -> String {
        format!("{self}/leases/{:032x}_{}", self.cluster, node.0)
    }
}

impl fmt::Display for TierDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.token)
    }
}

impl TierClient {
    /// Returns the id of the cluster that owns a directory in hexadecimal, if one is recorded.
    pub async fn owner(&self, directory: TierDirectory) -> Result<Option<String>> {
        let record = self.record(&directory.owner_key()).await?;
        Ok(record.map(|record| match decode_owner(&record) {
            Some(cluster) => format!("{cluster:032x}"),
            None => "(unreadable)".into(),
        }))
    }

    /// Records the cluster as the owner of a directory, unless that has one.
    pub async fn claim(&self, directory: TierDirectory) -> Result<()> {
        match self.put(&directory.owner_key(), directory.owner_record(), Existing::Keep).await {
            Err(ConnectorError::Exists(_)) => Ok(()),
            written => written,
        }
    }

    /// Records the cluster as the owner of a directory in place of any other, and ends all leases.
    pub async fn take_over(&self, directory: TierDirectory) -> Result<()> {
        self.put(&directory.owner_key(), directory.owner_record(), Existing::Replace).await?;
        self.end_leases(directory).await
    }

    /// Deletes the records of a directory that has nothing else.
    pub async fn release(&self, directory: TierDirectory) -> Result<()> {
        self.end_leases(directory).await?;
        self.delete(directory.owner_key()).await
    }

    /// Returns the lease of a node, if it has one.
    pub async fn lease(&self, directory: TierDirectory, node: NodeId) -> Result<Option<TierLease>> {
        let key = directory.lease_key(node);
        let lease = self.record(&key).await?.map(|record| TierLease::decode(&record)).transpose();
        lease.map_err(|malformed| {
            let command = directory.claim_command(&self.url);
            ConnectorError::Invalid(format!("{key} is unreadable: {malformed}; run: {command}"))
        })
    }

    /// Replaces the lease of a node.
    pub async fn write_lease(
        &self,
        directory: TierDirectory,
        node: NodeId,
        lease: TierLease,
    ) -> Result<()> {
        self.put(&directory.lease_key(node), lease.encode(), Existing::Replace).await
    }

    async fn end_leases(&self, directory: TierDirectory) -> Result<()> {
        for key in self.list(&format!("{directory}/leases")).await? {
            self.delete(key).await?;
        }
        Ok(())
    }

    async fn record(&self, key: &str) -> Result<Option<Bytes>> {
        match self.get(key, None).await {
            Err(ConnectorError::NotFound(_)) => Ok(None),
            read => read.map(Some),
        }
    }
}

/// Returns the id of the cluster that an owner's record names.
fn decode_owner(record: &[u8]) -> Option<u128> {
    let id = str::from_utf8(record).ok()?.strip_prefix(OWNER_HEADER)?.trim_ascii_end();
    u128::from_str_radix(id, 16).ok().filter(|cluster| format!("{cluster:032x}") == id)
}

impl TierLease {
    fn encode(self) -> Bytes {
        let mut writer = Writer::new();
        writer.u8(LEASE_VERSION);
        writer.u64(self.renewals);
        writer.i64(self.since.0);
        writer.finish()
    }

    fn decode(record: &[u8]) -> std::result::Result<TierLease, Malformed> {
        let mut reader = Reader::new(record);
        reader.version(LEASE_VERSION)?;
        let lease = TierLease { renewals: reader.u64()?, since: Time(reader.i64()?) };
        reader.end()?;
        Ok(lease)
    }
}

#[cfg(test)]
mod fuzz {
    use cluster_fuzz::Target;

    use super::*;

    #[test]
    fn tier_record() {
        let owner_record = |cluster| TierDirectory { token: 1, cluster }.owner_record();
        let lease = TierLease { renewals: 3, since: Time(4) };
        let seeds = vec![owner_record(0xcafe).to_vec(), lease.encode().to_vec()];
        Target::new("tier_record", env!("CARGO_MANIFEST_DIR")).run(seeds, |input| {
            if let Ok(lease) = TierLease::decode(input) {
                assert_eq!(lease.encode(), input);
            }
            if let Some(cluster) = decode_owner(input) {
                assert_eq!(owner_record(cluster).trim_ascii_end(), input.trim_ascii_end());
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_records_keep_their_form_and_only_a_takeover_replaces_the_owner() {
        let dir = tempfile::tempdir().unwrap();
        let client = TierClient::open(dir.path().to_str().unwrap()).await.unwrap();
        let stored = |name: &str| std::fs::read(dir.path().join("00000000000000ab").join(name));
        let first = TierDirectory { token: 0xab, cluster: 1 };
        let second = TierDirectory { cluster: 2, ..first };
        let lease = TierLease { renewals: 3, since: Time(4) };
        assert_eq!(client.owner(first).await.unwrap(), None);
        client.claim(first).await.unwrap();
        client.claim(second).await.unwrap();
        client.write_lease(first, NodeId(7), lease).await.unwrap();
        assert_eq!(
            stored("owner").unwrap(),
            b"alluvium tier directory, format 1\ncluster 00000000000000000000000000000001\n"
        );
        let record = stored("leases/00000000000000000000000000000001_7").unwrap();
        assert_eq!(record, b"\x01\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0");
        assert_eq!(client.lease(first, NodeId(7)).await.unwrap(), Some(lease));
        assert!((0..record.len()).all(|length| TierLease::decode(&record[..length]).is_err()));

        client.take_over(second).await.unwrap();
        assert_eq!(client.owner(first).await.unwrap(), Some(format!("{:032x}", 2)));
        assert_eq!(client.lease(first, NodeId(7)).await.unwrap(), None);
        client.release(second).await.unwrap();
        assert!(client.list(&first.to_string()).await.unwrap().is_empty());
    }
}
