//! Feature gates for rolling upgrades, like Kafka's metadata version.
//!
//! During an upgrade, nodes of two releases share the cluster, and an unknown command would stop
//! the older ones. Each kind of command therefore has a minimum cluster version and is not proposed
//! below it. The planner raises the cluster version once all members support a newer one.
//!
//! A node that is configured to hold the version back announces that it supports no newer one.
//!
//! The behaviour of an existing command can change too. It then depends on the cluster version at
//! the command's position in the log, so all members apply it identically.

use super::access::AccessCommand;
use super::alter::AlterStream;
use super::catalog::Meta;
use super::command::MetaCommand;
use super::foreign::{ForeignChange, ForeignCommand};
use super::names::{PUBLIC, check_name, split_table_name};
use super::rename::RenameView;
use super::tier::TierChange;
use crate::foreign::ForeignKind;
use crate::schema::partitioning::Partitioning;
use crate::schema::topic::TopicOptions;
use crate::view::Dialect;

/// The version of a new cluster.
pub const FIRST_VERSION: u32 = 1;

/// The newest version that this release supports.
pub const NEWEST_VERSION: u32 = 11;

/// From this version on, a new partition may have replicas on members that are down or draining.
pub(super) const PLACED_ON_ABSENT: u32 = 2;

/// From this version on, a stream may have a locality.
const STREAMS_WITH_LOCALITY: u32 = 3;

/// From this version on, dropped streams can be brought back, named producers never expire, and a
/// replaced view inherits the history of its predecessor.
pub const KEEPS_HISTORY: u32 = 4;

/// From this version on, a view records its dialect and time zone, views can be renamed, and the
/// catalog has schemas and `UUID` columns.
pub const POSTGRES_DIALECT: u32 = 5;

/// From this version on, streams can be altered, and have column options and an input policy.
pub const SCHEMA_CHANGES: u32 = 6;

/// From this version on, a view can be a dataflow.
pub const DATAFLOWS: u32 = 7;

/// From this version on, a stream can be a table or have deleted events, tables and dataflows can
/// have indexes, and dataflows can have shards.
pub const TABLES: u32 = 8;

/// From this version on, the catalog has secrets, servers, foreign tables, sources and sinks, and
/// segments can be in tiered storage.
pub const FEDERATION: u32 = 9;

/// From this version on, servers, sources and sinks can be of Kafka, and partitions deduplicate the
/// batches of Kafka producers.
pub const KAFKA: u32 = 10;

/// From this version on, the catalog and the partitions record the events that keep the retention
/// rule of the releases before [`KEEPS_HISTORY`].
pub const RETENTION_EXEMPTIONS: u32 = 11;

/// From this version on, policies have the clauses of PostgreSQL's, and the right to add rows can
/// be granted apart from the rights to replace and delete them.
pub const ROW_SECURITY: u32 = 11;

/// From this version on, a request for a shard names its plan by the fingerprint of the graph.
pub const GRAPH_FINGERPRINTS: u32 = 11;

/// From this version on, every node binds views to the ids of columns, and the commands that edit
/// the queries of views check that no other command has edited them first.
pub const VIEW_BINDINGS: u32 = 11;

/// From this version on, the catalog records the nodes that may run on a copy of a data directory.
pub const TIER_SUSPECTS: u32 = 11;

/// The version from which all nodes know the file option `exact_paths`.
pub const EXACT_PATH_VALUES: u32 = 11;

/// From this version on, partitions commit transactions, and append times come from the cluster's
/// clock.
pub const TRANSACTIONS: u32 = 11;

/// From this version on, a source can copy many tables of PostgreSQL, and readers obey its gates.
pub const SCHEMA_SOURCES: u32 = 11;

/// From this version on, sources and sinks are spread over the nodes. Before, the leader of the
/// meta group runs them all.
pub const SPREAD_LINKS: u32 = 11;

/// From this version on, a stream can declare the name, format and settings of its Kafka topic.
pub const TOPIC_OPTIONS: u32 = 11;

/// From this version on, sources keep the partitions or offsets of topics, and sinks write records.
pub const TOPIC_COPIES: u32 = 11;

/// From this version on, a partition lets a Kafka producer that it has forgotten resume.
pub const RESUMED_PRODUCERS: u32 = 11;

