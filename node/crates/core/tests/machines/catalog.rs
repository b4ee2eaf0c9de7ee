//! Property tests of the catalog on random commands. A failure prints the minimal input.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use alluvium_core::codec::Reader;
use alluvium_core::ids::{Index, PartitionNumber, StreamId, ViewId};
use alluvium_core::index::{IndexChange, IndexColumn, IndexDefinition};
use alluvium_core::meta::change_logs::SetChangeLog;
use alluvium_core::meta::definition::decode_definition;
use alluvium_core::meta::view_codec::decode_view_definition;
use alluvium_core::meta::{
    AlterStream, FIRST_NODE, Meta, MetaCommand, MetaOutcome, Placement, RenameView, check_view,
};
use alluvium_core::replica::Machine as _;
use alluvium_core::schema::{Column, ColumnType, SchemaChange, StreamSchema};
use alluvium_core::stream::{StreamDefinition, Survive};
use alluvium_core::time::Time;
use alluvium_core::view::{
    ChangeLog, Dialect, OnError, View, ViewDefinition, ViewEntry, ViewOptions,
};
use bytes::Bytes;
use proptest::collection::{btree_set, vec};
use proptest::option;
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};

use super::members::{check_cluster_of, cluster_commands};
use super::random::{check_restarts, config};

fn column_types() -> impl Strategy<Value = ColumnType> {
    let leaf = prop_oneof![
        Just(ColumnType::Boolean),
        Just(ColumnType::SmallInt),
        Just(ColumnType::Integer),
        Just(ColumnType::BigInt),
        Just(ColumnType::Real),
        Just(ColumnType::Double),
        (1..=38_u8).prop_map(|precision| ColumnType::Numeric { precision, scale: precision / 2 }),
        Just(ColumnType::Text),
        Just(ColumnType::Bytes),
        Just(ColumnType::Date),
        Just(ColumnType::Time),
        Just(ColumnType::Timestamp),
        Just(ColumnType::TimestampTz),
        Just(ColumnType::Interval),
        Just(ColumnType::Json),
        Just(ColumnType::Uuid),
    ];
    leaf.prop_recursive(3, 12, 3, |inner| {
        let fields = vec((inner.clone(), any::<bool>()), 1..4).prop_map(columns);
        prop_oneof![
            inner.prop_map(|item| ColumnType::List(Box::new(item))),
            fields.prop_map(ColumnType::Struct),
        ]
    })
}

fn columns(types: Vec<(ColumnType, bool)>) -> Vec<Column> {
    let named = types.into_iter().enumerate();
    named
        .map(|(place, (column_type, nullable))| {
            Column::new(format!("c{place}"), column_type, nullable)
        })
        .collect()
}

fn definitions() -> impl Strategy<Value = StreamDefinition> {
    let retention = prop_oneof![Just(None), any::<u32>().prop_map(Some)];
    ("[a-d]", vec((column_types(), any::<bool>()), 1..6), 1..5_u32, retention, any::<bool>())
        .prop_map(|(name, types, partitions, retention, is_keyed)| StreamDefinition {
            name,
            partition_by: if is_keyed { vec![types.len() - 1, 0] } else { Vec::new() },
            event_time: (!is_keyed).then_some(0),
            schema: StreamSchema::new(columns(types)).expect("names are unique"),
            partitions,
            retention: retention.map(|micros| Duration::from_micros(u64::from(micros))),
            local_retention: None,
            replicas: 1 + partitions % 4,
            survive: if partitions == 4 { Survive::Zone } else { Survive::Node },
            locality: if partitions == 3 { vec![("zone".into(), "a".into())] } else { vec![] },
        })
}

fn stream_commands() -> impl Strategy<Value = MetaCommand> {
    prop_oneof![
        3 => (definitions(), any::<bool>(), any::<i64>()).prop_map(
            |(definition, if_not_exists, at)| {
                MetaCommand::CreateStream { definition, if_not_exists, created_at: Time(at) }
            }
        ),
        1 => ("[a-f]", any::<bool>())
            .prop_map(|(name, if_exists)| MetaCommand::DropStream { name, if_exists }),
        1 => "[A-Da-d]{1,2}".prop_map(|name| MetaCommand::OpenProducer { name }),
    ]
}

