//! Moves each table through its phases, and reports them.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_connectors::ConnectorError;
use alluvium_connectors::postgres::replication::{Binding, Changes, Snapshot, lsn_text};
use alluvium_core::foreign::progress::{Progress, TableRecord};
use alluvium_core::foreign::replication::{SourceTable, Statuses, TableState};
use alluvium_core::time::Time;
use arrow::array::RecordBatch;
use tokio::task::JoinSet;

use super::super::PostgresSource;
use super::super::copy::{Copied, copy};
use super::super::local::LocalTable;
use super::{Follower, Round};
use crate::connector::task::{Result, TaskError};

/// The bounds of the time between two inspections, which may take a twentieth of it.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The longest wait after a failed copy.
const BACKOFF_MAX: Duration = Duration::from_secs(20);

/// The wait after a copy that has outlasted its log. Each try is a long read of the server.
const OUTLASTED_BACKOFF: Duration = Duration::from_secs(3_600);

/// The time after which a round takes no further table. The server keeps its log for a whole round,
/// and a restart loses all its copies.
const ROUND_TIME_MAX: Duration = Duration::from_secs(10);

const REASON_CHARS_MAX: usize = 500;

pub(super) enum Phase {
    /// The table needs a copy.
    Waiting,
    Failing,
    Copying,
    /// It gets the transactions that its snapshot lacks.
    CatchingUp(Snapshot),
    Following,
}

pub(super) struct Table {
    source: SourceTable,
    pub local: LocalTable,
    pub phase: Phase,
    reason: String,
    /// True if only an audit has asked for the comparison, which then counts as no copy.
    is_repair: bool,
    /// The time since the last failed copy, and the wait after it.
    failed: Stopwatch,
    backoff: Duration,
    pub changes: Option<Changes>,
    pub staged: Vec<RecordBatch>,
}

/// Returns the tables of a source, and gives the progress a record for just those.
pub(super) fn of(source: &PostgresSource, progress: &mut Progress) -> Result<Vec<Table>> {
    progress.tables.retain(|name, _| source.object.replicates(name));
    let mut tables = Vec::new();
    for table in source.object.source_tables() {
        let record = progress.tables.entry(table.local.clone()).or_default();
        tables.push(Table {
            local: source.local(&table.local)?,
            source: table,
            phase: if record.is_valid { Phase::Following } else { Phase::Waiting },
            reason: String::new(),
            is_repair: false,
            failed: Stopwatch::start(),
            backoff: Duration::ZERO,
            changes: None,
            staged: Vec::new(),
        });
    }
    Ok(tables)
}