/// From this version on, consumers have grants, and passwords have verifiers for SCRAM-SHA-512.
pub const KAFKA_ACCESS: u32 = 11;

/// The version from which all nodes know the option `delivery` of a Kafka sink.
pub const SINK_DELIVERY: u32 = 11;

/// From this version on, a sink can post to a web address.
const WEBHOOKS: u32 = 11;

/// From this version on, a dataflow can compare values with `now()`.
pub const TIME_IN_VIEWS: u32 = 11;

/// From this version on, a dataflow can read a stream with a retention, whose events it holds.
pub const DATAFLOW_HISTORY: u32 = 11;

/// From this version on, a node reads snapshots of the tables and dataflows of other nodes, and a
/// view without shards has copies on only some nodes.
pub const FORWARDED_READS: u32 = 11;

/// From this version on, a dataflow can have a watermark, and any view `idle_after`.
const WATERMARKS: u32 = 11;

/// From this version on, a fold keeps its history through a `DELETE` and when it gains a measure.
pub const INHERITED_STATE: u32 = 11;

/// From this version on, the catalog stores the plans of dataflows.
pub const STORED_PLANS: u32 = 11;

/// From this version on, an owner holds the request of a remote reader until its partition changes.
pub const HELD_REQUESTS: u32 = 11;

/// From this version on, a stream can gain partitions and choose its partitioner.
const GROWTH: u32 = 11;

/// From this version on, sessions can have advisory locks and temporary tables.
pub const SESSIONS: u32 = 11;

/// From this version on, the rows of a table are kept only by the replicas of their partition.
pub const SLICES: u32 = 11;

/// From this version on, a view can have a change log, and the frontiers of tables have epochs.
pub const CHANGE_LOGS: u32 = 11;

/// From this version on, views read the changes of other views and borrow the rows of tables, and
/// any materialized view can have indexes.
pub const SHARED_STATE: u32 = 11;

/// From this version on, the shards of a view exchange rows, and their number can change.
pub const STAGES: u32 = 11;
/// From this version on, the events of a large load are logged as row groups.
pub const ENCODED_LOADS: u32 = 11;
/// From this version on, the log of a node can refer to files with the data of large entries.
pub const ENTRY_FILES: u32 = 11;
/// From this version on, `JSONB` is a type of its own.
pub const JSONB: u32 = 11;
/// From this version on, the catalog has functions.
pub const FUNCTIONS: u32 = 11;
/// From this version on, every node can plan a materialized view that reads no table.
pub const CONSTANT_VIEWS: u32 = 11;

/// From this version on, the catalog has constraints, sequences, comments and declared types, and
/// the names of tables can have capitals.
pub const CONSTRAINTS: u32 = 11;

/// A command requires a newer cluster version and was not proposed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{what}\" requires cluster version {needed}, but the cluster is at version {spoken}; \
     try again when every node runs the newer release and none sets hold_cluster_version"
)]
pub struct ClusterVersionTooLow {
    /// The name of the command.
    pub what: &'static str,
    /// The minimum cluster version for the command.
    pub needed: u32,
    /// The current cluster version.
    pub spoken: u32,
}

impl Meta {
    /// Checks that all members understand a command.
    ///
    /// # Errors
    /// Fails if the command requires a newer cluster version.
    pub fn check_cluster_version(&self, command: &MetaCommand) -> Result<(), ClusterVersionTooLow> {
        check(self.cluster_version(), command)
    }

    /// Returns the version to upgrade to, if all members support one above the current version.
    #[must_use]
    pub fn version_to_raise_to(&self) -> Option<u32> {
        let version = self.max_supported_version()?;
        (self.cluster_version() < version && !self.would_lose_exemptions(version))
            .then_some(version)
    }
}

fn check(spoken: u32, command: &MetaCommand) -> Result<(), ClusterVersionTooLow> {
    let (what, needed) = needs_constraints(command)
        .map_or_else(|| required_version(command), |what| (what, CONSTRAINTS));
    if spoken < needed { Err(ClusterVersionTooLow { what, needed, spoken }) } else { Ok(()) }
}

