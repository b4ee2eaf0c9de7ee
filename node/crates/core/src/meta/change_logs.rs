//! The command that gives a view a [change log](crate::change_log), alters it or removes it.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! name text | log: optional (id u64 | history u64)
//! ```

use super::outcome::MetaOutcome;
use super::view_codec::{decode_change_log, encode_change_log};
use super::views::Views;
use crate::codec::{Malformed, Reader, Writer};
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

        // An implicit log is for one generation, and yields to any that it has got meanwhile.
        let implicit = self.log.filter(|log| log.is_implicit());
        let concerns = |view: &View| {
            let is_its_own = |log: ChangeLog| {
                view.definition.options.change_log.is_none()
                    && log == ChangeLog::implicit(view.id, log.history)
            };
            concerns(view) && implicit.is_none_or(is_its_own)
        };
        views.change_each(concerns, |view| view.definition.options.change_log = self.log);
        MetaOutcome::ViewAltered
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
