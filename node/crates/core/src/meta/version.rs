//! What may be proposed in a cluster of this version.
//!
//! While a cluster is upgraded, nodes of two releases share it. A command that the older one does
//! not know would stop it, so each kind names the cluster version that brought it, and nobody
//! proposes it before the cluster speaks that. The planner raises the version when every member
//! serves a newer one.
//!
//! What a known command does may change too. Then it goes by the version of the cluster at its
//! place in the log, so that every member does the same.

use super::catalogue::Meta;
use super::command::MetaCommand;

/// What a new cluster speaks.
pub(super) const FIRST_VERSION: u32 = 1;

/// From this version on, a new partition may have replicas on members that are away or draining.
pub(super) const PLACED_ON_ABSENT: u32 = 2;

/// From this version on, a stream may have a locality.
const STREAMS_WITH_LOCALITY: u32 = 3;

/// A command that not every member may know yet. Nothing was proposed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{what}\" is understood from cluster version {needed} on, and the cluster speaks {spoken}; \
     try again when every node runs the newer release"
)]
pub struct NotSpokenYet {
    /// The kind of command, in words.
    pub what: &'static str,
    /// The version that brought it.
    pub needed: u32,
    /// The version of the cluster.
    pub spoken: u32,
}

impl Meta {
    /// Whether every member knows this command: asked by the leader before it proposes it.
    ///
    /// # Errors
    /// When the cluster does not speak the version that brought the command.
    pub fn check_spoken(&self, command: &MetaCommand) -> Result<(), NotSpokenYet> {
        check(self.cluster_version(), command)
    }

    /// The version that the cluster can speak from now on, where that is newer than what it does.
    pub(super) fn version_due(&self) -> Option<u32> {
        self.version_served().filter(|served| self.cluster_version() < *served)
    }
}

fn check(spoken: u32, command: &MetaCommand) -> Result<(), NotSpokenYet> {
    let (what, needed) = brought_by(command);
    if spoken < needed { Err(NotSpokenYet { what, needed, spoken }) } else { Ok(()) }
}

/// The kind of a command in words, and the cluster version that brought it. Where a stored form
/// inside a command grows, its newer form counts as a kind of its own.
fn brought_by(command: &MetaCommand) -> (&'static str, u32) {
    match command {
        MetaCommand::CreateStream { definition, .. } if !definition.locality.is_empty() => {
            ("create stream with a locality", STREAMS_WITH_LOCALITY)
        }
        MetaCommand::CreateStream { .. } => ("create stream", FIRST_VERSION),
        MetaCommand::DropStream { .. } => ("drop stream", FIRST_VERSION),
        MetaCommand::OpenProducer { .. } => ("open producer", FIRST_VERSION),
        MetaCommand::CreateView { .. } => ("create view", FIRST_VERSION),
        MetaCommand::SwitchView { .. } => ("switch view", FIRST_VERSION),
        MetaCommand::DropView { .. } => ("drop view", FIRST_VERSION),
        MetaCommand::RebuildView { .. } => ("rebuild view", FIRST_VERSION),
        MetaCommand::ResumeView { .. } => ("resume view", FIRST_VERSION),
        MetaCommand::CancelView { .. } => ("cancel view", FIRST_VERSION),
        MetaCommand::Join { .. } => ("join", FIRST_VERSION),
        MetaCommand::Announce { .. } => ("announce", FIRST_VERSION),
        MetaCommand::SetMemberState { .. } => ("set member state", FIRST_VERSION),
        MetaCommand::SetAlive { .. } => ("set alive", FIRST_VERSION),
        MetaCommand::Place { .. } => ("place", FIRST_VERSION),
        MetaCommand::Moved { .. } => ("moved", FIRST_VERSION),
        MetaCommand::PartCaughtUp { .. } => ("part caught up", FIRST_VERSION),
        MetaCommand::RaiseVersion { .. } => ("raise version", FIRST_VERSION),
        MetaCommand::Access(_) => ("change access", FIRST_VERSION),
        // It came with owners, and its table may be of a newer kind.
        MetaCommand::Owned { create, .. } => brought_by(create),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{Column, ColumnType, StreamSchema};
    use crate::stream::{StreamDefinition, Survive};
    use crate::time::Time;

    #[test]
    fn a_stream_gets_a_locality_when_every_member_knows_what_that_is() {
        let column = Column { name: "n".into(), column_type: ColumnType::BigInt, nullable: true };
        let mut definition = StreamDefinition {
            name: "s".into(),
            schema: StreamSchema::new(vec![column]).unwrap(),
            partition_by: Vec::new(),
            event_time: None,
            partitions: 1,
            retention: None,
            replicas: 1,
            survive: Survive::Node,
            locality: Vec::new(),
        };
        let create = |definition: &StreamDefinition| MetaCommand::CreateStream {
            definition: definition.clone(),
            if_not_exists: false,
            created_at: Time(0),
        };
        assert_eq!(check(FIRST_VERSION, &create(&definition)), Ok(()));
        definition.locality.push(("cloud".into(), "a".into()));
        let refused = check(STREAMS_WITH_LOCALITY - 1, &create(&definition)).unwrap_err();
        assert_eq!(refused.needed, STREAMS_WITH_LOCALITY);
        assert_eq!(check(STREAMS_WITH_LOCALITY, &create(&definition)), Ok(()));
    }

    #[test]
    fn what_the_cluster_does_not_speak_yet_is_refused_by_name() {
        let open = MetaCommand::OpenProducer { name: "p".into() };
        let owned = MetaCommand::Owned { owner: "ann".into(), create: Box::new(open.clone()) };
        for command in [&open, &owned] {
            assert_eq!(Meta::default().check_spoken(command), Ok(()));
            let refused = check(FIRST_VERSION - 1, command).unwrap_err();
            assert_eq!((refused.what, refused.needed, refused.spoken), ("open producer", 1, 0));
            assert!(refused.to_string().starts_with("\"open producer\" is understood from"));
        }
    }
}