/// Returns the name of a command with a name or a definition that needs [`CONSTRAINTS`].
fn needs_constraints(command: &MetaCommand) -> Option<&'static str> {
    if let MetaCommand::Owned { create, .. } = command {
        return needs_constraints(create);
    }
    if let MetaCommand::AlterStream(AlterStream { definition, .. })
    | MetaCommand::CreateStream { definition, .. } = command
        && definition.schema.has_declarations()
    {
        return Some("use constraints or sequences");
    }
    let (_, name) = split_table_name(command.new_table_name()?);
    check_name(name).is_err().then_some("use a name with capitals or a leading underscore")
}

fn has_former_queries(command: &MetaCommand) -> bool {
    matches!(
        command,
        MetaCommand::AlterStream(AlterStream { former_queries, .. })
        | MetaCommand::RenameView(RenameView { former_queries, .. }) if !former_queries.is_empty()
    )
}

/// Returns true for a command with a definition that has a local retention.
fn has_local_retention(command: &MetaCommand) -> bool {
    matches!(
        command,
        MetaCommand::AlterStream(AlterStream { definition, .. })
        | MetaCommand::CreateStream { definition, .. } if definition.local_retention.is_some()
    )
}

/// Returns true for a command with a view that needs [`WATERMARKS`].
fn needs_watermarks(command: &MetaCommand) -> bool {
    let MetaCommand::CreateView { definition, .. } = command else { return false };
    let options = &definition.options;
    let has_outlet = options.retention.is_some() || options.emit_final_after.is_some();
    options.final_after.is_some() || options.idle_after.is_some() || options.dataflow && has_outlet
}

/// Returns the name of a command with a definition that needs [`TABLES`].
fn needs_tables(command: &MetaCommand) -> Option<&'static str> {
    match command {
        MetaCommand::AlterStream(AlterStream { definition, .. })
        | MetaCommand::CreateStream { definition, .. }
            if !definition.schema.deleted().is_empty() =>
        {
            Some("delete from a stream")
        }
        MetaCommand::CreateStream { definition, .. } if definition.schema.is_table() => {
            Some("create table with a primary key")
        }
        MetaCommand::CreateView { definition, .. } if definition.options.sharding.is_some() => {
            Some("create view with shards")
        }
        MetaCommand::CreateView { definition, .. } if !definition.options.indexes.is_empty() => {
            Some("create view with indexes")
        }
        _ => None,
    }
}

fn required_by_sql(command: &MetaCommand) -> Option<(&'static str, u32)> {
    if let MetaCommand::AlterStream(AlterStream { definition, .. })
    | MetaCommand::CreateStream { definition, .. } = command
        && definition.schema.columns().iter().any(|column| column.column_type.has_jsonb())
    {
        return Some(("store a JSONB column", JSONB));
    }
    let MetaCommand::Foreign(foreign) = command else { return None };
    (foreign.change.kind() == ForeignKind::Function).then_some(("create function", FUNCTIONS))
}

fn required_by_view_options(command: &MetaCommand) -> Option<(&'static str, u32)> {
    let MetaCommand::CreateView { definition, .. } = command else { return None };
    if definition.options.has_stages() {
        return Some(("create view whose shards exchange rows", STAGES));
    }
    if needs_watermarks(command) {
        return Some(("create view with a horizon or idle_after", WATERMARKS));
    }
    definition.options.change_log.as_ref().map(|_| ("create view with a history", CHANGE_LOGS))
}

