//! Decides which streams may hold events of a release before cluster version 4.
//!
//! Such events are [exempt](crate::partition::retention::Exempt) from the bound on event times. No
//! segment says which release wrote it, so the catalog is the only evidence. It is evaluated afresh
//! until the cluster version reaches [`RETENTION_EXEMPTIONS`], and stored by the command that
//! raises it. The owner of each partition of those streams then records where the events end.

use super::access::AUDIT;
use super::catalog::Meta;
use super::outcome::MetaOutcome;
use super::version::{KEEPS_HISTORY, RETENTION_EXEMPTIONS, VIEW_BINDINGS};
use crate::ids::StreamId;
use crate::time::Time;
use crate::view::Dialect;

impl Meta {
    /// Returns the newest stream that may have exempt events. Any older stream may have some too.
    #[must_use]
    pub fn last_exempt_stream(&self) -> Option<StreamId> {
        if RETENTION_EXEMPTIONS <= self.cluster_version() {
            return self.last_exempt_stream;
        }
        let upgraded_by = self.upgraded_by()?;
        // The nodes date audit events themselves, and never ahead.
        let exempt = self.stored_streams().filter(|stream| {
            let definition = &stream.definition;
            definition.event_time.is_some()
                && definition.name != AUDIT
                && stream.created_at <= upgraded_by
        });
        exempt.map(|stream| stream.id).max()
    }

    /// Returns true if raising the cluster version to `version` would lose the evidence.
    pub(super) fn would_lose_exemptions(&self, version: u32) -> bool {
        self.cluster_version() < KEEPS_HISTORY
            && (KEEPS_HISTORY..RETENTION_EXEMPTIONS).contains(&version)
            && self.last_exempt_stream().is_some()
    }

    /// Raises the cluster version, and stores the evidence as soon as all members can read it.
    pub(super) fn raise_version(&mut self, version: u32) -> MetaOutcome {
        let last = self.last_exempt_stream();
        let last_view = self.last_unbound_view();
        let outcome = self.members.raise_version(version);
        if RETENTION_EXEMPTIONS <= self.cluster_version() {
            self.last_exempt_stream = last;
        }
        if VIEW_BINDINGS <= self.cluster_version() {
            self.last_unbound_view = last_view;
        }
        outcome
    }

    /// Returns a time by which the cluster had left the older release, or `None` if nothing
    /// suggests that it ever ran one.
    fn upgraded_by(&self) -> Option<Time> {
        let never = Time(i64::MAX);
        if self.cluster_version() < KEEPS_HISTORY {
            return Some(never);
        }
        // A release in between has raised the version. The older one knew only the original
        // dialect, which few views choose otherwise. In doubt, events are kept.
        let views = || self.views().values().map(|entry| &entry.current);
        views().find(|view| view.definition.dialect == Dialect::Original)?;
        let newer = views().filter(|view| view.definition.dialect != Dialect::Original);
        Some(newer.map(|view| view.created_at).min().unwrap_or(never))
    }
}