fn options() -> impl Strategy<Value = ViewOptions> {
    let duration = || any::<u32>().prop_map(|micros| Duration::from_micros(u64::from(micros)));
    let on_error = prop_oneof![Just(OnError::Quarantine), Just(OnError::Park)];
    (option::of(duration()), duration(), option::of(duration()), on_error).prop_map(
        |(retention, lateness, emit_final_after, on_error)| ViewOptions {
            extends: None,
            layered: false,
            divides_windows: false,
            retention,
            lateness,
            emit_final_after,
            on_error,
            dataflow: false,
            sharding: None,
            stages: None,
            final_after: None,
            idle_after: None,
            change_log: None,
            indexes: Vec::new(),
        },
    )
}

/// Generates views from a few names that overlap with the streams' names, to provoke conflicts.
fn views() -> impl Strategy<Value = ViewDefinition> {
    let reads = btree_set("[a-f]", 1..3);
    let (folds, zone) = (option::of(1..4_u64), option::of("[A-Z]{3}"));
    ("[c-f]", "[ -~]{1,20}", reads, any::<bool>(), folds, options(), zone).prop_map(
        |(name, query, reads, materialized, folds, options, zone)| {
            let dataflow = materialized && folds.is_none() && query.len() % 2 == 0;
            ViewDefinition {
                dialect: zone
                    .map_or(Dialect::Original, |time_zone| Dialect::Postgres { time_zone }),
                name,
                query,
                materialized: materialized || folds.is_some(),
                reads: reads.into_iter().collect(),
                folds: folds.map(StreamId),
                options: ViewOptions { dataflow, ..options },
            }
        },
    )
}

fn index_changes() -> impl Strategy<Value = IndexChange> {
    let column = ("[a-c]", any::<bool>(), any::<bool>())
        .prop_map(|(name, descending, nulls_first)| IndexColumn { name, descending, nulls_first });
    prop_oneof![
        ("[ij]", vec(column, 1..3))
            .prop_map(|(name, columns)| IndexChange::Create(IndexDefinition { name, columns })),
        "[ij]".prop_map(IndexChange::Drop),
    ]
}

fn view_commands() -> impl Strategy<Value = MetaCommand> {
    let name = || "[a-f]";
    let create = (views(), any::<bool>(), any::<bool>(), any::<i64>()).prop_map(
        |(definition, if_not_exists, or_replace, at)| {
            let created_at = Time(at);
            MetaCommand::CreateView { definition, if_not_exists, or_replace, created_at }
        },
    );
    prop_oneof![
        6 => create,
        2 => (name(), 1..12_u64)
            .prop_map(|(name, id)| MetaCommand::SwitchView { name, id: ViewId(id) }),
        8 => (name(), 1..12_u64, 0..4_u32).prop_map(|(name, id, partition)| {
            let partition = PartitionNumber(partition);
            MetaCommand::PartCaughtUp { name, id: ViewId(id), partition }
        }),
        1 => (name(), any::<bool>())
            .prop_map(|(name, if_exists)| MetaCommand::DropView { name, if_exists }),
        2 => (name(), any::<i64>())
            .prop_map(|(name, at)| MetaCommand::RebuildView { name, created_at: Time(at) }),
        2 => (name(), 1..6_u64).prop_map(|(name, id)| {
            MetaCommand::UpgradeView { name, id: ViewId(id), created_at: Time(0) }
        }),
        1 => name().prop_map(|name| MetaCommand::ResumeView { name }),
        1 => name().prop_map(|name| MetaCommand::CancelView { name }),
        1 => (name(), option::of(any::<u64>())).prop_map(|(name, id)| {
            let log = id.map(|id| ChangeLog::declared(id, Duration::from_secs(60)));
            MetaCommand::SetChangeLog(SetChangeLog { name, log })
        }),
        2 => (name(), index_changes())
            .prop_map(|(name, change)| MetaCommand::IndexView { name, change }),
    ]
}

