//! The view operations of [`NodeHost`]: DDL, reads, audits and system tables.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::meta::{KEEPS_HISTORY, MetaCommand};
use alluvium_core::slice::Slice;
use alluvium_core::stream::Frontier;
use alluvium_core::time::Time;
use alluvium_core::view::{Companion, View, ViewDefinition, ViewEntry};
use alluvium_dataflow::copies::{CopyStatus, Dataflows};
use alluvium_dataflow::host::FoldState;
use alluvium_query::host::{
    Freshness, GroupRead, HostError, QuarantineRow, StreamHost, ViewChange, ViewHistory,
    ViewPartition, ViewRead, ViewRow,
};
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::view::{Condition, ServedView, ViewPart};
use alluvium_store::QuarantinedEvent;
use alluvium_views::fold::{GroupLookup, Keys, Merge, Selection};
use alluvium_views::plan::Maintained;
use futures::FutureExt;

use super::NodeHost;
use crate::view::dataflow_lag::{DELAY_TOLERATED, Lag};
use crate::view::fold_state;
use crate::view::holds::{Holds, check_cut};
use crate::view::partitions::{self, Gathered, Location, Retries, ViewPartitionError};
use crate::view::together::{self, Wanted};

/// The maximum number of keys to look up inline instead of on the blocking pool.
const INLINE_KEYS_MAX: usize = 100;

/// The maximum size of resident groups to scan inline, which takes about 0.1 ms.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// The maximum number of quarantined events listed per view partition. The newest are listed.
const QUARANTINE_ROWS_MAX: usize = 1_000;

/// Returns an empty merge for a view. The flag is true if the read is short and local.
type StartMerge<'a> = &'a (dyn Fn(&Maintained, bool) -> Result<Merge, HostError> + Sync);

/// The groups of all partitions, before they become a result.
struct Read {
    gathered: Gathered,
    /// True if they are too few for a handoff to the blocking pool.
    is_short: bool,
    /// True if no group is in two partitions.
    is_disjoint: bool,
}

impl NodeHost {
    pub(super) async fn create(
        &self,
        definition: ViewDefinition,
        if_not_exists: bool,
        or_replace: bool,
        owner: Option<String>,
    ) -> Result<(), HostError> {
        let created_at = self.cluster.clock().physical();
        let command = MetaCommand::CreateView { definition, if_not_exists, or_replace, created_at };
        self.change_views(super::owned(owner, command)).await
    }

    pub(super) async fn alter(&self, name: &str, change: ViewChange) -> Result<(), HostError> {
        let name = name.to_string();
        let command = match change {
            ViewChange::Rebuild => {
                MetaCommand::RebuildView { name, created_at: self.cluster.clock().physical() }
            }
            ViewChange::Resume => MetaCommand::ResumeView { name },
            ViewChange::Cancel => MetaCommand::CancelView { name },
        };
        self.change_views(command).await
    }

    /// Proposes a catalog change and converts a rejection into an error.
    pub(super) async fn change_views(&self, command: MetaCommand) -> Result<(), HostError> {
        self.change(command).await.map(|_| ())
    }

    /// Returns the running generation that `view` identifies.
    fn served_view(&self, view: &View) -> Result<Arc<ServedView>, HostError> {
        let name = || view.definition.name.clone();
        let served = self.views.generation(view.id);
        served.ok_or_else(|| HostError::UnknownView { name: name() })
    }

    /// Reads the selected groups of a view at the requested freshness.
    pub(crate) async fn read_groups(
        &self,
        view: &View,
        freshness: &Freshness,
        selection: &Selection,
    ) -> Result<ViewRead, HostError> {
        let start = |maintained: &Maintained, is_small: bool| {
            let merge = merge_of(maintained, selection)?;
            Ok(if is_small { merge } else { self.limited(merge) })
        };
        let Read { gathered, is_short, .. } =
            self.gather_keys(view, freshness, selection.keys(), &start).await?;
        if is_short {
            return finish(gathered);
        }
        tokio::task::spawn_blocking(move || finish(gathered)).await.map_err(unavailable)?
    }

    /// Reads one group at the requested freshness.
    pub(super) async fn read_one_group(
        &self,
        view: &View,
        freshness: &Freshness,
        read: &GroupLookup,
        key: &Keys,
    ) -> Result<GroupRead, HostError> {
        let start = |_: &Maintained, _: bool| read.merge().map_err(finish_error);
        let Read { gathered, is_disjoint, .. } =
            self.gather_keys(view, freshness, key, &start).await?;
        finish_group(read, gathered, is_disjoint)
    }

