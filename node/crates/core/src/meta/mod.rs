//! The replicated state machine of the meta group (Raft group 0): catalog, cluster membership and
//! replica placement.
//!
//! The meta group plays the role of Kafka's KRaft controller quorum. Its state, [`Meta`], holds:
//!
//! - the schemas, streams and views, and the Raft group of each partition;
//! - the id and current epoch of each named producer;
//! - the cluster's members and the cluster version;
//! - the actual and desired replicas, and the preferred leader, of each group;
//! - roles, grants and row policies;
//! - secrets, servers, foreign tables, sources and sinks;
//! - the files in tiered storage;
//! - the dataflows that hold the events of streams with a retention.
//!
//! Every change is a [`MetaCommand`] in the group's log. Applying it is deterministic and yields a
//! [`MetaOutcome`]; a rejected command is an outcome too. Ids come from counters in the state and
//! are never reused, even after their object is dropped.
//!
//! The state is declarative, and this module starts and stops nothing. Each node's shell reconciles
//! the replicas and views that it runs with the catalog. A partition is reassigned in a loop of
//! three steps:
//!
//! 1. The meta leader runs the [planner](mod@plan) and proposes [`MetaCommand::Place`].
//! 2. The partition's leader changes its Raft membership ([`crate::replica::next_step`]).
//! 3. That leader reports the new voters with [`MetaCommand::Moved`].
//!
//! Unlike in Kafka, the controller does not elect partition leaders. Each group elects its own, so
//! failover does not depend on the meta group.
//!
//! | modules | subject |
//! |---|---|
//! | [`command`], `command_codec`, `alter`, `rename`, `revision`, `admission`, [`outcome`] | log entries, their validation and their results |
//! | [`catalog`], `schemas`, `deletions`, `dropped`, `views`, [`change_logs`], `stored_plans`, `dataflow_heirs`, `foreign`, `tier`, [`holds`], `histories`, [`members`], [`access`] | the state and its transitions |
//! | [`placement`], [`locality`], `learners`, [`plan`](mod@plan), [`view_placement`], [`shard_placement`] | replica placement |
//! | [`rounds`], `rounds_codec` | the cuts at which shards exchange rows |
//! | `objects`, `dependents`, `objects_codec`, `constraint_codec` | sequences, comments and constraints |
//! | [`version`] | feature gates for rolling upgrades |
//! | [`names`] | name validation |
//! | [`definition`], `schema_codec`, [`view_codec`], [`member_codec`], `foreign_codec`, [`holds_codec`], `checkpoint` | encodings |

pub mod access;
mod admission;
mod aliases;
mod alter;
pub mod catalog;
pub mod change_logs;
mod checkpoint;
pub mod cleanup;
pub mod command;
mod command_codec;
mod constraint_codec;
mod dataflow_heirs;
pub mod definition;
mod deletions;
mod dependents;
mod dropped;
pub mod erasures;
mod exemption;
mod foreign;
mod foreign_codec;
mod growth;
mod histories;
pub mod holds;
pub mod holds_codec;
mod inheritance;
pub mod layers;
mod learners;
pub mod locality;
pub mod member_codec;
pub mod members;
mod objects;
mod objects_codec;
pub mod outcome;
pub mod placement;
pub mod plan;
mod rename;
mod revision;
pub mod rounds;
mod rounds_codec;
pub mod runners;
mod schema_codec;
mod schemas;
pub mod sessions;
pub mod shard_placement;
mod stored_plans;
pub mod table_placement;
mod tier;
pub mod topics;
mod variants;
pub mod version;
pub mod view_codec;
pub mod view_placement;
mod views;

pub use crate::names;
pub use admission::NotAdmitted;
pub use alter::AlterStream;
pub use catalog::{ANONYMOUS_PRODUCERS_MAX, Meta, SchemaCatalog};
pub use command::MetaCommand;
pub use dataflow_heirs::DataflowHeir;
pub use deletions::{Deletion, DeletionStep, Deletions};
pub use dropped::DroppedStream;
pub use foreign::{FOREIGN_OBJECTS_MAX, ForeignChange, ForeignCommand, ForeignRefusal};
pub use growth::{GrowthPhase, GrowthReport};
pub use inheritance::Inheritance;
pub use member_codec::{InvalidMember, check_locality, check_member};
pub use members::{Addresses, FIRST_NODE, Locality, Member, MemberState};
pub use names::{
    InvalidName, NAME_BYTES_MAX, PUBLIC, anonymous_producer_name, check_member_name, check_name,
    check_producer_name, check_relation_name, check_role_name, check_schema_name, check_table_name,
    derived_name, is_anonymous_producer, split_table_name, table_name,
};
pub use objects::{ObjectCommand, SequenceChange};
pub use outcome::{MetaOutcome, SchemaRefusal, TableKind};
pub use placement::Placement;
pub use plan::{NodeReport, plan};
pub use rename::RenameView;
pub use revision::{GuardedKind, Revision};
pub use schemas::SCHEMAS_MAX;
pub use stored_plans::StorePlan;
pub use tier::{TierCatalog, TierChange, TieredFile};
pub use version::{
    ClusterVersionTooLow, DATAFLOWS, FEDERATION, KAFKA, KEEPS_HISTORY, POSTGRES_DIALECT,
    SCHEMA_CHANGES, TABLES,
};
pub use view_codec::{InvalidView, check_view};