/// Returns a command's name and minimum cluster version. If an encoding inside a command is
/// extended, the extended encoding counts as a separate kind of command.
fn required_version(command: &MetaCommand) -> (&'static str, u32) {
    if let Some(required) = required_by_extension(command) {
        return required;
    }
    if let Some(what) = needs_tables(command) {
        return (what, TABLES);
    }
    let uses_schema =
        command.new_table_name().is_some_and(|name| split_table_name(name).0 != PUBLIC);
    match command {
        MetaCommand::Tier { change: TierChange::Suspect(_) | TierChange::Clear(_), .. } => {
            ("report a copied data directory", TIER_SUSPECTS)
        }
        MetaCommand::Holds(_) => ("hold or release events", DATAFLOW_HISTORY),
        MetaCommand::Inherit(_) => ("keep the history of a changed view", INHERITED_STATE),
        MetaCommand::Session(_) => ("use advisory locks or temporary tables", SESSIONS),
        MetaCommand::StorePlan(_) => ("store the plan of a view", STORED_PLANS),
        MetaCommand::Object(_) => ("use sequences or comments", CONSTRAINTS),
        MetaCommand::Growth(_) => ("add partitions", GROWTH),
        MetaCommand::Tier { .. } => ("use tiered storage", FEDERATION),
        MetaCommand::Foreign(ForeignCommand {
            change: ForeignChange::Create(definition) | ForeignChange::Replace(definition),
            ..
        }) if definition.uses_schema_sources() => ("use this kind of source", SCHEMA_SOURCES),
        MetaCommand::Foreign(ForeignCommand {
            change: ForeignChange::Create(definition) | ForeignChange::Replace(definition),
            ..
        }) if definition.uses_webhooks() => ("use webhooks", WEBHOOKS),
        MetaCommand::Foreign(ForeignCommand {
            change: ForeignChange::ReportTables { .. } | ForeignChange::Repair(_),
            ..
        }) => ("track the tables of a source", SCHEMA_SOURCES),
        MetaCommand::Foreign(ForeignCommand { change: ForeignChange::StandIn(..), .. }) => {
            ("move a source or sink", SPREAD_LINKS)
        }
        MetaCommand::Foreign(ForeignCommand {
            change: ForeignChange::Create(it) | ForeignChange::Replace(it),
            ..
        }) if it.uses_kafka() => ("use Kafka", KAFKA),
        MetaCommand::Foreign(_) => ("use foreign data", FEDERATION),
        MetaCommand::AlterStream(_) => ("alter stream", SCHEMA_CHANGES),
        MetaCommand::Deletion { .. } => ("delete from a stream in a transaction", TRANSACTIONS),
        MetaCommand::SetChangeLog(_) => ("set the history of a view", CHANGE_LOGS),
        MetaCommand::IndexView { .. } => ("change the indexes of a view", TABLES),
        MetaCommand::CreateStream { definition, .. } if !definition.schema.is_plain() => {
            ("create stream with column options or an input policy", SCHEMA_CHANGES)
        }
        MetaCommand::CreateView { definition, .. } if definition.options.extends.is_some() => {
            ("add columns to a view that others contain", SHARED_STATE)
        }
        MetaCommand::CreateView { definition, .. } if definition.options.layered => {
            ("create view over the changes of other views", SHARED_STATE)
        }
        MetaCommand::CreateView { definition, .. } if definition.options.divides_windows => {
            ("create view with the plan of this release", SHARED_STATE)
        }
        MetaCommand::CreateView { definition, .. } if definition.options.dataflow => {
            ("create view as a dataflow", DATAFLOWS)
        }
        _ if uses_schema => ("use a schema", POSTGRES_DIALECT),
        MetaCommand::CreateStream { definition, .. }
            if definition.schema.columns().iter().any(|column| column.column_type.has_uuid()) =>
        {
            ("create stream with a UUID column", POSTGRES_DIALECT)
        }
        MetaCommand::CreateStream { definition, .. } if !definition.locality.is_empty() => {
            ("create stream with a locality", STREAMS_WITH_LOCALITY)
        }
        MetaCommand::CreateStream { .. } => ("create stream", FIRST_VERSION),
        MetaCommand::DropStream { .. } => ("drop stream", FIRST_VERSION),
        MetaCommand::DropStreamKeeping { .. } => ("drop stream, keeping it", KEEPS_HISTORY),
        MetaCommand::UndropStream { .. } => ("undrop stream", KEEPS_HISTORY),
        MetaCommand::PurgeStream { .. } => ("purge stream", KEEPS_HISTORY),
        MetaCommand::DropProducer { .. } => ("drop producer", KEEPS_HISTORY),
        MetaCommand::OpenProducer { .. } => ("open producer", FIRST_VERSION),
        MetaCommand::CreateView { definition, .. } if definition.dialect != Dialect::Original => {
            ("create view in PostgreSQL's dialect", POSTGRES_DIALECT)
        }
        MetaCommand::CreateView { .. } => ("create view", FIRST_VERSION),
        MetaCommand::SwitchView { .. } => ("switch view", FIRST_VERSION),
        MetaCommand::DropView { .. } => ("drop view", FIRST_VERSION),
        MetaCommand::RebuildView { .. } => ("rebuild view", FIRST_VERSION),
        MetaCommand::UpgradeView { .. } => ("upgrade view", POSTGRES_DIALECT),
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
        MetaCommand::CreateSchema { .. } => ("create schema", POSTGRES_DIALECT),
        MetaCommand::DropSchema { .. } => ("drop schema", POSTGRES_DIALECT),
        MetaCommand::RenameView(_) => ("rename view", POSTGRES_DIALECT),
        MetaCommand::Access(command) => required_for_access(command),
        // The wrapper is in the first version, but the wrapped command may be newer.
        MetaCommand::Owned { create, .. } => required_version(create),
        MetaCommand::Guarded { change, .. } => {
            let (what, needed) = required_version(change);
            (what, needed.max(ROW_SECURITY))
        }
    }
}