    async fn gather_keys(
        &self,
        view: &View,
        freshness: &Freshness,
        keys: &Keys,
        start: StartMerge<'_>,
    ) -> Result<Read, HostError> {
        let mut tries = Retries::default();
        loop {
            match self.try_gather_keys(view, freshness, keys, start, &tries).await {
                Ok(read) => return Ok(read),
                Err(error) => tries.after(error).await?,
            }
        }
    }

    async fn try_gather_keys(
        &self,
        view: &View,
        freshness: &Freshness,
        keys: &Keys,
        start: StartMerge<'_>,
        tries: &Retries,
    ) -> Result<Read, ViewPartitionError> {
        let served = self.served_view(view)?;
        let maintained = maintained(&served)?;
        let stream = self.served(&maintained.stream)?;
        let locations = partitions::locations(&served, &stream)?;
        let mut ends = partitions::ends(&stream, freshness).await?;
        let holds = Holds::if_torn(tries, &stream, &mut ends).await?;
        let is_short = is_short(&served, keys);
        let merge = start(maintained, is_short && locations.iter().all(Location::is_local))?;
        let gathered = partitions::gather(&locations, &ends, merge, keys, is_short).await?;
        check_frontier(view, &gathered.frontier, &ends, freshness)?;
        if !freshness.is_exact(stream.stream.id) {
            check_cut(&stream, &gathered).await?;
        }
        drop(holds);
        Ok(Read { gathered, is_short, is_disjoint: maintained.disjoint })
    }

    /// Reads one group, if this node is the stream's sole voter and has folded all its events.
    pub(super) fn read_ready_group(
        &self,
        view: &View,
        read: &GroupLookup,
        key: &Keys,
    ) -> Option<GroupRead> {
        let served = self.views.generation(view.id)?;
        let maintained = maintained(&served).ok()?;
        let stream = self.served(&maintained.stream).ok()?;
        let cut = self.local_cut(&stream.stream)?;
        let ends = Vec::from_iter(cut.0.values().copied());
        let locations = partitions::locations(&served, &stream).ok()?;
        let gathered = partitions::gather_ready(&locations, &ends, read.merge().ok()?, key)?;

        // A partition may have folded further events meanwhile.
        if gathered.frontier != cut {
            check_frontier(view, &gathered.frontier, &ends, &Freshness::Linearizable).ok()?;
            check_cut(&stream, &gathered).now_or_never()?.ok()?;
        }
        finish_group(read, gathered, maintained.disjoint).ok()
    }

    fn limited(&self, merge: Merge) -> Merge {
        match &self.read_memory {
            Some(memory) => merge.overflowing(memory.begin()),
            None => merge,
        }
    }

    /// Reads views of one stream at a single frontier.
    pub(super) async fn read_together(
        &self,
        views: &[(Arc<View>, Selection)],
        freshness: &Freshness,
    ) -> Result<Vec<ViewRead>, HostError> {
        if let [(view, selection)] = views {
            return Ok(vec![self.read_groups(view, freshness, selection).await?]);
        }
        let mut tries = Retries::default();
        loop {
            match self.try_read_together(views, freshness, &tries).await {
                Ok(reads) => return Ok(reads),
                Err(error) => tries.after(error).await?,
            }
        }
    }

    async fn try_read_together(
        &self,
        views: &[(Arc<View>, Selection)],
        freshness: &Freshness,
        tries: &Retries,
    ) -> Result<Vec<ViewRead>, ViewPartitionError> {
        let Some((first, _)) = views.first() else { return Ok(Vec::new()) };
        let stream = self.served(&maintained(&*self.served_view(first)?)?.stream)?;
        let mut ends = partitions::ends(&stream, freshness).await?;
        let holds = Holds::if_torn(tries, &stream, &mut ends).await?;
        let all = self.gather(&stream, views, freshness, ends).await?;
        if !freshness.is_exact(stream.stream.id) {
            check_cut(&stream, &all[0]).await?;
        }
        drop(holds);
        Ok(finish_all(all).await?)
    }

