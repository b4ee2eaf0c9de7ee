//! Finds the step of a log after which a subscription begins.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{Offset, ViewId};
use alluvium_core::stream::Frontier;
use alluvium_dataflow::maintainer::ends;
use alluvium_dataflow::request::includes;
use alluvium_dataflow::routing::Key;
use alluvium_query::change_records::{EncodedRows, Step};
use alluvium_query::host::Freshness;
use alluvium_query::{Followed, PinnedLog, SqlError};
use alluvium_runtime::ingest::streams::ServedStream;
use futures::TryStreamExt;
use xxhash_rust::xxh3::xxh3_128;

use super::tail::Position;
use super::{LoggedView, PARTITION, engine, implicit};
use crate::node::Node;
use crate::view::replays::Turn;
use crate::view::row_sender::{End, RowSender};
use crate::view::{Begin, ViewAccessError};

/// The longest wait for a log that does not grow, although its view has caught up.
const STALL_MAX: Duration = Duration::from_secs(60);

/// The wait after which the view itself is read, to learn whether it is the cause.
const PROBE_DELAY: Duration = Duration::from_secs(1);

/// The bounds of the pause between two looks at the log, unless a look takes longer.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The steps that can be older than a subscriber: the last one, and one that is being appended.
const EARLIER_STEPS: usize = 2;

/// The step after which a subscription begins.
pub(super) struct Start {
    pub log: Arc<ServedStream>,
    pub records: PinnedLog,
    pub step: Step,
}

/// The search of one subscriber.
pub(super) struct Search<'a> {
    pub node: &'a Node,
    pub view: &'a LoggedView,
    pub sender: &'a RowSender<'a>,
    pub key: Option<&'a Key>,
}