/// Returns the name and the version of a command that has an extended encoding.
fn required_by_extension(command: &MetaCommand) -> Option<(&'static str, u32)> {
    if let MetaCommand::AlterStream(AlterStream { definition, .. })
    | MetaCommand::CreateStream { definition, .. } = command
        && *definition.schema.partitioning() != Partitioning::default()
    {
        return Some(("add partitions, or set partitioner or everywhere", GROWTH));
    }
    if has_former_queries(command) {
        return Some(("check the queries of views", VIEW_BINDINGS));
    }
    if let Some(required) = required_by_view_options(command).or_else(|| required_by_sql(command)) {
        return Some(required);
    }
    if let MetaCommand::AlterStream(AlterStream { definition, .. })
    | MetaCommand::CreateStream { definition, .. } = command
        && *definition.schema.topic() != TopicOptions::default()
    {
        return Some(("store the name or format of a Kafka topic", TOPIC_OPTIONS));
    }
    if has_local_retention(command) {
        return Some(("set local_retention", FEDERATION));
    }
    None
}

fn required_for_access(command: &AccessCommand) -> (&'static str, u32) {
    if let Some(what) = command.needs_kafka_access() {
        return (what, KAFKA_ACCESS);
    }
    match command.needs_row_security() {
        Some(what) => (what, ROW_SECURITY),
        None if command.names_schema() => ("change access to a schema", POSTGRES_DIALECT),
        None => ("change access", FIRST_VERSION),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{Column, ColumnType, StreamSchema};
    use crate::stream::{StreamDefinition, Survive};
    use crate::time::Time;

    #[test]
    fn localities_and_uuid_columns_require_their_cluster_versions() {
        let column = Column::new("n", ColumnType::BigInt, true);
        let mut definition = StreamDefinition {
            name: "s".into(),
            schema: StreamSchema::new(vec![column]).unwrap(),
            partition_by: Vec::new(),
            event_time: None,
            partitions: 1,
            retention: None,
            local_retention: None,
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

        let id = Column::new("id", ColumnType::Uuid, true);
        let nested = ColumnType::List(Box::new(ColumnType::Struct(vec![id.clone()])));
        for column in [id.clone(), Column { column_type: nested, ..id }] {
            definition.schema = StreamSchema::new(vec![column]).unwrap();
            let refused = check(POSTGRES_DIALECT - 1, &create(&definition)).unwrap_err();
            assert_eq!(refused.needed, POSTGRES_DIALECT);
            assert_eq!(check(POSTGRES_DIALECT, &create(&definition)), Ok(()));
        }
    }

    #[test]
    fn a_command_above_the_cluster_version_is_rejected_by_name() {
        let open = MetaCommand::OpenProducer { name: "p".into() };
        let owned = MetaCommand::Owned { owner: "ann".into(), create: Box::new(open.clone()) };
        for command in [&open, &owned] {
            assert_eq!(Meta::default().check_cluster_version(command), Ok(()));
            let refused = check(FIRST_VERSION - 1, command).unwrap_err();
            assert_eq!((refused.what, refused.needed, refused.spoken), ("open producer", 1, 0));
            assert!(refused.to_string().starts_with("\"open producer\" requires cluster version"));
        }
    }
}
