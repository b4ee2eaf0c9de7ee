//! Implements `EMIT FINAL AFTER`, which sends a window to subscribers only once it is final.
//!
//! A group is held back until the watermark has passed the end of its window by the configured
//! delay. Meanwhile the frontier sent to the subscriber stays before the held change, so a
//! subscription that resumes from it sees that change again. A group may be delivered twice but is
//! never lost.

use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_core::ids::PartitionNumber;
use alluvium_core::stream::Frontier;
use alluvium_views::fold::{Definition, EvaluateError, WindowKind};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::datatypes::{DataType, TimeUnit, TimestampMicrosecondType};

use super::groups::{ViewGroups, cast, keep};
use super::idleness::Idleness;
use super::reader::GroupsChanged;

/// The pause between two looks at the clock, while no event arrives.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// The groups that one subscription is holding back.
#[derive(Debug)]
pub struct Finality {
    /// The index of the window among the group columns.
    window: usize,
    /// The event time from a window's start until it is final, in microseconds.
    after: i64,
    held: BTreeMap<Vec<u8>, Held>,
    idleness: Option<Idleness>,
}

#[derive(Debug)]
struct Held {
    final_at: i64,
    /// The frontier before the held change.
    before: Frontier,
}

impl Finality {
    /// Returns `None` if the view has no `EMIT FINAL AFTER`, and an error if its kind of window
    /// does not support the option.
    pub fn of(definition: &Definition) -> Result<Option<Finality>, &'static str> {
        let Some(after) = definition.options.emit_final_after else {
            return Ok(None);
        };
        let Some(window) = definition.window else {
            return Ok(None);
        };
        let size = match window.kind {
            WindowKind::Tumble { size }
            | WindowKind::Zoned { size }
            | WindowKind::Hop { size, .. } => size,
            WindowKind::Session { .. } => {
                return Err(
                    "uses EMIT FINAL, but a session's row does not show when the session is final",
                );
            }
        };
        let after = i64::try_from(after.as_micros()).unwrap_or(i64::MAX).saturating_add(size);
        let idleness = Idleness::of(&definition.options);
        Ok(Some(Finality { window: window.group, after, held: BTreeMap::new(), idleness }))
    }

    /// Returns the watermark after some changes, which silent partitions may no longer hold back.
    pub fn watermark(&mut self, changed: &GroupsChanged) -> Option<i64> {
        let Some(idleness) = &mut self.idleness else { return changed.watermark };
        let now = clock::now();
        idleness.observe(changed, now);
        idleness.watermark(now)
    }

    /// Completes once a held group has become final without an event.
    pub async fn until_idle(finality: Option<&Finality>) {
        let Some(Finality { held, idleness: Some(idleness), .. }) = finality else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(IDLE_INTERVAL).await;
            let watermark = idleness.watermark(clock::now());
            if held.values().any(|held| Some(held.final_at) <= watermark) {
                return;
            }
        }
    }

    /// Returns the groups that are final and holds back the rest. `before` is the frontier that
    /// precedes their changes.
    ///
    /// # Errors
    /// If the groups do not belong to this view.
    pub fn take(
        &mut self,
        view: &ViewGroups,
        groups: &RecordBatch,
        before: &Frontier,
        watermark: Option<i64>,
    ) -> Result<RecordBatch, EvaluateError> {
        let micros = DataType::Timestamp(TimeUnit::Microsecond, None);
        let starts: ArrayRef = cast(groups.column(self.window), &micros)?;
        let starts = starts.as_primitive::<TimestampMicrosecondType>();
        let mut is_final = Vec::with_capacity(groups.num_rows());
        for (row, key) in view.keys_of(groups)?.into_iter().enumerate() {
            // A group with a null time belongs to no window and is final at once.
            let final_at = match starts.is_null(row) {
                true => i64::MIN,
                false => starts.value(row).saturating_add(self.after),
            };
            let due = final_at == i64::MIN || watermark.is_some_and(|now| final_at <= now);
            is_final.push(Some(due));
            match due {
                true => self.held.remove(&key),
                false => {
                    let held = || Held { final_at, before: before.clone() };
                    self.held.entry(key).or_insert_with(held);
                    None
                }
            };
        }
        keep(groups, &BooleanArray::from(is_final))
    }

    /// Releases and returns the held keys that have become final.
    pub fn due(&mut self, watermark: Option<i64>) -> Vec<Vec<u8>> {
        let Some(now) = watermark else {
            return Vec::new();
        };
        let due = self.held.extract_if(.., |_, held| held.final_at <= now);
        due.map(|(key, _)| key).collect()
    }

    /// Stops holding groups that have been removed.
    pub fn forget(&mut self, keys: &[Vec<u8>]) {
        for key in keys {
            self.held.remove(key);
        }
    }

    /// Returns the frontier to report, given that all changes before `reached` are sent or held.
    pub fn sent(&self, reached: &Frontier) -> Frontier {
        let mut sent = reached.clone();
        for held in self.held.values() {
            for (partition, offset) in &mut sent.0 {
                *offset = (*offset).min(offset_of(&held.before, *partition));
            }
        }
        sent
    }
}

fn offset_of(frontier: &Frontier, partition: PartitionNumber) -> alluvium_core::ids::Offset {
    frontier.0.get(&partition).copied().unwrap_or_default()
}
