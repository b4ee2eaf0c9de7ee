//! Chooses the node that runs a source or sink.
//!
//! The choice depends only on the catalog, so all nodes agree on it. It uses rendezvous hashing: a
//! node that comes or goes changes the choice only where it ranks first, and needs no command.
//!
//! The catalog is slow to mark a node as dead, because that also moves views and ends holds. For
//! the time until then, the leader of the meta group names a [stand-in](crate::foreign::StandIn).

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{ForeignChange, ForeignCommand, Member, Meta, MetaCommand};
use crate::foreign::ForeignObject;
use crate::ids::NodeId;

/// The most stand-ins that change in one round of the leader, whose other commands must not wait.
const CHANGES_MAX: usize = 256;

/// Returns the member that runs a source or sink, unless that is paused.
#[must_use]
pub fn runner(link: &ForeignObject, members: &BTreeMap<NodeId, Member>) -> Option<NodeId> {
    let stand_in = link.stand_in.node.filter(|node| members.get(node).is_some_and(is_live));
    stand_in.or_else(|| first_choice(link.id, members.values()))
}

/// Returns the live member that ranks first for the source or sink with this id. One that is
/// draining or leaving does so only if no active member is alive.
///
/// Nodes of different releases must agree, so a change to the ranking needs a cluster version.
#[must_use]
pub fn first_choice<'a>(link: u64, members: impl Iterator<Item = &'a Member>) -> Option<NodeId> {
    let best = members.filter(|member| is_live(member)).max_by_key(|member| {
        let score = xxh3_64_with_seed(&member.node.0.to_le_bytes(), link);
        (member.accepts_replicas(), score)
    });
    best.map(|member| member.node)
}

/// Returns the commands that name stand-ins for the `absent` nodes, and withdraw all others.
#[must_use]
pub fn due_stand_ins(meta: &Meta, absent: &BTreeSet<NodeId>) -> Vec<MetaCommand> {
    let members = meta.members();
    let mut commands = Vec::new();
    for link in meta.foreign().values().filter(|object| object.definition.link().is_some()) {
        // The stand-in is the node that will rank first once the absent ones are marked as dead.
        let usual = first_choice(link.id, members.values());
        let present = members.values().filter(|member| !absent.contains(&member.node));
        let wanted = first_choice(link.id, present).filter(|node| Some(*node) != usual);
        if wanted != link.stand_in.node {
            let change = ForeignChange::StandIn(link.definition.kind(), wanted);
            commands.push(MetaCommand::Foreign(ForeignCommand { name: link.name.clone(), change }));
        }
    }
    commands.truncate(CHANGES_MAX);
    commands
}

fn is_live(member: &Member) -> bool {
    member.is_member() && member.alive
}