/// Generates the commands that keep, bring back and purge dropped streams, and drop producers.
fn drop_commands() -> impl Strategy<Value = MetaCommand> {
    let (name, id) = (|| "[a-dx-z]", || (1..6_u64).prop_map(StreamId));
    let time = || any::<i64>().prop_map(Time);
    prop_oneof![
        3 => (name(), any::<bool>(), time(), time()).prop_map(
            |(name, if_exists, dropped_at, purge_at)| {
                MetaCommand::DropStreamKeeping { name, if_exists, dropped_at, purge_at }
            }
        ),
        3 => (id(), name()).prop_map(|(id, name)| MetaCommand::UndropStream { id, name }),
        1 => id().prop_map(|id| MetaCommand::PurgeStream { id }),
        1 => ("[A-Da-d]", any::<bool>())
            .prop_map(|(name, if_exists)| MetaCommand::DropProducer { name, if_exists }),
    ]
}

/// Generates the commands that create and drop schemas, and move views between them.
fn naming_commands() -> impl Strategy<Value = MetaCommand> {
    let (name, id) = (|| r"(s\.)?[c-f]", || (1..4_u64).prop_map(ViewId));
    let readers = proptest::collection::btree_map(id(), "[a-z]{3}", 0..2);
    prop_oneof![
        2 => ("[st]", any::<bool>())
            .prop_map(|(name, if_not_exists)| MetaCommand::CreateSchema { name, if_not_exists }),
        1 => ("[st]", any::<bool>())
            .prop_map(|(name, if_exists)| MetaCommand::DropSchema { name, if_exists }),
        4 => (name(), id(), name(), readers).prop_map(|(name, id, new_name, readers)| {
            let former_queries = [].into();
            MetaCommand::RenameView(RenameView { name, id, new_name, readers, former_queries })
        }),
    ]
}

/// Generates changes that add a column to a stream, and may replace its name and its other columns.
fn alter_commands() -> impl Strategy<Value = MetaCommand> {
    let readers = proptest::collection::btree_map((1..4_u64).prop_map(ViewId), "[a-z]{3}", 0..2);
    (1..4_u64, definitions(), column_types(), readers).prop_map(|(id, old, added, readers)| {
        let column = Column::new("added", added, true);
        let change = SchemaChange::AddColumn { column, missing_value: None };
        let definition = old.with_schema(old.schema.altered(change).expect("the name is new"));
        let (id, based_on) = (StreamId(id), old.schema.version());
        let former_queries = [].into();
        MetaCommand::AlterStream(AlterStream { id, based_on, definition, readers, former_queries })
    })
}

/// Generates valid commands of every kind except those of access control.
pub fn meta_commands() -> impl Strategy<Value = MetaCommand> {
    prop_oneof![
        2 => stream_commands(),
        3 => view_commands(),
        3 => cluster_commands(),
        1 => drop_commands(),
        1 => naming_commands(),
        1 => alter_commands(),
    ]
}

fn generations(entry: &ViewEntry) -> impl Iterator<Item = &View> {
    std::iter::once(&entry.current).chain(&entry.next).map(AsRef::as_ref)
}