impl Follower<'_> {
    pub(super) fn record(&mut self, index: usize) -> &mut TableRecord {
        self.progress.tables.entry(self.tables[index].source.local.clone()).or_default()
    }

    /// Takes a table out of the stream. It keeps the rows of its last commit.
    pub(super) fn stop(&mut self, index: usize, phase: Phase, reason: &str) {
        self.record(index).is_valid = false;
        self.by_oid.retain(|_, other| *other != index);
        let table = &mut self.tables[index];
        table.phase = phase;
        table.reason = reason.chars().take(REASON_CHARS_MAX).collect();
        table.is_repair = false;
        table.changes = None;
        table.staged.clear();
    }

    fn attach(&mut self, index: usize, binding: Arc<Binding>) {
        self.by_oid.insert(binding.oid(), index);
        self.tables[index].changes.get_or_insert_with(|| Changes::new(binding));
    }

    /// Inspects the server, and stops the tables that the stream alone cannot keep equal.
    pub(super) async fn check(&mut self) -> Result<()> {
        let started = Stopwatch::start();
        let destination = Arc::clone(&self.destination);
        let source = &destination.source;
        let server = self.connection.server_state(source.publication()).await?;
        if server.publication != Some(self.progress.publication) {
            return Err(TaskError::Other("the publication was dropped; starting over".into()));
        }
        self.lag.lock().observe(server.log_end, clock::now());
        self.progress.server_start = server.start;
        let tables = source.object.source_tables();
        let mut bindings = source.bind(self.connection, &tables).await?;
        self.check_interval =
            (20 * started.elapsed()).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
        if source.options.publication.is_none() {
            let added = self.connection.publish(&source.remote_name, &bindings).await?;
            if !added.is_empty() {
                bindings = source.bind(self.connection, &tables).await?;
            }
            for (index, outcome) in added {
                if let Err(error) = outcome {
                    bindings[index] = Err(error);
                }
            }
        }
        for (index, binding) in bindings.into_iter().enumerate() {
            let published = |own: Binding| own.check_published(source.publication()).map(|()| own);
            let table = &mut self.tables[index];
            match (binding.and_then(published), &table.phase) {
                (_, Phase::Copying) => {}
                (Err(error), _) => self.stop(index, Phase::Failing, &error.to_string()),
                (Ok(binding), Phase::Following | Phase::CatchingUp(_)) => {
                    self.compare_shape(index, binding)?
                }
                (Ok(_), Phase::Failing) if table.backoff <= table.failed.elapsed() => {
                    table.phase = Phase::Waiting;
                }
                (Ok(_), Phase::Failing | Phase::Waiting) => {}
            }
        }
        self.checked = Stopwatch::start();
        Ok(())
    }

    fn compare_shape(&mut self, index: usize, binding: Binding) -> Result<()> {
        let now = self.destination.source.shape(&binding, &self.tables[index].local)?;
        let copied = *self.record(index);
        if copied.shape.is_altered(&now) {
            self.stop(index, Phase::Waiting, "its columns, key, partitions or publication changed");
        } else if copied.shape.serves(&now) {
            self.record(index).shape = now;
            self.attach(index, Arc::new(binding));
        } else {
            self.stop(index, Phase::Waiting, "a comparison was requested");
            self.tables[index].is_repair = copied.is_valid;
        }
        Ok(())
    }

    /// Begins to copy the tables that wait for it.
    pub(super) async fn start_round(&mut self) -> Result<()> {
        let mut chosen = Vec::new();
        for (index, table) in self.tables.iter_mut().enumerate() {
            if matches!(table.phase, Phase::Waiting) && table.backoff <= table.failed.elapsed() {
                table.phase = Phase::Copying;
                chosen.push((index, table.source.clone()));
            }
        }
        if chosen.is_empty() {
            return Ok(());
        }
        chosen.sort_by_key(|(index, _)| *index < self.turn);

        // From here on, only the job changes the status of its tables.
        self.report(&[]).await?;
        let destination = Arc::clone(&self.destination);
        let mut job = JoinSet::new();
        job.spawn(async move {
            let started = Stopwatch::start();
            let mut outcomes = Vec::new();
            for (index, table) in chosen {
                outcomes.push((index, Box::pin(copy(&destination, &table)).await));
                if ROUND_TIME_MAX <= started.elapsed() {
                    break;
                }
            }
            outcomes
        });
        let start = self.progress.position;
        self.round = Some(Round { start, job, skipped: HashSet::new(), target: None });
        Ok(())
    }

    /// Takes the results of a finished job. Returns the position from which to read again, if any.
    pub(super) async fn collect_round(&mut self) -> Result<Option<u64>> {
        let Some(round) = &mut self.round else { return Ok(None) };
        let Some(outcomes) = round.job.try_join_next() else { return Ok(None) };
        round.target = Some(self.connection.present_position().await?);
        let start = round.start;
        let skipped = std::mem::take(&mut round.skipped);
        let mut has_missed = false;
        for (index, outcome) in outcomes.map_err(|error| TaskError::Other(error.to_string()))? {
            self.turn = index + 1;
            match outcome {
                Ok(Copied { binding, snapshot, shape, omitted }) => {
                    has_missed |= skipped.contains(&binding.oid());
                    // A column may have been widened.
                    let table = &mut self.tables[index];
                    table.local = self.destination.source.local(&table.source.local)?;
                    self.record(index).shape = shape;
                    self.record(index).omitted = omitted;
                    self.tables[index].phase = Phase::CatchingUp(snapshot);
                    self.attach(index, binding);
                }
                Err(error @ TaskError::CopyOutlastsLog) => {
                    self.stop(index, Phase::Failing, &error.to_string());
                    self.tables[index].failed = Stopwatch::start();
                    self.tables[index].backoff = OUTLASTED_BACKOFF;
                }
                Err(error)
                    if matches!(error, TaskError::Connector(_)) || error.is_due_to_data() =>
                {
                    let may_pass =
                        matches!(error, TaskError::Connector(ConnectorError::Unavailable(_)));
                    self.stop(
                        index,
                        if may_pass { Phase::Waiting } else { Phase::Failing },
                        &error.to_string(),
                    );
                    let table = &mut self.tables[index];
                    table.failed = Stopwatch::start();
                    table.backoff = (2 * table.backoff).clamp(CHECK_INTERVAL_MIN, BACKOFF_MAX);
                }
                Err(error) => return Err(error),
            }
        }
        for table in self.tables.iter_mut().filter(|table| matches!(table.phase, Phase::Copying)) {
            table.phase = Phase::Waiting;
        }
        Ok(has_missed.then_some(start))
    }

    /// Lets a table follow if it was catching up, and returns true in that case.
    pub(super) fn promote(&mut self, index: usize) -> bool {
        let table = &mut self.tables[index];
        if !matches!(table.phase, Phase::CatchingUp(_)) {
            return false;
        }
        table.phase = Phase::Following;
        table.reason.clear();
        table.backoff = Duration::ZERO;
        let copies = u64::from(!table.is_repair);
        let record = self.record(index);
        record.is_valid = true;
        record.copies += copies;
        true
    }

    /// Stores the statuses that have changed, and opens the gates of some tables.
    pub(super) async fn report(&self, opened: &[usize]) -> Result<()> {
        let mut changed = Statuses::new();
        for (index, table) in self.tables.iter().enumerate() {
            let name = table.local.name();
            let record = self.progress.tables.get(name).copied().unwrap_or_default();
            let known = self.destination.status(name)?;
            let mut status = if opened.contains(&index) {
                self.destination.with_gate(name, None).await?
            } else {
                known.clone()
            };
            status.copies = record.copies;
            status.reason.clone_from(&table.reason);
            status.state = match table.phase {
                Phase::Following => TableState::Running,
                Phase::Failing => TableState::Failing,
                Phase::Waiting if record.copies != 0 => TableState::Stale,
                Phase::Waiting | Phase::Copying | Phase::CatchingUp(_) => TableState::Copying,
            };
            if status.state == TableState::Running && record.omitted != 0 {
                status.reason = "some rows have gone to the source's dead letters".into();
            }
            if status != known {
                changed.insert(name.to_owned(), status);
            }
        }
        if changed.is_empty() { Ok(()) } else { self.destination.report(changed).await }
    }

    /// Reports the state of the source. `late` is the time of a transaction that has come late.
    pub(super) fn report_source(&self, late: Option<Time>) {
        self.lag.lock().reach(self.stored.position);
        let overdue = self.lag.lock().behind_since(clock::now());
        let behind_since = late.into_iter().chain(overdue).min();
        let position = lsn_text(self.stored.position);
        if let Some(table) = self.tables.iter().find(|table| matches!(table.phase, Phase::Failing))
        {
            // Readers of the other tables are warned by the lag, which must therefore be theirs.
            if self.tables.iter().any(|table| matches!(table.phase, Phase::Following)) {
                return self.task.advanced_despite(&table.reason, position, behind_since);
            }
            return self.task.fail(&table.reason);
        }
        let is_following = self.tables.iter().all(|table| matches!(table.phase, Phase::Following));
        self.task.advanced(position, behind_since, is_following);
    }
}
