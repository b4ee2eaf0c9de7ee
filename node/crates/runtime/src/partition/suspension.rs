//! Suspends appends when a stream must survive the loss of a zone or region but replicas are
//! reachable in only one.
//!
//! Appends first wait briefly, because a restarting node returns soon. After that they are rejected
//! immediately, with an error that names the missing nodes, until the site is back.
//! [`alluvium_core::replica::Sites`] decides whether the goal is met.

use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::meta::locality::sites;
use alluvium_core::replica::{Input, Sites};
use alluvium_core::stream::Survive;

use super::PartitionActor;
use crate::cluster::survival;
use crate::error::AppendError;

/// The time appends wait: longer than a node restart, shorter than callers' timeouts.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// A partition's suspension state.
#[derive(Debug, Default)]
pub struct Suspension {
    since: Option<Stopwatch>,
    /// The sites last passed to the replica.
    told: Sites,
}

impl PartitionActor {
    /// Passes the nodes' sites to the replica when they have changed.
    pub(super) fn update_sites(&mut self) {
        let survive = self.stream.definition.survive;
        if survive == Survive::Node {
            return;
        }
        let sites = sites(survive, &self.peers.cluster().known().members);
        if self.suspension.told != sites {
            self.suspension.told = sites.clone();
            self.step(Input::Sites(sites));
        }
    }

    /// True if appends cannot be acknowledged now. Also rejects the pending appends once the
    /// suspension has lasted too long.
    pub(super) fn is_suspended(&mut self) -> bool {
        if !self.shell.is_suspended() {
            self.suspension.since = None;
            return false;
        }
        let since = *self.suspension.since.get_or_insert_with(Stopwatch::start);
        let late = WAIT_MAX < since.elapsed();
        let refused = if late { self.appends.take_pending() } else { Default::default() };
        if !refused.is_empty() {
            let reason = self.missing_sites();
            for part in refused {
                // The caller may have gone away.
                let _ = part.reply.send(Err(AppendError::Suspended { reason: reason.clone() }));
            }
        }
        true
    }

    /// Describes the missing sites for an error message.
    pub(super) fn missing_sites(&self) -> String {
        let known = self.peers.cluster().known();
        let progress = self.shell.progress();
        let voters = self.shell.members().voters;
        let reached = |node| progress.iter().any(|it| it.node == node && it.active);
        let survive = self.stream.definition.survive;
        let missing = survival::missing(survive, &voters, &known.members, reached);
        // Enough sites are reachable, but the replicas in one of them have not caught up.
        missing.unwrap_or_else(|| {
            format!("survive = '{}': a copy has yet to catch up", survive.name())
        })
    }
}
