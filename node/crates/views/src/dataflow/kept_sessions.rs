//! Gives the rows of a former result the last times of their sessions, which tell when the
//! [successor](super::succession) can free them.

use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_core::time::Time;
use arrow::array::{AsArray, TimestampMicrosecondArray};
use arrow::datatypes::{SchemaRef, TimestampMicrosecondType};

use super::changes::Changes;
use super::codec::{KeyCodec, ascending};
use super::context::StepError;
use super::kept::KeptSessions;
use super::state::Space;
use super::succession::GraphState;

impl KeptSessions {
    /// Appends the last time to rows of the former result, which then have this schema. A session
    /// that was freed gets the latest time that is final at the former `horizon`.
    pub(super) fn with_last_times(
        &self,
        former: GraphState<'_>,
        horizon: Option<Time>,
        result: Changes,
        schema: &SchemaRef,
    ) -> Result<Changes, StepError> {
        let columns = &former.graph.nodes[self.group].schema;
        let last = self.keys.len();
        let keys = Vec::from_iter(self.keys.iter().map(|key| Arc::clone(result.rows.column(*key))));
        let prefixes = KeyCodec::new(columns, ascending(0..last))?.encode_columns(&keys)?;
        let whole_keys = KeyCodec::new(columns, ascending(0..=last))?;
        let final_time = horizon.map(|it| it.0.saturating_sub(self.lag).saturating_sub(1));

        // The key of an open session ends with its last time.
        let groups = Space::new(former.stored, self.group as u16, 0);
        let mut times = Vec::with_capacity(result.len());
        for row in 0..result.len() {
            let mut found = None;
            groups.scan(prefixes.get(row), &mut |key, _| {
                found = Some(key.to_vec());
                ControlFlow::Break(())
            })?;
            let decoded = whole_keys.decode(found.as_deref().into_iter())?;
            let time = decoded[last].as_primitive::<TimestampMicrosecondType>().iter().next();
            times.push(time.unwrap_or(final_time));
        }

        let data_type = columns.field(last).data_type().clone();
        let mut all = result.rows.columns().to_vec();
        all.push(Arc::new(TimestampMicrosecondArray::from(times).with_data_type(data_type)));
        Ok(Changes::of(schema, all, result.weights)?)
    }
}