/// Returns the generations that a command created and those it ended.
fn began_and_ended(outcome: &MetaOutcome) -> (Vec<ViewId>, Vec<ViewId>) {
    match outcome {
        MetaOutcome::ViewCreated(view) => (vec![view.id], Vec::new()),
        MetaOutcome::ViewBuilding { next, abandoned } => {
            (vec![next.id], abandoned.iter().map(|view| view.id).collect())
        }
        // The caller tells a new generation from an existing one by the ids it has seen.
        MetaOutcome::ViewSwitched { view, ended } => {
            (vec![view.id], ended.iter().map(|view| view.id).collect())
        }
        MetaOutcome::ViewCancelled(view) => (Vec::new(), vec![view.id]),
        MetaOutcome::ViewDropped(entry) => {
            (Vec::new(), generations(entry).map(|view| view.id).collect())
        }
        MetaOutcome::StreamCreated(_)
        | MetaOutcome::StreamExists { .. }
        | MetaOutcome::StreamDropped(_)
        | MetaOutcome::StreamUndropped(_)
        | MetaOutcome::StreamPurged(_)
        | MetaOutcome::Invalid { .. }
        | MetaOutcome::ProducerDropped
        | MetaOutcome::ProducerUnknown { .. }
        | MetaOutcome::StreamUnknown { .. }
        | MetaOutcome::NothingToDo
        | MetaOutcome::ProducerOpened { .. }
        | MetaOutcome::ProducerEpochsExhausted { .. }
        | MetaOutcome::ViewResumed { .. }
        | MetaOutcome::ViewExists { .. }
        | MetaOutcome::ViewUnknown { .. }
        | MetaOutcome::NameTaken { .. }
        | MetaOutcome::HasDependants { .. }
        | MetaOutcome::ReadsUnknown { .. }
        | MetaOutcome::ReadsItself { .. }
        | MetaOutcome::ViewPartBuilt { .. }
        | MetaOutcome::Joined { .. }
        | MetaOutcome::JoinRefused { .. }
        | MetaOutcome::Announced
        | MetaOutcome::MemberUnknown { .. }
        | MetaOutcome::MemberRemoved { .. }
        | MetaOutcome::MemberRefused { .. }
        | MetaOutcome::MemberChanged { .. }
        | MetaOutcome::Placed { .. }
        | MetaOutcome::VersionRaised { .. }
        | MetaOutcome::VersionRefused { .. }
        | MetaOutcome::AccessChanged
        | MetaOutcome::SchemaCreated { .. }
        | MetaOutcome::SchemaDropped
        | MetaOutcome::SchemaRefused(_)
        | MetaOutcome::ViewRenamed
        | MetaOutcome::ViewAltered
        | MetaOutcome::ViewPlanned
        | MetaOutcome::HoldsChanged
        | MetaOutcome::RoundsChanged
        | MetaOutcome::SessionsChanged
        | MetaOutcome::ObjectChanged
        | MetaOutcome::Drawn(_)
        | MetaOutcome::RelationExists { .. }
        | MetaOutcome::WouldLoseHistory { .. }
        | MetaOutcome::ForeignChanged { .. }
        | MetaOutcome::ForeignRefused(_)
        | MetaOutcome::TierChanged { .. }
        | MetaOutcome::StreamAltered
        | MetaOutcome::AlterOutdated { .. }
        | MetaOutcome::GuardOutdated
        | MetaOutcome::RenameOutdated { .. }
        | MetaOutcome::AccessRefused(_)
        | MetaOutcome::GoalUnsatisfiable { .. } => (Vec::new(), Vec::new()),
    }
}

/// Checks the invariants on names and view dependencies.
pub fn check_names_of(meta: &Meta) {
    let mut placed = BTreeSet::new();
    for (name, entry) in meta.views() {
        assert!(meta.stream(name).is_none(), "{name} is a stream and a view");
        for view in generations(entry) {
            assert_eq!(view.definition.name, *name);
            assert_eq!(check_view(&view.definition), Ok(()));
            for read in &view.definition.reads {
                let exists = meta.stream(read).is_some() || meta.view(read).is_some();
                assert!(exists, "{name} reads {read}, which is gone");
                assert!(meta.dependants(read).contains(name));
            }
            if let Some(folds) = view.definition.folds {
                let mut streams = view.definition.reads.iter().filter_map(|name| meta.stream(name));
                assert!(streams.any(|stream| stream.id == folds), "{name} folds what it reads");
            }
        }
    }
    // Sort the views topologically. Views in a cycle would never be placed.
    for _ in 0..meta.views().len() {
        for (name, entry) in meta.views() {
            let mut reads = generations(entry).flat_map(|view| &view.definition.reads);
            if reads.all(|read| meta.stream(read).is_some() || placed.contains(read)) {
                placed.insert(name.clone());
            }
        }
    }
    assert_eq!(placed.len(), meta.views().len(), "views read each other in a circle");
}

