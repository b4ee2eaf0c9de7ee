//! The release of events, and the dataflows that hold them.

use std::assert_matches;
use std::time::Duration;

use alluvium_core::ids::{GroupId, Index, NodeId, Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::lineage::{Edit, Lineage};
use alluvium_core::meta::erasures::Erasure;
use alluvium_core::meta::holds::{
    CopyId, FlushedCopy, HoldChange, InputVersion, OwnedPartition, OwnerStep, Positions,
};
use alluvium_core::meta::version::NEWEST_VERSION;
use alluvium_core::meta::{
    Addresses, AlterStream, DataflowHeir, DeletionStep, Inheritance, MemberState, Meta,
    MetaCommand, MetaOutcome, Revision, StorePlan,
};
use alluvium_core::partition::{Command, Partition};
use alluvium_core::replica::Machine;
use alluvium_core::schema::{Column, ColumnType, DeletedEvents, SchemaChange, StreamSchema};
use alluvium_core::stream::{Frontier, StreamDefinition, Survive};
use alluvium_core::time::Time;
use alluvium_core::view::{Dialect, Sharding, StoredPlan, ViewDefinition, ViewOptions};

use super::{deletions, hex};

const STREAM: StreamId = StreamId(1);
const PARTITION: PartitionNumber = PartitionNumber(0);

/// Applies a command, and checks that the result survives a checkpoint.
pub fn apply(meta: &mut Meta, command: &MetaCommand) -> MetaOutcome {
    let outcome = meta.apply(Index(1), &command.encode()).unwrap();
    assert_eq!(&Meta::restore(&meta.checkpoint()).unwrap(), &*meta);
    outcome
}

fn join(meta: &mut Meta, token: u128) {
    let address = format!("127.0.0.1:{token}");
    let addresses = Addresses {
        peer: address.clone(),
        client: address.clone(),
        http: address.clone(),
        pg: address,
    };
    let command = MetaCommand::Join {
        token,
        name: format!("n{token}"),
        addresses,
        locality: Vec::new(),
        versions: (1, NEWEST_VERSION),
        at: Time(0),
    };
    apply(meta, &command);
}

/// Returns a catalog with the members 2 to 4, and a stream that has a retention.
pub fn cluster() -> Meta {
    let mut meta = Meta::default();
    (2..=4).for_each(|token| join(&mut meta, token));
    apply(&mut meta, &MetaCommand::RaiseVersion { version: NEWEST_VERSION });
    let definition = StreamDefinition {
        name: "s".into(),
        schema: StreamSchema::new(vec![Column::new("n", ColumnType::BigInt, true)]).unwrap(),
        partition_by: Vec::new(),
        event_time: None,
        partitions: 1,
        retention: Some(Duration::from_secs(60)),
        local_retention: None,
        replicas: 1,
        survive: Survive::Node,
        locality: Vec::new(),
    };
    let create =
        MetaCommand::CreateStream { definition, if_not_exists: false, created_at: Time(0) };
    apply(&mut meta, &create);
    meta
}

/// Adds the table `t` and the stream `kept`, which has no retention. Returns the table's id.
fn create_table(meta: &mut Meta) -> StreamId {
    let stream = meta.stream("s").unwrap().definition.clone();
    let kept = StreamDefinition { name: "kept".into(), retention: None, ..stream };
    let mut key = Column::new("n", ColumnType::BigInt, false);
    key.options.is_key = true;
    let schema = StreamSchema::of_table(vec![key]).unwrap();
    let table =
        StreamDefinition { name: "t".into(), schema, partition_by: vec![0], ..kept.clone() };
    for definition in [kept, table] {
        let created_at = Time(0);
        apply(meta, &MetaCommand::CreateStream { definition, if_not_exists: false, created_at });
    }
    meta.stream("t").unwrap().id
}

/// Creates a dataflow over `kept` and `t`.
fn create_join(meta: &mut Meta, name: &str) -> ViewId {
    let mut command = create_view(name, "kept", dataflow());
    if let MetaCommand::CreateView { definition, .. } = &mut command {
        definition.reads.push("t".into());
    }
    apply(meta, &command);
    meta.view(name).unwrap().current.id
}

fn create_view(name: &str, reads: &str, options: ViewOptions) -> MetaCommand {
    let definition = ViewDefinition {
        name: name.into(),
        query: format!("TABLE {reads}"),
        materialized: options.dataflow,
        reads: vec![reads.into()],
        folds: None,
        options,
        dialect: Dialect::default(),
    };
    let created_at = Time(0);
    MetaCommand::CreateView { definition, if_not_exists: false, or_replace: true, created_at }
}

pub fn dataflow() -> ViewOptions {
    ViewOptions { dataflow: true, ..ViewOptions::default() }
}

fn current(meta: &Meta) -> ViewId {
    meta.view("v").unwrap().current.id
}

/// Creates the view `v`, whose hold is confirmed at the offset 10.
pub fn create_confirmed(meta: &mut Meta, reads: &str, options: ViewOptions) -> ViewId {
    apply(meta, &create_view("v", reads, options));
    apply(meta, &MetaCommand::Holds(confirm(1, 10)));
    current(meta)
}

fn confirm(serial: u64, start: u64) -> HoldChange {
    HoldChange::Confirm { stream: STREAM, partition: PARTITION, serial, start: Offset(start) }
}

pub fn release(start: u64) -> MetaCommand {
    let start = Offset(start);
    MetaCommand::Holds(HoldChange::Release { stream: STREAM, partition: PARTITION, start })
}

fn releases(meta: &mut Meta, start: u64) -> bool {
    apply(meta, &release(start)) == MetaOutcome::HoldsChanged
}

fn at(offset: u64) -> Positions {
    [(STREAM, Frontier([(PARTITION, Offset(offset))].into()))].into()
}

fn owned(start: u64, logged_hold: u64) -> OwnedPartition {
    OwnedPartition { stream: STREAM, number: PARTITION, start: Offset(start), logged_hold }
}

/// Returns the report of each holder of `v` that `is_selected` accepts.
fn reports(meta: &Meta, offset: u64, is_selected: impl Fn(u64) -> bool) -> MetaCommand {
    let view = current(meta);
    let history = meta.holds().history(view).unwrap();
    let version = history.version;
    let holders = history.holders.iter().filter(|id| is_selected(id.node.0));
    let copies =
        holders.map(|&id| FlushedCopy { view, id, version, variant: 0, positions: at(offset) });
    MetaCommand::Holds(HoldChange::Flushed(copies.collect()))
}

pub fn flush(meta: &mut Meta, offset: u64, is_selected: impl Fn(u64) -> bool) {
    let command = reports(meta, offset, is_selected);
    apply(meta, &command);
}

fn guarded(seen: Revision, change: MetaCommand) -> MetaCommand {
    MetaCommand::Guarded { seen, change: Box::new(change) }
}

fn alter(meta: &Meta, change: SchemaChange) -> MetaCommand {
    let definition = &meta.stream("s").unwrap().definition;
    MetaCommand::AlterStream(AlterStream {
        id: STREAM,
        based_on: definition.schema.version(),
        definition: definition.with_schema(definition.schema.altered(change).unwrap()),
        readers: [(current(meta), "TABLE s".into())].into(),
        former_queries: [].into(),
    })
}

#[test]
fn an_owner_needs_the_catalog_only_while_a_view_holds_its_stream() {
    let mut meta = cluster();
    let before = meta.holds().clone();
    let delete = Some(OwnerStep::Delete(Offset(20)));
    assert_eq!(before.due_step(owned(10, 0)), None);
    assert_eq!(before.step_to_delete(owned(10, 0), Offset(20)), delete);

    // The view begins where the partition starts once it has logged the hold.
    apply(&mut meta, &create_view("v", "s", dataflow()));
    assert_eq!(meta.holds().due_step(owned(5, 0)), Some(OwnerStep::LogHold(1)));
    assert_eq!(meta.holds().due_step(owned(10, 1)), Some(OwnerStep::Tell(confirm(1, 10))));
    assert_eq!(before.step_to_delete(owned(10, 1), Offset(20)), None);
    for change in [confirm(7, 5), confirm(1, 10), confirm(1, 15)] {
        apply(&mut meta, &MetaCommand::Holds(change));
    }
    assert_eq!(meta.holds().history(current(&meta)).unwrap().origins, at(10));
    assert_eq!(meta.holds().step_to_delete(owned(10, 1), Offset(20)), None);

    // The owner deletes what the catalog has released.
    flush(&mut meta, 20, |_| true);
    let Some(OwnerStep::Tell(change)) = meta.holds().step_to_delete(owned(10, 1), Offset(20))
    else {
        panic!("the owner does not ask the catalog");
    };
    apply(&mut meta, &MetaCommand::Holds(change));
    assert_eq!(meta.holds().due_step(owned(10, 1)), delete);
    assert_eq!(meta.holds().due_step(owned(10, 2)), None);
    assert_eq!(meta.holds().due_step(owned(20, 1)), None);

    // A later hold has another number.
    apply(&mut meta, &MetaCommand::DropView { name: "v".into(), if_exists: false });
    assert_eq!(meta.holds().step_to_delete(owned(10, 1), Offset(20)), delete);
    apply(&mut meta, &create_view("v", "s", dataflow()));
    assert_eq!(meta.holds().due_step(owned(20, 1)), Some(OwnerStep::LogHold(2)));
}

#[test]
fn a_compaction_does_not_overtake_a_join_that_its_owner_has_not_checked() {
    let mut meta = cluster();
    let table = create_table(&mut meta);
    let partition = PARTITION;
    let step = |meta: &Meta, logged_hold: u64, checked: ViewId| {
        let owned = OwnedPartition { stream: table, ..owned(10, logged_hold) };
        meta.holds().step_to_compact(owned, Offset(20), checked)
    };
    apply(&mut meta, &create_view("alone", "t", dataflow()));
    assert_eq!(step(&meta, 0, ViewId(0)), Some(OwnerStep::Delete(Offset(20))));

    // The first join makes the owner confirm its start, and then ask the catalog.
    let first = create_join(&mut meta, "first");
    assert_eq!(meta.holds().history(first), None);
    assert_eq!(step(&meta, 0, first), None);
    let confirm = HoldChange::Confirm { stream: table, partition, serial: 1, start: Offset(10) };
    apply(&mut meta, &MetaCommand::Holds(confirm));

    // A second join comes between the owner's check and its command.
    let Some(OwnerStep::Tell(outdated)) = step(&meta, 1, first) else { panic!("no command") };
    let second = create_join(&mut meta, "second");
    apply(&mut meta, &MetaCommand::Holds(outdated));
    assert_eq!(meta.holds().released(table, partition), Some(Offset(10)));

    // A view that cannot have a temporal join is not in the way.
    let Some(OwnerStep::Tell(current)) = step(&meta, 1, second) else { panic!("no command") };
    apply(&mut meta, &create_view("also_alone", "t", dataflow()));
    apply(&mut meta, &MetaCommand::Holds(current));
    assert_eq!(meta.holds().released(table, partition), Some(Offset(20)));
}

#[test]
fn a_view_holds_its_events_until_every_live_member_has_flushed_them() {
    let mut meta = cluster();
    let view = create_confirmed(&mut meta, "s", dataflow());
    flush(&mut meta, 30, |node| node == 2);
    flush(&mut meta, 20, |node| node == 3);
    assert!(!releases(&mut meta, 11));
    assert_eq!(meta.holds().lost(view), None);

    apply(&mut meta, &MetaCommand::SetAlive { node: NodeId(4), alive: false, at: Time(0) });
    assert!(!releases(&mut meta, 21));
    assert!(releases(&mut meta, 20));
    assert_eq!(meta.holds().lost(view), Some((STREAM, 10)));
}

#[test]
fn only_reports_of_the_present_inputs_count() {
    let mut meta = cluster();
    let below = create_view("below", "s", ViewOptions::default());
    apply(&mut meta, &below);
    let view = create_confirmed(&mut meta, "below", dataflow());
    let outdated = reports(&meta, 20, |_| true);
    apply(&mut meta, &outdated);
    apply(&mut meta, &below);
    assert!(!releases(&mut meta, 20));
    apply(&mut meta, &outdated);
    assert!(!releases(&mut meta, 20));
    flush(&mut meta, 20, |_| true);
    assert!(releases(&mut meta, 20));

    // Now the view cannot be built again from its origins, so it starts over.
    assert_eq!(current(&meta), view);
    apply(&mut meta, &below);
    assert_ne!(current(&meta), view);
    assert_eq!(meta.holds().history(current(&meta)).unwrap().origins, at(20));
}

#[test]
fn a_change_that_was_checked_before_the_first_release_is_refused() {
    let mut meta = cluster();
    create_confirmed(&mut meta, "s", dataflow());
    flush(&mut meta, 30, |_| true);
    let seen = meta.revision();
    assert!(releases(&mut meta, 20));
    let rebuild = MetaCommand::RebuildView { name: "v".into(), created_at: Time(0) };
    let rename = alter(&meta, SchemaChange::RenameColumn(0, "m".into()));
    for change in [rebuild.clone(), create_view("v", "s", dataflow()), rename] {
        assert!(change.needs_guard());
        assert_eq!(apply(&mut meta, &guarded(seen, change)), MetaOutcome::GuardOutdated);
    }

    // Further releases tell the proposer nothing new.
    let seen = meta.revision();
    assert!(releases(&mut meta, 30));
    let outcome = apply(&mut meta, &guarded(seen, rebuild));
    assert_matches!(outcome, MetaOutcome::ViewBuilding { .. });
}

#[test]
fn a_deletion_and_a_release_exclude_each_other() {
    let mut meta = cluster();
    create_confirmed(&mut meta, "s", dataflow());
    flush(&mut meta, 20, |_| true);
    apply(&mut meta, &deletions::prepare(25, false));
    assert!(!releases(&mut meta, 20));
    let id = *meta.deletions().pending.keys().next().unwrap();
    apply(&mut meta, &MetaCommand::Deletion { id, step: DeletionStep::Abort });
    assert!(releases(&mut meta, 20));

    let mut events = DeletedEvents::default();
    events.add(PARTITION, Vec::from_iter(std::iter::once(Offset(25)..Offset(26))));
    let direct = alter(&meta, SchemaChange::Delete(events));
    for command in [deletions::prepare(25, false), direct] {
        assert_eq!(apply(&mut meta, &command), MetaOutcome::WouldLoseHistory { view: "v".into() });
    }
}

#[test]
fn a_reader_outlasts_a_view_that_its_erasure_renews() {
    let mut meta = cluster();
    let mut fold = create_view("below", "s", ViewOptions::default());
    if let MetaCommand::CreateView { definition, .. } = &mut fold {
        (definition.materialized, definition.folds) = (true, Some(STREAM));
    }
    apply(&mut meta, &fold);
    let view = create_confirmed(&mut meta, "below", dataflow());
    flush(&mut meta, 20, |_| true);
    assert!(releases(&mut meta, 20));

    let mut events = DeletedEvents::default();
    events.add(PARTITION, Vec::from_iter(std::iter::once(Offset(25)..Offset(26))));
    let MetaCommand::AlterStream(mut alter) = alter(&meta, SchemaChange::Delete(events)) else {
        unreachable!()
    };
    alter.readers = [(ViewId(1), "TABLE s".into())].into();
    let erasure = Erasure {
        id: 7,
        stream: STREAM,
        cut: Frontier::default(),
        counted: Frontier::default(),
        sources: [].into(),
        keys: [].into(),
        paths: Vec::new(),
    };
    let erase = Inheritance::Erase { erasures: [(view, erasure)].into(), heirs: Vec::new(), alter };
    assert_eq!(
        apply(&mut meta, &MetaCommand::Inherit(Box::new(erase))),
        MetaOutcome::StreamAltered
    );
    assert_eq!(current(&meta), view);

    // The checkpoint has the version 14, and the alias 1 of the generation 3.
    let checkpoint = hex(&meta.checkpoint());
    assert!(checkpoint.starts_with("0e"));
    assert!(checkpoint.ends_with("0100000003000000000000000100000000000000"));
}

#[test]
fn an_erasure_is_kept_until_every_holder_has_flushed_it() {
    let mut meta = cluster();
    let view = create_confirmed(&mut meta, "s", dataflow());
    flush(&mut meta, 20, |_| true);
    assert!(releases(&mut meta, 20));

    let mut events = DeletedEvents::default();
    events.add(PARTITION, Vec::from_iter(std::iter::once(Offset(25)..Offset(26))));
    let MetaCommand::AlterStream(alter) = alter(&meta, SchemaChange::Delete(events)) else {
        unreachable!()
    };
    let erase = |id: u64| {
        let erasure = Erasure {
            id,
            stream: STREAM,
            cut: Frontier::default(),
            counted: Frontier([(PARTITION, Offset(26))].into()),
            sources: [(0, vec![2])].into(),
            keys: [[9; 32]].into(),
            paths: vec![vec!["id".into()]],
        };
        let erasures = [(view, erasure)].into();
        let erase = Inheritance::Erase { erasures, heirs: Vec::new(), alter: alter.clone() };
        MetaCommand::Inherit(Box::new(erase))
    };
    let bytes = |text: &str| text.replace('l', "00000000w").replace('w', "000000").replace(' ', "");
    let rest =
        format!("01w 00w 1al 01l 01w 0000 01w 0200 01w {} 01w 01w 02w 6964", "09".repeat(32));
    assert!(hex(&erase(7).encode()).contains(&bytes(&format!("03 01w 01l 07l 00w {rest} 00w 01"))));

    // The view keeps its generation, and the cut moves to the events that remain.
    assert_eq!(apply(&mut meta, &erase(7)), MetaOutcome::StreamAltered);
    assert_eq!(current(&meta), view);
    let pending = bytes(&format!("07l 00l 01w 01l 01w 01w 07l 01w 00w 14l {rest}"));
    assert!(hex(&meta.checkpoint()).ends_with(&pending));

    // Another statement with the same change of the stream is no retry.
    assert_eq!(apply(&mut meta, &erase(7)), MetaOutcome::NothingToDo);
    assert_eq!(apply(&mut meta, &erase(8)), MetaOutcome::AlterOutdated { name: "s".into() });

    flush(&mut meta, 30, |node| node != 4);
    assert_eq!(meta.holds().history(view).unwrap().erasures.after(0).count(), 1);
    assert!(!releases(&mut meta, 30));
    flush(&mut meta, 30, |_| true);
    assert!(hex(&meta.checkpoint()).ends_with(&bytes("07l 07l 01w 01l 01w 00w")));
}

#[test]
fn the_first_variant_counts_while_a_live_holder_has_it() {
    let mut meta = cluster();
    let view = create_confirmed(&mut meta, "s", dataflow());
    let report = |meta: &mut Meta, node: u64, variant: u64| {
        let id = CopyId { node: NodeId(node), shard: 0 };
        let version = meta.holds().history(view).unwrap().version;
        let copy = FlushedCopy { view, id, version, variant, positions: at(20) };
        apply(meta, &MetaCommand::Holds(HoldChange::Flushed(vec![copy])));
        meta.holds().history(view).unwrap().variant(0)
    };
    assert_eq!(report(&mut meta, 2, 7), Some(7));
    assert_eq!(report(&mut meta, 3, 8), Some(7));

    // The only node with that variant fails, and returns too late.
    apply(&mut meta, &MetaCommand::SetAlive { node: NodeId(2), alive: false, at: Time(0) });
    assert_eq!(report(&mut meta, 3, 8), Some(8));
    apply(&mut meta, &MetaCommand::SetAlive { node: NodeId(2), alive: true, at: Time(0) });
    assert_eq!(report(&mut meta, 4, 8), Some(8));
    assert!(!releases(&mut meta, 20));
    assert_eq!(report(&mut meta, 2, 7), Some(8));
    assert!(!releases(&mut meta, 20));
    assert_eq!(report(&mut meta, 2, 8), Some(8));
    assert!(releases(&mut meta, 20));
    assert!(hex(&meta.checkpoint()).contains("01000000000000000800000000000000"));
}

#[test]
fn an_heir_has_the_history_and_is_switched_once_every_holder_has_flushed_it() {
    let mut meta = cluster();
    let view = create_confirmed(&mut meta, "s", dataflow());
    flush(&mut meta, 30, |_| true);
    assert!(releases(&mut meta, 20));
    let definition = meta.view("v").unwrap().current.definition.clone();
    let version = InputVersion::default();
    let replace = |start: u64| {
        let lineage = Lineage {
            predecessor: view,
            edit: Edit::Measures(vec![None]),
            counts_deleted: false,
            late_measures: [].into(),
        };
        let plan = StoredPlan { number: 1, bytes: vec![7].into() };
        let heir = DataflowHeir {
            lineage,
            definition: definition.clone(),
            created_at: Time(9),
            starts: at(start),
            plan: StorePlan { view, inputs: version, plan },
        };
        MetaCommand::Inherit(Box::new(Inheritance::ReplaceDataflow(heir)))
    };
    let bytes = |text: &str| text.replace('l', "00000000w").replace('w', "000000").replace(' ', "");
    let encoded = hex(&replace(20).encode());
    assert!(encoded.starts_with(&bytes("01 34 04 01l 00 00w 02 01w 00 09l")));
    assert!(encoded.ends_with(&bytes("01w 01l 01w 00w 14l 01l 00l 00l 01w 01w 07")));

    // The new aggregates cannot begin at an event that was released.
    assert_eq!(apply(&mut meta, &replace(19)), MetaOutcome::GuardOutdated);
    apply(&mut meta, &replace(20));
    let heir = meta.view("v").unwrap().next.as_ref().unwrap().id;
    assert_eq!(meta.holds().lost(heir), Some((STREAM, 10)));

    let switch = MetaCommand::SwitchView { name: "v".into(), id: heir };
    for id in meta.holds().history(heir).unwrap().holders.clone() {
        assert_eq!(apply(&mut meta, &switch), MetaOutcome::NothingToDo);
        let copy = FlushedCopy { view: heir, id, version, variant: 0, positions: at(30) };
        apply(&mut meta, &MetaCommand::Holds(HoldChange::Flushed(vec![copy])));
        assert!(!releases(&mut meta, 30));
    }
    apply(&mut meta, &switch);
    assert_eq!(current(&meta), heir);
    assert!(releases(&mut meta, 30));
}

#[test]
fn a_node_stays_until_others_have_its_state() {
    let mut meta = cluster();
    create_confirmed(&mut meta, "s", dataflow());
    flush(&mut meta, 20, |_| true);
    assert!(releases(&mut meta, 20));
    let node = NodeId(2);
    let state = MemberState::Leaving;
    apply(&mut meta, &MetaCommand::SetMemberState { node, state, at: Time(0) });
    assert!(!meta.needs_state_of(node));
    flush(&mut meta, 19, |node| node == 3);
    assert!(meta.needs_state_of(node));
}

#[test]
fn a_shard_that_moves_holds_its_events_and_its_former_copy() {
    let mut meta = cluster();
    let sharding = Some(Sharding { shards: 4, replicas: 1 });
    let view = create_confirmed(&mut meta, "s", ViewOptions { sharding, ..dataflow() });
    flush(&mut meta, 30, |_| true);
    assert!(releases(&mut meta, 20));
    join(&mut meta, 5);
    assert!(!releases(&mut meta, 30));
    assert!(!meta.holds().can_spare(view, NodeId(2)));
    flush(&mut meta, 30, |_| true);
    assert!(meta.holds().can_spare(view, NodeId(2)));
    assert!(releases(&mut meta, 30));
}

#[test]
fn a_restored_catalog_takes_its_starts_from_the_partitions() {
    let mut meta = cluster();
    let view = create_confirmed(&mut meta, "s", dataflow());
    flush(&mut meta, 20, |_| true);
    assert!(releases(&mut meta, 20));
    let mut restored = meta.for_restored_cluster();
    assert!(restored.holds().history(view).unwrap().flushed.is_empty());

    restored.restore_holds(GroupId(1), Offset(15)..Offset(18), 3);
    assert_eq!(restored.holds().lost(view), Some((STREAM, 5)));
    assert_eq!(restored.holds().due_step(owned(14, 3)), Some(OwnerStep::Delete(Offset(15))));
    restored.forget_histories_except(&[view].into());
    assert_eq!(restored.holds().lost(view), Some((STREAM, 5)));
    restored.forget_histories_except(&[].into());
    assert_eq!(restored.holds().history(view).unwrap().origins, at(15));
}

#[test]
fn the_commands_and_the_state_of_holds_have_fixed_bytes() {
    // A pair of digits is one byte. The suffixes `w` and `l` widen it to four and to eight bytes.
    let bytes = |text: &str| text.replace('l', "00000000w").replace('w', "000000").replace(' ', "");
    let copy = FlushedCopy {
        view: ViewId(3),
        id: CopyId { node: NodeId(2), shard: 4 },
        version: InputVersion { newest_view: 5, schemas: 6 },
        variant: 9,
        positions: at(20),
    };
    let flushed = MetaCommand::Holds(HoldChange::Flushed(vec![copy]));
    let start = Offset(20);
    let compact =
        HoldChange::Compact { table: STREAM, partition: PARTITION, start, checked: ViewId(3) };
    for (command, body) in [
        (MetaCommand::Holds(confirm(7, 20)), "01 01l 00w 07l 14l"),
        (release(20), "02 01l 00w 14l"),
        (flushed, "03 01w 03l 02l 04w 05l 06l 09l 01w 01l 01w 00w 14l"),
        (MetaCommand::Holds(compact), "04 01l 00w 14l 03l"),
    ] {
        assert_eq!(hex(&command.encode()), bytes(&format!("01 2d {body}")));
        assert!(Meta::default().check_cluster_version(&command).is_err());
    }

    let mut meta = cluster();
    create_confirmed(&mut meta, "s", dataflow());
    flush(&mut meta, 20, |node| node == 2);
    let streams = "01w 01l 01l 01w 00w 0al";
    let holders = "03w 02l 00w 03l 00w 04l 00w";
    let flushed = "01w 02l 00w 01w 01l 01w 00w 14l";
    let history =
        format!("01w 01l 01w 00w 0al 00w 00l 00l 00 {holders} {flushed} 00w 00l 00l 00w 00w");
    assert!(hex(&meta.checkpoint()).ends_with(&bytes(&format!("01l {streams} 01w 01l {history}"))));

    let mut partition = Partition::default();
    assert_eq!(hex(&Command::Hold { serial: 7 }.encode()), bytes("01 08 07l"));
    for serial in [7, 6] {
        partition.apply(Index(1), &Command::Hold { serial }.encode()).unwrap();
    }
    assert!(hex(&partition.checkpoint()).ends_with(&bytes("07l")));
    assert_eq!(Partition::restore(&partition.checkpoint()).unwrap().logged_hold(), 7);
}
