//! Transaction blocks and savepoints.
//!
//! They govern the rows that the session writes, which the engine buffers, and the session's own
//! state: its settings, its cursors, and whether it accepts statements after an error.
//!
//! Outside a block, the messages up to the next `ReadyForQuery` form an implicit transaction. If it
//! has only one statement, that statement commits on its own, which is cheaper.

use std::sync::Arc;

use alluvium_query::Kept;
use alluvium_query::settings::SettingChange;
use alluvium_service::statement::transaction::{
    SAVEPOINTS_MAX, TransactionGuard, kept_suffix, rollback_outcome,
};

use super::settings::{SavedSettings, Settings};
use super::{Session, fault};
use crate::pgwire::command::{Modes, SessionCommand};
use crate::pgwire::message::Fault;

/// The state of the current transaction.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub(super) status: Status,
    /// True while a simple query with several statements runs.
    pub(super) is_script: bool,
    /// True once a statement has reached the engine. The modes are then fixed.
    pub(super) has_queried: bool,
    /// True if another statement may follow the current one before the next `ReadyForQuery`.
    pub(super) has_successor: bool,
    /// The writes and locks, from the first statement that does not commit on its own.
    data: Option<TransactionGuard>,
    /// The number of cursors that the session had declared before.
    earlier_cursors: u64,
    savepoints: Vec<Savepoint>,
}

/// The transaction status that `ReadyForQuery` reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Status {
    #[default]
    Idle = b'I',
    Open = b'T',
    Failed = b'E',
}

#[derive(Clone, Debug)]
struct Savepoint {
    name: String,
    settings: SavedSettings,
    data: alluvium_query::Savepoint,
    advisory_locks: usize,
    earlier_cursors: u64,
}

impl Transaction {
    /// Returns true if the transaction can outlast the current statement.
    pub(super) fn is_block(&self) -> bool {
        self.status != Status::Idle || self.is_script
    }

    /// Returns true if the transaction can go on after an error.
    pub(super) fn has_savepoints(&self) -> bool {
        !self.savepoints.is_empty()
    }

    /// Discards the writes and frees the locks.
    fn roll_back_data(&self) -> Kept {
        self.data.as_ref().map(|data| data.shared().roll_back()).unwrap_or_default()
    }

    /// Rejects all statements in a failed transaction except those that end or recover it.
    pub(super) fn check(&self, command: Option<&SessionCommand>) -> Result<(), Fault> {
        let recovers =
            matches!(command, Some(SessionCommand::End { .. } | SessionCommand::RollbackTo(_)));
        if self.status == Status::Failed && !recovers {
            let message = "current transaction is aborted; end it with COMMIT or ROLLBACK";
            return Err(Fault::error("25P02", message));
        }
        Ok(())
    }

    fn require_begun(&self, command: &str) -> Result<(), Fault> {
        if self.status == Status::Idle {
            return Err(needs_block(command));
        }
        Ok(())
    }

    /// Returns the index of the latest savepoint with this name.
    fn find(&self, name: &str) -> Result<usize, Fault> {
        let found = self.savepoints.iter().rposition(|savepoint| savepoint.name == name);
        found.ok_or_else(|| Fault::error("3B001", format!("savepoint \"{name}\" does not exist")))
    }
}

/// Returns the error for a command that is useless outside a transaction block.
pub(super) fn needs_block(command: &str) -> Fault {
    Fault::error("25P01", format!("{command} can only be used in transaction blocks"))
}

impl Session {
    /// Records that a statement reaches the engine. Returns its transaction, or `None` if it is to
    /// commit on its own.
    pub(super) fn enter_statement(&mut self) -> Option<Arc<alluvium_query::Transaction>> {
        self.transaction.has_queried = true;
        let Transaction { status, has_successor, data, .. } = &self.transaction;
        if *status == Status::Idle && !has_successor && data.is_none() {
            return None;
        }
        Some(Arc::clone(self.data()))
    }

    /// Returns the engine's transaction, which begins on first use.
    fn data(&mut self) -> &Arc<alluvium_query::Transaction> {
        let data = self.transaction.data.take();
        let data = data.unwrap_or_else(|| self.node.statements.begin(&self.requester()));
        self.transaction.data.insert(data).shared()
    }

    pub(super) fn begin(&mut self, modes: Modes) -> Result<(), Fault> {
        if self.transaction.status == Status::Idle {
            self.transaction.status = Status::Open;
        } else {
            let message = "there is already a transaction in progress";
            self.notify(&Fault { state: "25001", ..Fault::warning(message) });
        }
        self.set_modes(modes)
    }

    pub(super) fn set_modes(&mut self, modes: Modes) -> Result<(), Fault> {
        self.change_settings(|settings| settings.set_modes(modes))
    }