impl Search<'_> {
    pub async fn find(&self, from: &Begin) -> Result<Start, End> {
        let Begin::Frontier { frontier, view: number, .. } = from else {
            return self.find_present().await;
        };
        if !self.view.log.is_implicit() || number.is_some_and(implicit::is_position) {
            return self.find_earlier(frontier, *number).await;
        }

        // A frontier from before the log serves only if nothing has changed since.
        if number.is_some_and(|generation| generation != self.view.rows.id()) {
            return Err(self.replaced());
        }
        let start = self.find_present().await?;
        let is_unchanged = start.step.mark.inputs.values().eq([frontier])
            && self.view.has_rows_by_frontier(self.node);
        if is_unchanged { Ok(start) } else { Err(self.sender.forgotten()) }
    }

    /// Waits for a step that includes all acknowledged events, and has followed the clock.
    async fn find_present(&self) -> Result<Start, End> {
        let caught_up = OnceLock::new();
        tokio::select! {
            start = Box::pin(self.await_step(&caught_up)) => start,
            Err(error) = Box::pin(self.probe(&caught_up)) => Err(error.into()),
        }
    }

    /// Starts a stopwatch once the view has caught up. Fails with the cause if it is parked.
    async fn probe(&self, caught_up: &OnceLock<Stopwatch>) -> Result<!, SqlError> {
        loop {
            tokio::time::sleep(PROBE_DELAY).await;
            let rows = self.view.present(self.node)?.rows;
            match engine(self.node).follow_key(&rows, self.key).await {
                Ok(_) => break,
                Err(error) if rows.id() == self.view.present(self.node)?.rows.id() => {
                    return Err(error);
                }
                // The view has got another generation meanwhile.
                Err(_) => {}
            }
        }
        caught_up.get_or_init(Stopwatch::start);
        std::future::pending().await
    }

    async fn await_step(&self, caught_up: &OnceLock<Stopwatch>) -> Result<Start, End> {
        let engine = engine(self.node);
        let stream = self.view.log.stream_name();
        let mut seen = BTreeSet::new();
        let mut floor = None;
        let waited = Stopwatch::start();
        let (mut end, mut grown) = (Offset::ZERO, Stopwatch::start());
        while caught_up.get().is_none_or(|it| it.elapsed().min(grown.elapsed()) < STALL_MAX) {
            // The view may get another generation meanwhile, which can read other streams.
            let view = self.view.present(self.node).map_err(|_| self.sender.ended())?;
            if view.codec.layout() != self.view.codec.layout() || !self.accepts(view.rows.id()) {
                return Err(self.sender.ended());
            }
            if floor.as_ref().is_none_or(|(generation, _)| *generation != view.rows.id()) {
                let inputs = view.rows.streams();
                let pins = engine.host().pin_together(inputs, &Freshness::Linearizable).await;
                let each = inputs.iter().zip(pins.map_err(SqlError::from)?);
                floor =
                    Some((view.rows.id(), each.map(|(it, pins)| (it.id, ends(&pins))).collect()));
            }

            let mut pause = waited.elapsed().clamp(PAUSE_MIN, PAUSE_MAX);
            if let Some(log) = self.node.streams.get(&stream) {
                let records = engine.pin_log(&log.stream, None).await?;

                // The search for the last mark reads all of an unfinished step.
                let look = Stopwatch::start();
                let step = records.last_step().await?;
                pause = pause.max(look.elapsed());
                if let Some(step) = step
                    && view.matches(&step.mark, step.layout)
                    && let Some((_, floor)) = &floor
                    && includes(&step.mark.inputs, floor)
                {
                    // A step that was computed after the subscriber's arrival has its time too.
                    seen.insert(step.end);
                    let is_new = !includes(floor, &step.mark.inputs) || EARLIER_STEPS < seen.len();
                    if is_new || Box::pin(self.follows_clock(&view, &records, &step)).await? {
                        return Ok(Start { log, records, step });
                    }
                }
                if end < records.offsets().end {
                    (end, grown) = (records.offsets().end, Stopwatch::start());
                }
            }
            tokio::time::sleep(pause).await;
        }
        let reason = format!(
            "the change log of view \"{}\" has not caught up; see system.views and `alluvium \
             status`, and try again",
            self.view.name
        );
        Err(SqlError::unavailable(reason).into())
    }

    /// Returns false if the time has changed the subscriber's rows since a step.
    ///
    /// A log gets no step while its rows stay the same, so an old step may be current or not. The
    /// rows of the view decide that.
    async fn follows_clock(
        &self,
        view: &LoggedView,
        records: &PinnedLog,
        step: &Step,
    ) -> Result<bool, SqlError> {
        if !view.rows.reads_time() {
            return Ok(true);
        }
        let Followed { mut snapshot, updates, .. } =
            engine(self.node).follow_key(&view.rows, self.key).await?;
        drop(updates);

        let _turn = Turn::take().await;
        let mut difference = 0_u128;
        while let Some(rows) = snapshot.try_next().await? {
            let rows = view.codec.encode(&rows, vec![-1; rows.num_rows()])?;
            difference = difference.wrapping_add(self.digest(rows)?);
        }
        let mut terms = records.terms(step.clone(), &view.rows, self.key).await?;
        while let Some(rows) = terms.try_next().await? {
            difference = difference.wrapping_add(self.digest(rows)?);
        }
        Ok(difference == 0)
    }

    /// Returns the weighted sum of the hashes of the rows that have the subscriber's key.
    fn digest(&self, mut rows: EncodedRows) -> Result<u128, SqlError> {
        if let Some(key) = self.key {
            rows = rows.filter(&key.matches(&self.view.codec.decode(&rows)?.rows)?)?;
        }
        let weights = rows.weights.values().iter().map(|it| i128::from(*it).cast_unsigned());
        let terms = rows.data.iter().flatten().zip(weights);
        Ok(terms
            .map(|(row, weight)| xxh3_128(row).wrapping_mul(weight))
            .fold(0, u128::wrapping_add))
    }

    /// Finds the step whose frontier the subscriber has.
    async fn find_earlier(&self, frontier: &Frontier, epoch: Option<ViewId>) -> Result<Start, End> {
        let Some(epoch) = epoch else {
            let reason = "the frontier lacks the number after its @; pass it as it was sent".into();
            return Err(End::Failed(ViewAccessError::Invalid { reason }));
        };
        let log = self.node.appends.stream(&self.view.log.stream_name()).await;
        let is_implicit = self.view.log.is_implicit();
        let log = match log {
            // The frontier is of an earlier log, and this subscriber has just asked for a new one.
            Err(_) if is_implicit && self.node.availability().is_ok() => {
                return Err(self.replaced());
            }
            log => log.map_err(SqlError::unavailable)?,
        };
        let records = engine(self.node).pin_log(&log.stream, None).await?;
        let offset = match is_implicit {
            true => implicit::offset_of(epoch, records.offsets().end),
            false => frontier.0.get(&PARTITION).copied(),
        };

        // A position that an implicit log has not trimmed, and yet lacks, is from another log.
        let is_trimmed = offset.is_some_and(|offset| offset <= records.offsets().start);
        let unknown =
            || if is_implicit && !is_trimmed { self.replaced() } else { self.sender.forgotten() };
        let records = records.before(offset.ok_or_else(unknown)?);
        let step = records.last_step().await?.filter(|step| {
            self.view.shown(Position::of(step), &step.mark.inputs) == (frontier.clone(), epoch)
        });
        let step = step.ok_or_else(unknown)?;
        if step.layout != self.view.codec.layout()
            || is_implicit && !step.mark.generation.is_some_and(|found| self.accepts(found))
        {
            return Err(self.replaced());
        }
        Ok(Start { log, records, step })
    }

    fn accepts(&self, generation: ViewId) -> bool {
        super::spans(self.node, self.view.log, [self.view.rows.id(), generation])
    }

    fn replaced(&self) -> End {
        End::Failed(ViewAccessError::Replaced { view: self.view.name.clone() })
    }
}