    /// Merges the groups of views of one stream, at a single frontier that includes `ends`.
    pub(super) async fn gather(
        &self,
        stream: &ServedStream,
        views: &[(Arc<View>, Selection)],
        freshness: &Freshness,
        ends: Vec<Offset>,
    ) -> Result<Vec<Gathered>, ViewPartitionError> {
        if views.is_empty() {
            return Ok(Vec::new());
        }
        let mut wanted = Vec::with_capacity(views.len());
        for (view, selection) in views {
            let served = self.served_view(view)?;
            wanted.push(Wanted {
                view: view.id,
                locations: partitions::locations(&served, stream)?,
                keys: selection.keys().clone(),
                groups: self.limited(merge_of(maintained(&served)?, selection)?),
            });
        }
        let all = together::gather(&stream.partitions, &ends, wanted).await?;
        for ((view, _), gathered) in views.iter().zip(&all) {
            check_frontier(view, &gathered.frontier, &ends, freshness)?;
        }
        Ok(all)
    }

    /// Returns how far back the state of a view reaches. It omits the partitions that cannot be
    /// read, because a view in that condition must remain replaceable.
    pub(super) async fn history(&self, view: &View) -> Result<ViewHistory, HostError> {
        let served = self.served_view(view)?;
        let stream = self.served(&maintained(&served)?.stream)?;
        let locations = partitions::locations(&served, &stream).unwrap_or_default();
        let starts = locations
            .iter()
            .map(|location| async { Some((location.partition(), location.start().await?)) });
        let starts =
            Frontier(futures::future::join_all(starts).await.into_iter().flatten().collect());
        Ok(ViewHistory { starts, carries_over: KEEPS_HISTORY <= self.cluster.known().version })
    }

    pub(super) async fn read_fold_state(
        &self,
        view: &View,
        partition: PartitionNumber,
    ) -> Result<FoldState, HostError> {
        let index = partition.0 as usize;
        let mut tries = Retries::default();
        loop {
            let attempt = async {
                let served = self.served_view(view)?;
                let stream = self.served(&maintained(&served)?.stream)?;
                let end = partitions::ends(&stream, &Freshness::Linearizable).await?[index];
                let location = partitions::locations(&served, &stream)?.swap_remove(index);
                fold_state::read(view.id, location, end).await
            };
            match attempt.await {
                Ok(state) => return Ok(state),
                Err(error) => tries.after(error).await?,
            }
        }
    }

    pub(super) async fn audit(&self, view: &View) -> Result<Vec<ViewPartition>, HostError> {
        let mut tries = Retries::default();
        loop {
            match self.audit_parts(view).await {
                Ok(audited) => return Ok(audited),
                Err(error) => tries.after(error).await?,
            }
        }
    }

    async fn audit_parts(&self, view: &View) -> Result<Vec<ViewPartition>, ViewPartitionError> {
        let served = self.served_view(view)?;
        let maintained = maintained(&served)?;
        let stream = self.served(&maintained.stream)?;
        let locations = partitions::locations(&served, &stream)?;
        let ends = partitions::ends(&stream, &Freshness::Linearizable).await?;
        let mut audited = Vec::with_capacity(locations.len());
        for (place, end) in locations.into_iter().zip(ends) {
            let definition = Arc::clone(&maintained.definition);
            audited.push(partitions::audit(place, end, definition).await?);
        }
        Ok(audited)
    }

    pub(super) fn rows_of_views(&self) -> Result<Vec<ViewRow>, HostError> {
        let mut rows = Vec::new();
        for entry in self.views.all().values() {
            for served in std::iter::once(&entry.current).chain(&entry.next) {
                rows.extend(self.rows_of_view(served));
            }
        }
        let suspects = self.store.suspect_views().map_err(unavailable)?;
        for row in &mut rows {
            row.is_suspect = suspects.contains(&ViewId(row.id));
        }
        rows.extend(self.rows_of_tables());
        Ok(rows)
    }

    /// Returns a row for each table whose copy is parked or lags. A healthy table is not listed.
    fn rows_of_tables(&self) -> Vec<ViewRow> {
        let Some(dataflows) = &self.dataflows else { return Vec::new() };
        let streams = self.streams.catalog();
        let mut rows = Vec::new();
        for table in streams.values().filter(|stream| stream.definition.schema.is_table()) {
            let view = View::of_table(table);
            for (shard, copy) in dataflows.statuses(view.id) {
                let delay =
                    Lag::of(&self.streams, &copy, self.cluster.clock().physical()).delay(&copy);
                if copy.error.is_some() || DELAY_TOLERATED < delay {
                    let partition = Slice::of_shard(shard).partition;
                    rows.push(self.dataflow_row(blank_row(&view), partition.0, copy));
                }
            }
        }
        rows
    }