/// Each restore skips producer epochs. Exhausting them is an ordinary outcome, not a panic.
#[test]
fn a_producer_with_exhausted_epochs_is_rejected() {
    let mut meta = Meta::default();
    let open = |meta: &mut Meta, name: &str| {
        let command = MetaCommand::OpenProducer { name: name.into() };
        meta.apply(Index(1), &command.encode()).unwrap()
    };
    open(&mut meta, "old");
    for _ in 0..300 {
        meta = meta.for_restored_cluster();
    }
    assert_eq!(open(&mut meta, "old"), MetaOutcome::ProducerEpochsExhausted { name: "old".into() });
    assert_matches!(open(&mut meta, "new"), MetaOutcome::ProducerOpened { .. });
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn meta_commands_round_trip(command in meta_commands()) {
        assert_eq!(MetaCommand::decode(&command.encode()), Ok(command));
    }

    #[test]
    fn arbitrary_bytes_never_panic(
        bytes in vec(any::<u8>(), 0..200),
        version in 0..6_u8,
        kind in 0..23_u8,
    ) {
        let mut likely = vec![version, kind];
        likely.extend_from_slice(&bytes);
        for bytes in [bytes, likely] {
            let bytes = Bytes::from(bytes);
            let _ = MetaCommand::decode(&bytes);
            let _ = Meta::restore(&bytes);
            let _ = decode_definition(&mut Reader::new(&bytes));
            let _ = decode_view_definition(&mut Reader::new(&bytes));
        }
    }

    #[test]
    fn damaged_commands_never_panic(
        command in meta_commands(),
        at in any::<u16>(),
        bit in 0..8_u8,
    ) {
        let mut bytes = command.encode().to_vec();
        let at = usize::from(at) % bytes.len();
        bytes[at] ^= 1 << bit;
        let _ = MetaCommand::decode(&bytes);
    }

    #[test]
    fn the_catalog_restarts_anywhere(commands in vec(meta_commands(), 0..40)) {
        let commands: Vec<_> = commands.iter().map(MetaCommand::encode).collect();
        let meta: Meta = check_restarts(&commands);
        let streams = meta.streams().values();
        let mut groups: Vec<_> = streams.flat_map(|stream| &stream.groups).collect();
        groups.sort();
        groups.dedup();
        let given: usize = meta.streams().values().map(|stream| stream.groups.len()).sum();
        assert_eq!(groups.len(), given, "no group belongs to two partitions");
    }

    /// The catalog holds exactly the generations that outcomes reported as created and not ended,
    /// and no id is reused.
    #[test]
    fn view_generations_are_accounted_for(commands in vec(meta_commands(), 0..40)) {
        let mut meta = Meta::default();
        let mut known = BTreeSet::new();
        let mut living = BTreeSet::new();
        for (index, command) in (1..).map(Index).zip(&commands) {
            let outcome = meta.apply(index, &command.encode()).unwrap();
            let (began, ended) = began_and_ended(&outcome);
            for id in began {
                let is_new = known.insert(id);
                assert!(is_new || living.contains(&id), "{id} is given out again");
                living.insert(id);
            }
            for id in ended {
                assert!(living.remove(&id), "{id} ended before");
            }
            let standing = meta.views().values().flat_map(generations).map(|view| view.id);
            assert_eq!(living, standing.collect(), "after {command:?}");
            check_names_of(&meta);
            check_cluster_of(&meta);
        }
    }

    /// Rebuilds older checkpoint versions by removing later sections. They restore with all groups
    /// on the first node.
    #[test]
    fn checkpoints_of_former_versions_are_restored(
        commands in vec(prop_oneof![stream_commands(), view_commands()], 0..30),
    ) {
        let mut meta = Meta::default();
        for (index, command) in (1..).map(Index).zip(&commands) {
            if !matches!(command, MetaCommand::PartCaughtUp { .. }) {
                meta.apply(index, &command.encode()).unwrap();
            }
        }
        let whole = meta.checkpoint();
        // Version 5 lacks the last section, the survival goals, which is empty here.
        let mut now = whole[..whole.len() - 4].to_vec();
        now[0] = 5;
        assert_eq!(Meta::restore(&now).as_ref(), Ok(&meta));
        // Version 4 lacks access control: here, two built-in roles and no grants, owners or
        // policies.
        let access = 4 + (4 + 5 + 6) + (4 + 8 + 6) + 3 * 4;
        now.truncate(now.len() - access);
        now[0] = 4;
        assert_eq!(Meta::restore(&now).as_ref(), Ok(&meta));
        let placements = meta.placements().len();
        // Each placement is a group, three single-node lists and a leader. Version 3 lacks the
        // fields after those: an empty `given_up`, `placed_at` and `as_of`.
        let (placement, as_of) = (8 + 3 * (4 + 8) + 8, 4 + 8 + 8);
        let mut former = now.clone();
        let rows = former.split_off(now.len() - placements * (placement + as_of));
        former.extend(rows.chunks(placement + as_of).flat_map(|row| &row[..placement]));
        former[0] = 3;
        assert_eq!(Meta::restore(&former).as_ref(), Ok(&meta));
        // Version 2 lacks the caught-up partitions (empty), the members (next id, version and an
        // empty list) and the placements.
        let later = 4 + (8 + 4 + 4) + 4 + placements * (placement + as_of);
        let mut former = now[..now.len() - later].to_vec();
        former[0] = 2;
        assert_eq!(Meta::restore(&former).as_ref(), Ok(&meta));
        if meta.views().is_empty() {
            former.truncate(former.len() - 4 - 8);
            former[0] = 1;
            let first = Meta::restore(&former).unwrap();
            assert_eq!(first.streams(), meta.streams());
            assert_eq!(first.placements(), meta.placements());
        }
    }

    /// A checkpoint restores to an equal state that applies further commands identically.
    #[test]
    fn a_checkpoint_is_the_state(
        before in vec(meta_commands(), 0..120),
        after in vec(meta_commands(), 0..40),
    ) {
        let mut meta = Meta::default();
        for (index, command) in (1..).map(Index).zip(&before) {
            meta.apply(index, &command.encode()).unwrap();
        }
        let checkpoint = meta.checkpoint();
        let mut restored = Meta::restore(&checkpoint).unwrap();
        assert_eq!(restored, meta);
        assert_eq!(restored.checkpoint(), checkpoint);
        for (index, command) in (1_000..).map(Index).zip(&after) {
            let command = command.encode();
            assert_eq!(restored.apply(index, &command), meta.apply(index, &command));
            assert_eq!(restored, meta);
        }
        // A truncated checkpoint is rejected, wherever it ends.
        for end in (0..checkpoint.len()).step_by(7) {
            assert!(Meta::restore(&checkpoint[..end]).is_err(), "{end} bytes are no checkpoint");
        }
    }

    /// A cluster restored from a backup keeps its objects and discards its members. Its producers
    /// get no id or epoch that the original cluster may have assigned since.
    #[test]
    fn a_backup_restores_onto_one_node(
        commands in vec(meta_commands(), 0..60),
        since in vec("[A-Da-d]{1,2}", 0..20),
    ) {
        let mut meta = Meta::default();
        for (index, command) in (1..).map(Index).zip(&commands) {
            meta.apply(index, &command.encode()).unwrap();
        }
        let mut again = meta.for_restored_cluster();
        assert_eq!(Meta::restore(&again.checkpoint()).as_ref(), Ok(&again));
        assert_eq!((again.streams(), again.views()), (meta.streams(), meta.views()));
        assert_eq!((again.access(), again.members().len()), (meta.access(), 0));
        let on_first = |placement: &Placement| placement.wanted == [FIRST_NODE];
        assert!(again.placements().keys().eq(meta.placements().keys()));
        assert!(again.placements().values().all(on_first));
        let open = |meta: &mut Meta, name: &str| {
            let command = MetaCommand::OpenProducer { name: name.into() };
            match meta.apply(Index(1_000), &command.encode()).unwrap() {
                MetaOutcome::ProducerOpened { id, epoch } => (id, epoch),
                other => panic!("{other:?}"),
            }
        };
        let given: Vec<_> = since.iter().map(|name| (name, open(&mut meta, name))).collect();
        let (new, _) = open(&mut again, "new");
        assert!(given.iter().all(|(_, (id, _))| *id != new));
        for (name, (id, epoch)) in given {
            let (same, later) = open(&mut again, name);
            assert!(same != id || epoch < later, "{name} does not fence its earlier epoch");
        }
    }

    /// A checkpoint with one flipped bit is rejected, or restores to a state that satisfies the
    /// invariants.
    #[test]
    fn a_damaged_checkpoint_breaks_no_rule(
        commands in vec(meta_commands(), 1..30),
        at in any::<u16>(),
        bit in 0..8_u8,
    ) {
        let mut meta = Meta::default();
        for (index, command) in (1..).map(Index).zip(&commands) {
            meta.apply(index, &command.encode()).unwrap();
        }
        let mut bytes = meta.checkpoint().to_vec();
        let at = usize::from(at) % bytes.len();
        bytes[at] ^= 1 << bit;
        if let Ok(meta) = Meta::restore(&bytes) {
            check_names_of(&meta);
            check_cluster_of(&meta);
        }
    }
}