    /// Runs `COMMIT` or `ROLLBACK` and returns its command tag.
    pub(super) async fn end(&mut self, commits: bool, chains: bool) -> Result<&'static str, Fault> {
        if chains {
            self.transaction.require_begun("AND CHAIN")?;
        }
        let commits = commits && self.transaction.status != Status::Failed;
        let modes = self.settings.modes();
        if commits {
            self.commit().await?;
        } else {
            let kept = self.transaction.roll_back_data();
            self.finish_transaction(false);
            self.report_rollback(kept)?;
        }
        if chains {
            self.begin(modes)?;
        }
        Ok(if commits { "COMMIT" } else { "ROLLBACK" })
    }

    /// Commits the transaction, which is over even if that fails. A cancel request has no effect.
    pub(super) async fn commit(&mut self) -> Result<(), Fault> {
        let mut outcome = self.resources.check();
        if outcome.is_ok()
            && let Some(data) = self.transaction.data.take()
        {
            let requester = self.requester();
            outcome = self.node.statements.commit(&requester, data).await.map(drop);
        }
        self.finish_transaction(outcome.is_ok());
        outcome.map_err(|error| fault("", &error.into()))
    }

    /// Writes a command tag. The last statement of a script commits first, so that the client gets
    /// either its tag or the error of the commit.
    pub(super) async fn complete(&mut self, tag: &str) -> Result<(), Fault> {
        let Transaction { status, is_script, has_successor, .. } = self.transaction;
        if status == Status::Idle && is_script && !has_successor {
            self.commit().await?;
        }
        self.wire.out.complete(tag);
        Ok(())
    }

    /// Keeps or reverts what the transaction did to the session, and closes its portals.
    fn finish_transaction(&mut self, commits: bool) {
        self.resources.end_transaction();
        if commits {
            self.settings.commit();
        } else {
            self.settings.roll_back();
            self.close_cursors_after(self.transaction.earlier_cursors);
        }
        self.portals.retain(|_, portal| portal.cursor.is_some_and(|cursor| cursor.is_held));
        self.transaction = Transaction {
            is_script: self.transaction.is_script,
            has_successor: self.transaction.has_successor,
            earlier_cursors: self.cursor_count,
            ..Transaction::default()
        };
    }

    /// Writes the error of a statement, and fails its transaction.
    pub(super) fn fail_transaction(&mut self, mut error: Fault) {
        drop(self.settings.current.engine.session.take_changes());
        if self.transaction.status == Status::Idle {
            error.message.push_str(&kept_suffix(self.transaction.roll_back_data()));
            self.finish_transaction(false);
        } else {
            self.transaction.status = Status::Failed;
            // Others need not wait for the client's `ROLLBACK`, which reports what was kept.
            let Transaction { data, savepoints, .. } = &self.transaction;
            if let (Some(data), Some(savepoint)) = (data, savepoints.last()) {
                let _ = data.shared().roll_back_to(&savepoint.data);
            } else {
                let kept = self.transaction.roll_back_data();
                if self.transaction.is_script {
                    error.message.push_str(&kept_suffix(kept));
                }
            }
        }
        self.wire.out.error(&error);
    }

    pub(super) fn savepoint(&mut self, name: &str) -> Result<(), Fault> {
        self.transaction.require_begun("SAVEPOINT")?;
        if SAVEPOINTS_MAX <= self.transaction.savepoints.len() {
            let message = format!("a transaction may have at most {SAVEPOINTS_MAX} savepoints");
            return Err(Fault::error("53400", message));
        }
        let data = self.data().savepoint();
        self.transaction.savepoints.push(Savepoint {
            name: name.into(),
            settings: self.settings.save(),
            advisory_locks: self.resources.lock_mark(),
            data,
            earlier_cursors: self.cursor_count,
        });
        Ok(())
    }

    pub(super) fn release(&mut self, name: &str) -> Result<(), Fault> {
        self.transaction.require_begun("RELEASE SAVEPOINT")?;
        let index = self.transaction.find(name)?;
        self.transaction.savepoints.truncate(index);
        Ok(())
    }

    pub(super) fn roll_back_to(&mut self, name: &str) -> Result<(), Fault> {
        self.transaction.require_begun("ROLLBACK TO SAVEPOINT")?;
        let index = self.transaction.find(name)?;
        self.transaction.savepoints.truncate(index + 1);
        self.transaction.status = Status::Open;
        let Savepoint { settings, data, advisory_locks, earlier_cursors, .. } =
            self.transaction.savepoints[index].clone();
        self.settings.restore(settings);
        self.resources.unlock_since(advisory_locks);
        self.close_cursors_after(earlier_cursors);
        let kept = self.data().roll_back_to(&data);
        self.report_rollback(kept)
    }

    /// Applies a change that `SET`, `RESET` or `set_config` requests.
    pub(super) async fn set(&mut self, change: &SettingChange) -> Result<(), Fault> {
        self.check_change(change).await?;
        self.change_settings(|settings| settings.change(change))
    }

    /// Changes settings. After its first query, a transaction can neither become writable nor
    /// change its isolation level.
    fn change_settings(
        &mut self,
        change: impl FnOnce(&mut Settings) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let saved = self.settings.save();
        let before = self.settings.modes();
        change(&mut self.settings)?;
        if self.transaction.status == Status::Idle || !self.transaction.has_queried {
            return Ok(());
        }
        let after = self.settings.modes();
        let message = if before.isolation != after.isolation {
            "SET TRANSACTION ISOLATION LEVEL must be called before any query"
        } else if before.is_read_only == Some(true) && after.is_read_only == Some(false) {
            "transaction read-write mode must be set before any query"
        } else {
            return Ok(());
        };
        self.settings.restore(saved);
        Err(Fault::error("25001", message))
    }

    /// Runs `RESET ALL`, which leaves the role and the modes of a transaction block as they are.
    pub(super) fn reset_all(&mut self) -> Result<(), Fault> {
        let modes = self.settings.modes();
        self.settings.reset_all_but_role()?;
        if self.transaction.status == Status::Idle {
            return Ok(());
        }
        self.settings.set_modes(modes)
    }

    fn close_cursors_after(&mut self, count: u64) {
        self.portals.retain(|_, portal| portal.cursor.is_none_or(|cursor| cursor.number < count));
    }

    fn report_rollback(&mut self, kept: Kept) -> Result<(), Fault> {
        if let Some(warning) = rollback_outcome(kept).map_err(|error| fault("", &error.into()))? {
            self.notify(&Fault::warning(warning));
        }
        Ok(())
    }
}