    /// Returns a row for each shard on this node, or one if it has none.
    fn dataflow_rows(&self, served: &ServedView, dataflows: &Dataflows) -> Vec<ViewRow> {
        let mut copies = dataflows.statuses(served.view.id);
        if copies.is_empty() {
            let view = &served.view;
            let is_switched = |entry: &ViewEntry| entry.built && entry.current.id == view.id;
            let is_built = view.definition.options.sharding.is_some()
                || !self.cluster.shard_holders(view, 0).contains(&self.cluster.me())
                    && self.views.catalog().get(&view.definition.name).is_some_and(is_switched);
            copies.push((0, CopyStatus { is_built, ..CopyStatus::default() }));
        }
        let row_of = |(shard, copy)| self.dataflow_row(unfolded_row(served), shard, copy);
        copies.into_iter().map(row_of).collect()
    }

    /// Completes a row with the status of a copy.
    fn dataflow_row(&self, row: ViewRow, shard: u32, copy: CopyStatus) -> ViewRow {
        let lag = Lag::of(&self.streams, &copy, self.cluster.clock().physical());
        let CopyStatus { progress, is_built, error, held_by, .. } = copy;
        let last_error = row.last_error.clone().or(error);
        let state = match &last_error {
            Some(reason) => format!("parked: {reason}"),
            None => if is_built { "serving" } else { "building" }.into(),
        };
        let offsets = progress.frontiers.values().flat_map(|frontier| frontier.0.values());
        let events: u64 = offsets.map(|offset| offset.0).sum();
        ViewRow {
            partition: PartitionNumber(shard),
            state,
            next_offset: Offset(events),
            lag_events: lag.events,
            lag: lag.age,
            groups: progress.rows.unsigned_abs(),
            state_bytes: progress.usage.iter().map(|usage| usage.bytes).sum(),
            folded: events - progress.marks.expired,
            expired: progress.marks.expired,
            watermark: progress.marks.watermark,
            held_by,
            quarantined: progress.quarantined.max(0).unsigned_abs(),
            last_error,
            ..row
        }
    }

    /// Returns the dataflows if the view is one.
    fn dataflows_of(&self, view: &View) -> Option<&Arc<Dataflows>> {
        self.dataflows.as_ref().filter(|_| view.definition.options.dataflow)
    }

    fn rows_of_view(&self, served: &ServedView) -> Vec<ViewRow> {
        if let Some(dataflows) = self.dataflows_of(&served.view) {
            return self.dataflow_rows(served, dataflows);
        }
        let maintained = served.compiled.as_ref().ok().and_then(|compiled| compiled.maintained());
        let Some(maintained) = maintained else {
            // A view without a fold has the row of its companion, while this node has one.
            let copy = [Companion::Rows, Companion::Ranked].into_iter().find_map(|kind| {
                self.dataflows.as_ref()?.statuses(served.view.id.with_companion(kind)).pop()
            });
            return vec![match copy {
                Some((shard, copy)) => self.dataflow_row(unfolded_row(served), shard, copy),
                None => unfolded_row(served),
            }];
        };
        let name = &maintained.stream.definition.name;
        let stream = self.streams.get(name);
        let now = self.cluster.clock().physical();
        let parts = served.parts.iter().zip(0..);
        let rows = parts.map(|(part, number)| match part {
            Ok(part) => part_row(served, part, name, stream.as_deref(), now),
            Err(reason) => ViewRow {
                stream: Some(name.clone()),
                partition: PartitionNumber(number),
                state: format!("parked: {reason}"),
                last_error: Some(reason.clone()),
                ..unfolded_row(served)
            },
        });
        let rows = Vec::from_iter(rows);

        // A partition without events does not hold back the watermark of a fold.
        let watermarks = rows.iter().filter_map(|row| Some((row.watermark?, row.partition)));
        let held_by = watermarks.min().map(|(_, partition)| (name.clone(), partition));
        rows.into_iter().map(|row| ViewRow { held_by: held_by.clone(), ..row }).collect()
    }

