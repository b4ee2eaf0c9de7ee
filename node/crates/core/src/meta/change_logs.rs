//! The command that gives a view a [change log](crate::change_log), alters it or removes it.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! name text | log: optional (id u64 | history u64 | renewed_at i64)
//! ```

use std::time::Duration;

use super::outcome::MetaOutcome;
use super::view_codec::{decode_change_log, encode_change_log};
use super::views::Views;
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::ViewId;
use crate::view::{ChangeLog, OPTION_DURATION_MAX, View};

/// Sets the change log of a view's generations that are dataflows. They keep their state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetChangeLog {
    /// The view's name.
    pub name: String,
    /// The log, or `None` to remove it.
    pub log: Option<ChangeLog>,
}

impl SetChangeLog {
    /// Returns the command that removes an implicit log, unless that is renewed first. It is the
    /// log with a history of zero.
    #[must_use]
    pub fn expire(name: String, log: ChangeLog) -> SetChangeLog {
        SetChangeLog { name, log: Some(ChangeLog { history: Duration::ZERO, ..log }) }
    }

    pub(super) fn apply(self, views: &mut Views) -> MetaOutcome {
        if self.log.is_some_and(|log| OPTION_DURATION_MAX < log.history) {
            let reason =
                format!("history of view \"{}\" is longer than a thousand years", self.name);
            return MetaOutcome::Invalid { reason };
        }
        let concerns =
            |view: &View| view.definition.name == self.name && view.definition.materialized;
        if !views.generations().any(concerns) {
            return MetaOutcome::ViewUnknown { name: self.name };
        }

        let after = |view: &View| self.log_after(view.id, view.definition.options.change_log);
        views.change_each(
            |view| concerns(view) && after(view) != view.definition.options.change_log,
            |view| view.definition.options.change_log = after(view),
        );
        MetaOutcome::ViewAltered
    }

    /// Returns the log that a generation has after the command.
    fn log_after(&self, generation: ViewId, present: Option<ChangeLog>) -> Option<ChangeLog> {
        let Some(log) = self.log.filter(|log| log.is_implicit()) else { return self.log };

        // An implicit log is for one generation, and yields to any other, and to a later renewal.
        let applies = match present {
            None => log == ChangeLog::implicit(generation, log.history, log.renewed_at),
            Some(present) => present.id == log.id && present.renewed_at <= log.renewed_at,
        };
        if applies { self.log.filter(|log| !log.history.is_zero()) } else { present }
    }

    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.text(&self.name);
        writer.flag(self.log.is_some());
        if let Some(log) = self.log {
            encode_change_log(writer, log);
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<SetChangeLog, Malformed> {
        let name = reader.text()?.to_owned();
        let log = if reader.flag()? { Some(decode_change_log(reader)?) } else { None };
        Ok(SetChangeLog { name, log })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Time;

    #[test]
    fn an_expiry_yields_to_a_renewal_and_to_a_declared_log() {
        let (view, history) = (ViewId(7), Duration::from_secs(9));
        let [old, renewed] = [1, 2].map(|time| ChangeLog::implicit(view, history, Time(time)));
        let declared = ChangeLog::declared(ChangeLog::FIRST_DECLARED_ID, history);
        let before = [None, Some(old), Some(renewed), Some(declared)];

        let expiry = SetChangeLog::expire("v".into(), old);
        let after = before.map(|log| expiry.log_after(view, log));
        assert_eq!(after, [None, None, Some(renewed), Some(declared)]);

        let renewal = SetChangeLog { name: "v".into(), log: Some(renewed) };
        let after = before.map(|log| renewal.log_after(view, log));
        assert_eq!(after, [renewed, renewed, renewed, declared].map(Some));
        assert_eq!(renewal.log_after(ViewId(8), None), None);
    }
}
