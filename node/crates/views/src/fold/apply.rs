//! Applies evaluated rows to their groups.

use arrow::array::RecordBatch;

use super::error::FoldError;
use super::evaluate::EvaluatedBatch;
use super::state::ViewState;
use super::stored::StoredGroups;
use super::watermark::Marks;
use crate::aggregate::StateError;

impl ViewState {
    /// Folds rows that start at the next offset. If a state would exceed its size limit, returns
    /// that error and changes nothing.
    pub(super) fn apply(
        &mut self,
        rows: &RecordBatch,
        batch: EvaluatedBatch,
        stored: &dyn StoredGroups,
        careful: bool,
    ) -> Result<Option<StateError>, FoldError> {
        let matched = batch.rows;
        let definition = &self.layout.definition;
        // Without retention a watermark drops nothing, so filtered rows may close windows.
        let newest = if definition.options.retention.is_none() && matched < rows.num_rows() {
            Marks::of(definition, rows).after(self.row.newest)
        } else {
            batch.marks.after(self.row.newest)
        };
        let mut batch = self.without_expired(batch, newest)?;
        if self.sessions.are_fixed {
            batch = self.within_sessions(batch, stored)?;
        }
        let failed = if self.layout.session_gap().is_some() {
            self.apply_sessions(&batch, stored)?
        } else {
            self.apply_groups(&batch, stored, careful)?
        };
        if failed.is_some() {
            return Ok(failed);
        }
        let counts = &mut self.row.counts;
        counts.filtered += (rows.num_rows() - matched) as u64;
        counts.expired += (matched - batch.rows) as u64;
        counts.folded += batch.rows as u64;
        self.row.newest = newest;
        self.row.next = self.row.next.advance(rows.num_rows() as u64);
        Ok(None)
    }

    fn apply_groups(
        &mut self,
        batch: &EvaluatedBatch,
        stored: &dyn StoredGroups,
        careful: bool,
    ) -> Result<Option<StateError>, FoldError> {
        let keys = self.layout.codec.encode(&batch.groups, batch.rows)?;
        let known = self.resident.slots.len();
        let mut slots = Vec::new();
        self.resident.intern(&keys, &mut slots, self.clock);
        self.load(known, stored)?;
        if let Some(error) = self.update(&slots, batch, careful)? {
            return Ok(Some(error));
        }
        let first = self.row.next.0;
        for (row, &slot) in slots.iter().enumerate() {
            self.touch(slot, first + batch.place(row) as u64);
        }
        Ok(None)
    }

    /// Loads the stored states of the groups in slots `first..`.
    fn load(&mut self, first: usize, stored: &dyn StoredGroups) -> Result<(), FoldError> {
        if self.non_resident == 0 || first == self.resident.slots.len() {
            return Ok(());
        }
        #[cfg(test)]
        if self.fault == Some(super::tests::Fault::ForgetStored) {
            return Ok(());
        }
        let slots: Vec<u32> = (0..).take(self.resident.slots.len()).skip(first).collect();
        let mut bytes = Vec::new();
        let ends: Vec<usize> = slots
            .iter()
            .map(|&slot| {
                self.resident.table.key(slot, &mut bytes);
                bytes.len()
            })
            .collect();
        let starts = std::iter::once(0).chain(ends.iter().copied());
        let keys: Vec<&[u8]> = starts.zip(&ends).map(|(start, &end)| &bytes[start..end]).collect();
        let values = stored.get(&keys)?;
        for ((slot, key), value) in slots.into_iter().zip(keys).zip(values) {
            if let Some(value) = value {
                self.resident.load(slot, key, &value)?;
                self.non_resident -= 1;
            }
        }
        Ok(())
    }

    /// Updates the states atomically: with all rows or with none.
    fn update(
        &mut self,
        slots: &[u32],
        batch: &EvaluatedBatch,
        careful: bool,
    ) -> Result<Option<StateError>, FoldError> {
        let filters = &batch.filters;
        let mut each = self.resident.states.iter().enumerate();
        let has_capacity = each.all(|(number, states)| {
            states.has_capacity(slots, &batch.arguments[number], filters[number].as_ref())
        });
        let mut copies = None;
        if !has_capacity {
            let mut touched = slots.to_vec();
            touched.sort_unstable();
            touched.dedup();
            if careful {
                if let Some(error) = self.dry_run(&touched, slots, batch)? {
                    return Ok(Some(error));
                }
            } else {
                copies = Some((self.resident.copy(&touched), touched));
            }
        }
        for (number, states) in self.resident.states.iter_mut().enumerate() {
            let filter = filters[number].as_ref();
            if let Err(error) = states.update(slots, &batch.arguments[number], filter) {
                let Some((copies, touched)) = copies else { return Err(error.into()) };
                self.resident.replace(&touched, copies)?;
                self.dirty = self.resident.dirty();
                return Ok(Some(error));
            }
        }
        Ok(None)
    }

    /// Tries the update on copies of the groups and returns its error, if any.
    fn dry_run(
        &self,
        touched: &[u32],
        slots: &[u32],
        batch: &EvaluatedBatch,
    ) -> Result<Option<StateError>, FoldError> {
        let place = |slot: &u32| touched.binary_search(slot).expect("every slot is among them");
        let places: Vec<u32> =
            slots.iter().map(|slot| u32::try_from(place(slot)).expect("fewer slots")).collect();
        let mut scratch = self.layout.states()?;
        let mut bytes = Vec::new();
        for (number, (scratch, states)) in scratch.iter_mut().zip(&self.resident.states).enumerate()
        {
            scratch.resize(touched.len());
            for (place, &slot) in (0..).zip(touched) {
                bytes.clear();
                states.encode(slot, &mut bytes);
                scratch.merge(place, &mut bytes.as_slice())?;
            }
            let filter = batch.filters[number].as_ref();
            if let Err(error) = scratch.update(&places, &batch.arguments[number], filter) {
                return Ok(Some(error));
            }
        }
        Ok(None)
    }
}
