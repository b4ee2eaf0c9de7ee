//! The methods of [`Store`] that turn one node's replicas into a cluster of their own, offline.

use alluvium_core::ids::{GroupId, Index, Term};
use alluvium_core::replica::{
    Checkpoint, EntryKind, HardState, LogEntry, LogPosition, Members, Restored, Writes,
};
use alluvium_core::syncs::SyncCounts;
use bytes::Bytes;
use rocksdb::WriteBatch;

use super::Store;
use crate::databases::Sync;
use crate::directory::{self, RECOVERY_MARKER};
use crate::error::StoreError;
use crate::identity::Identity;
use crate::replacement::Replacement;
use crate::{files, keys, log_batch};

impl Store {
    /// Starts a recovery. No node starts on the directory until [`Store::finish_recovery`], and
    /// every step in between can be repeated.
    ///
    /// # Errors
    /// If the marker cannot be written.
    pub fn begin_recovery(&self) -> Result<(), StoreError> {
        files::write_atomic(
            self.dir(),
            RECOVERY_MARKER,
            b"a recovery of this directory has not ended\n",
        )
    }

    /// Returns the index of the first entry in a group's log that is damaged, and the damage.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn first_damaged_entry(
        &self,
        group: GroupId,
    ) -> Result<Option<(Index, StoreError)>, StoreError> {
        let mut rows = self.shared.databases.log_rows(group, Index(0));
        while let Some((key, value)) = rows.next()? {
            let Some((_, index)) = keys::log::decode(key) else { continue };
            match self.shared.entry_files.read(group, index, value) {
                Ok(_) => {}
                Err(error) if error.is_corruption() => return Ok(Some((index, error))),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Discards the entries of a group from `first` on, although they may have been committed. A
    /// recovery must have begun.
    ///
    /// # Errors
    /// If the database cannot be read or written.
    pub fn cut_log(&self, group: GroupId, first: Index) -> Result<(), StoreError> {
        let databases = &self.shared.databases;
        let mut batch = WriteBatch::default();
        let mut rows = databases.log_rows(group, first);
        while let Some((key, _)) = rows.next()? {
            batch.delete_cf(databases.log(), key);
        }
        let key = keys::hard_state::key(group);
        if let Some(stored) = databases.get_meta(&key)? {
            let mut state = keys::hard_state::decode(&stored)
                .map_err(StoreError::malformed(group, "the hard state"))?;
            state.commit = state.commit.min(Index(first.0.saturating_sub(1)));
            batch.put_cf(databases.meta(), key, keys::hard_state::encode(&state));
        }
        databases.write(batch, Sync::Yes)?;
        self.shared.entry_files.sweep(databases, group, first);
        Ok(())
    }

    /// Commits the whole stored log of a group, and makes `members` its members from the start.
    ///
    /// # Errors
    /// If the database cannot be read or written.
    pub fn force_members(
        &self,
        group: GroupId,
        stored: &Restored,
        members: &Members,
    ) -> Result<(), StoreError> {
        // Membership changes become the empty entries that Raft itself puts in their place.
        let entries = stored.entries.iter().map(|entry| match entry.kind {
            EntryKind::Normal => entry.clone(),
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => {
                LogEntry { kind: EntryKind::Normal, data: Bytes::new(), ..entry.clone() }
            }
        });
        let commit = stored.entries.last().map_or(stored.truncated.index, |entry| entry.index);
        let hard_state = Some(HardState {
            term: Term(stored.hard_state.term.0 + 1),
            commit,
            ..HardState::default()
        });
        let writes = Writes {
            group,
            step: 0,
            install: None,
            hard_state,
            entries: entries.collect(),
            must_sync: true,
        };
        let _manifest = self.shared.manifest.lock();
        log_batch::write_direct(&self.shared, &self.logs, &writes)?;
        let mut row = self.shared.replica_row(group)?;
        row.members.clone_from(members);
        let (databases, mut batch) = (&self.shared.databases, WriteBatch::default());
        batch.put_cf(databases.meta(), keys::replica::key(group), keys::replica::encode(&row));
        databases.write(batch, Sync::Yes)
    }

    /// Replaces the meta group's log with the catalog `state`, whose only replica is `members`.
    ///
    /// # Errors
    /// If the database cannot be read or written.
    pub fn force_catalog(
        &self,
        stored: &Restored,
        state: Bytes,
        members: &Members,
    ) -> Result<(), StoreError> {
        let last = stored.entries.last().map_or(stored.truncated.index, |entry| entry.index);
        let position =
            LogPosition { index: Index::next(last), term: Term(stored.hard_state.term.0 + 1) };
        self.install(GroupId::META, &Checkpoint { position, members: members.clone(), state })
    }

    /// Forgets the former cluster, including the promises made to it for `groups`, and completes
    /// the recovery under a new identity.
    ///
    /// # Errors
    /// If a write fails. The recovery then counts as unfinished.
    pub fn finish_recovery(
        &self,
        groups: &[GroupId],
        identity: &Identity,
    ) -> Result<(), StoreError> {
        self.save_peer_sync_counts(&SyncCounts::default())?;
        let (databases, mut batch) = (&self.shared.databases, WriteBatch::default());
        for group in groups {
            batch.delete_cf(databases.meta(), keys::tombstone::key(*group));
        }
        databases.write(batch, Sync::Yes)?;
        self.accept_lost_writes()?;
        self.mark_outdated(None)?;
        Replacement(self.dir()).unmark()?;
        Replacement(self.dir()).save_peers(&[])?;
        self.set_identity(identity)?;
        directory::remove(&self.dir().join(RECOVERY_MARKER))?;
        files::sync_dir(self.dir())
    }

    /// Stops reporting [`Store::lost_writes`] at later starts. View state that depends on them must
    /// have been discarded.
    ///
    /// # Errors
    /// If the state database cannot be flushed.
    pub fn accept_lost_writes(&self) -> Result<(), StoreError> {
        self.shared.flush_state()?;
        self.shared.syncs.accept_loss();
        Ok(())
    }
}