    pub(super) fn rows_of_quarantine(&self) -> Result<Vec<QuarantineRow>, HostError> {
        let mut rows = Vec::new();
        for (name, entry) in self.views.all().iter() {
            if let Some(dataflows) = &self.dataflows {
                let View { id, definition, .. } = &*entry.current.view;
                let id = if definition.options.dataflow {
                    *id
                } else {
                    id.with_companion(Companion::Rows)
                };
                let found = dataflows.quarantine(id, QUARANTINE_ROWS_MAX);
                rows.extend(found.map_err(unavailable)?.into_iter().map(|(reason, count)| {
                    QuarantineRow {
                        view: name.clone(),
                        stream: entry.current.view.definition.reads.join(", "),
                        partition: PartitionNumber(0),
                        offset: Offset::ZERO,
                        reason,
                        event: format!("{{\"rows\":{count}}}"),
                    }
                }));
            }
            let stream = entry.current.compiled.as_ref().ok().and_then(|c| c.maintained());
            let Some(stream) = stream.map(|m| m.stream.definition.name.clone()) else { continue };
            let found = self.quarantine_of(&entry.current)?;
            rows.extend(found.into_iter().map(|(partition, event)| QuarantineRow {
                view: name.clone(),
                stream: stream.clone(),
                partition,
                offset: event.offset,
                reason: event.reason,
                event: String::from_utf8_lossy(&event.event).into_owned(),
            }));
        }
        Ok(rows)
    }

    /// Returns the newest quarantined events of each partition, ordered by partition and offset.
    fn quarantine_of(
        &self,
        served: &ServedView,
    ) -> Result<Vec<(PartitionNumber, QuarantinedEvent)>, HostError> {
        let mut events: BTreeMap<PartitionNumber, BTreeMap<Offset, QuarantinedEvent>> =
            BTreeMap::new();
        // Read memory first, so that an event flushed in between is found in the store.
        for part in served.running() {
            let unstored = part.quarantined_unstored(QUARANTINE_ROWS_MAX).into_iter();
            let here = events.entry(part.partition()).or_default();
            here.extend(unstored.map(|event| (event.offset, event)));
        }
        let stored = self.store.views().quarantine(served.view.id, QUARANTINE_ROWS_MAX);
        for row in stored.map_err(unavailable)? {
            events.entry(row.place.partition).or_default().insert(row.event.offset, row.event);
        }
        let newest = events.into_iter().flat_map(|(partition, events)| {
            let older = events.len().saturating_sub(QUARANTINE_ROWS_MAX);
            events.into_values().skip(older).map(move |event| (partition, event))
        });
        Ok(newest.collect())
    }
}

fn merge_of(maintained: &Maintained, selection: &Selection) -> Result<Merge, HostError> {
    let definition = Arc::clone(&maintained.definition);
    let merge =
        if maintained.disjoint { Merge::disjoint(definition) } else { Merge::new(definition) };
    Ok(merge.map_err(finish_error)?.selecting(selection))
}

/// Checks that a read has reached `ends`, and for an `as of` read that it has not passed them.
fn check_frontier(
    view: &View,
    frontier: &Frontier,
    ends: &[Offset],
    freshness: &Freshness,
) -> Result<(), ViewPartitionError> {
    let is_read = |(stream, _): &(StreamId, Frontier)| Some(*stream) == view.definition.folds;
    let is_exact = matches!(freshness, Freshness::AsOf(named) if named.iter().any(is_read));
    for ((partition, next), end) in frontier.0.iter().zip(ends) {
        if next < end {
            // The view partition was reopened during the read and is replaying events.
            let reason = format!("view \"{}\" is behind; try again", view.definition.name);
            return Err(ViewPartitionError::Moved { reason });
        }
        if is_exact && next != end {
            return Err(as_of_error(&view.definition.name, *partition, *end).into());
        }
    }
    Ok(())
}

/// Finishes the groups of views on the blocking pool.
pub(super) async fn finish_all(all: Vec<Gathered>) -> Result<Vec<ViewRead>, HostError> {
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let finished = move || all.into_iter().map(finish).collect::<Result<Vec<_>, _>>();
    tokio::task::spawn_blocking(finished).await.map_err(unavailable)?
}

fn finish(gathered: Gathered) -> Result<ViewRead, HostError> {
    let Gathered { groups, frontier, quarantined, .. } = gathered;
    Ok(ViewRead { groups: groups.finish_in_parts().map_err(finish_error)?, frontier, quarantined })
}

fn finish_group(
    read: &GroupLookup,
    gathered: Gathered,
    is_disjoint: bool,
) -> Result<GroupRead, HostError> {
    let Gathered { groups, frontier, quarantined, .. } = gathered;
    let aggregates = read.finish(groups, is_disjoint).map_err(finish_error)?;
    Ok(GroupRead { aggregates, frontier, quarantined })
}

/// True if the read is cheaper than a handoff to the blocking pool.
fn is_short(served: &ServedView, keys: &Keys) -> bool {
    match keys {
        Keys::These(keys) => keys.len() <= INLINE_KEYS_MAX,
        Keys::All | Keys::Range(_) => {
            let progress = served.running().map(|part| part.progress());
            let looked_at =
                progress.map(|found| match found.resident_groups as u64 == found.groups {
                    true => found.resident_bytes,
                    false => usize::MAX,
                });
            looked_at.fold(0, usize::saturating_add) <= INLINE_BYTES_MAX
        }
    }
}

/// Returns the incrementally maintained part of a view's plan.
fn maintained(served: &ServedView) -> Result<&Maintained, HostError> {
    let name = &served.view.definition.name;
    let unavailable =
        |reason: &String| HostError::Unavailable { reason: format!("view \"{name}\": {reason}") };
    let compiled = served.compiled.as_ref().map_err(unavailable)?;
    compiled.maintained().ok_or_else(|| HostError::Invalid {
        reason: format!("view \"{name}\" is not maintained from a stream"),
    })
}

fn finish_error(error: impl std::fmt::Display) -> HostError {
    HostError::Invalid { reason: error.to_string() }
}

fn unavailable(error: impl std::fmt::Display) -> HostError {
    HostError::Unavailable { reason: error.to_string() }
}

fn as_of_error(view: &str, partition: PartitionNumber, end: Offset) -> HostError {
    HostError::OutOfRange {
        reason: format!(
            "view \"{view}\" has passed offset {end} of partition {partition} and keeps no older \
             results; run its query on the stream as of that frontier"
        ),
    }
}

fn unfolded_row(served: &ServedView) -> ViewRow {
    let broken = served.compiled.as_ref().err();
    ViewRow {
        state: broken.map_or("serving".into(), |reason| format!("parked: {reason}")),
        last_error: broken.cloned(),
        is_outdated: served.compiled.as_ref().is_ok_and(|compiled| compiled.is_outdated()),
        ..blank_row(&served.view)
    }
}

fn blank_row(view: &View) -> ViewRow {
    ViewRow {
        view: view.definition.name.clone(),
        stream: None,
        partition: PartitionNumber(0),
        state: "serving".into(),
        next_offset: Offset::ZERO,
        lag_events: 0,
        lag: Duration::ZERO,
        groups: 0,
        state_bytes: 0,
        folded: 0,
        filtered: 0,
        expired: 0,
        quarantined: 0,
        watermark: None,
        held_by: None,
        last_error: None,
        id: view.id.0,
        time_zone: view.definition.dialect.time_zone().into(),
        is_outdated: false,
        is_suspect: false,
    }
}

fn part_row(
    served: &ServedView,
    part: &ViewPart,
    stream: &str,
    source: Option<&ServedStream>,
    now: Time,
) -> ViewRow {
    let (status, progress) = (part.status(), part.progress());
    let log = source.and_then(|source| source.partitions[part.partition().0 as usize].log());
    let view = log.map(|log| log.view());
    let end = view.as_ref().map_or(progress.next, |view| view.end);
    let lag_events = end.0.saturating_sub(progress.next.0);
    let waiting = view.as_ref().and_then(|view| view.appended_at(progress.next));
    let lag = waiting.map_or(Duration::ZERO, |since| now.since(since));
    let (state, last_error) = match &status.condition {
        Condition::Building | Condition::TakingOver => ("building".to_string(), None),
        Condition::Serving => ("serving".to_string(), None),
        Condition::Stopped => ("stopped".to_string(), None),
        Condition::Parked { reason } => (format!("parked: {reason}"), Some(reason.clone())),
    };
    ViewRow {
        stream: Some(stream.into()),
        partition: part.partition(),
        state,
        next_offset: progress.next,
        lag_events,
        lag,
        groups: progress.groups,
        state_bytes: progress.resident_bytes as u64,
        folded: progress.counts.folded,
        filtered: progress.counts.filtered,
        expired: progress.counts.expired,
        quarantined: progress.counts.quarantined,
        watermark: progress.watermark.map(Time),
        last_error,
        ..unfolded_row(served)
    }
}
