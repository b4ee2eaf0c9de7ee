//! Fuzz targets for log commands and checkpoints.
//!
//! They check that encoding round-trips, that every decodable command can be applied, that nothing
//! panics, and that memory use is bounded by the input size.

use std::collections::BTreeSet;

use bytes::Bytes;
use cluster_fuzz::Target;

use crate::change_log::Mark;
use crate::comment::{Commented, Part as CommentPart};
use crate::foreign::progress::{Progress, TableRecord};
use crate::foreign::replication::{SourceTable, TableStatus};
use crate::foreign::{
    Definition, ForeignKind, ForeignTable, Link, Options, Remote, Server, Status, Wrapper,
};
use crate::growth::Routing;
use crate::ids::{
    Epoch, GroupId, Index, NodeId, Offset, PartitionNumber, ProducerId, Sequence, StreamId, ViewId,
};
use crate::index::{IndexChange, IndexColumn, IndexDefinition};
use crate::lineage::{Edit, ErasedKeys, Lineage};
use crate::meta::access::{
    AccessCommand, Granted, Object, Policy, PolicyClauses, Privilege, Quota, QuotaChanges,
    Verifiers,
};
use crate::meta::change_logs::SetChangeLog;
use crate::meta::cleanup::{CleanupChange, CompactionPoint};
use crate::meta::erasures::Erasure;
use crate::meta::holds::{CopyId, FlushedCopy, HoldChange, InputVersion};
use crate::meta::rounds::{Round, RoundChange, RoundId, RoundKind};
use crate::meta::sessions::{AdvisoryLock, LockRequest, SessionChange, SessionId};
use crate::meta::{Addresses, AlterStream, Deletion, DeletionStep, MemberState, Meta, MetaCommand};
use crate::meta::{ForeignChange, ForeignCommand, Inheritance, TierChange, TieredFile};
use crate::meta::{ObjectCommand, SequenceChange};
use crate::partition::retention::Exempt;
use crate::partition::{Append, Command, Part, Partition, ProducerSequence};
use crate::replica::Machine;
use crate::schema::constraint::{Constraint, ConstraintKind};
use crate::schema::table::{HISTORY_DEFAULT, TableOptions};
use crate::schema::{
    Column, ColumnType, Computed, DeletedEvents, EpochUnit, InputPolicy, SchemaChange,
    StreamSchema, UnknownFields,
};
use crate::sequence::{NewSequence, SequenceOptions};
use crate::stream::{Frontier, StreamDefinition, Survive};
use crate::time::Time;
use crate::transaction::{Entry, Piece, Step, TransactionId, Write};
use crate::view::{Dialect, ViewDefinition, ViewOptions};

fn stream() -> StreamDefinition {
    StreamDefinition {
        name: "orders".into(),
        schema: schema(),
        partition_by: vec![0],
        event_time: Some(2),
        partitions: 2,
        retention: Some(std::time::Duration::from_secs(60)),
        local_retention: None,
        replicas: 1,
        survive: Survive::Node,
        locality: Vec::new(),
    }
}

/// Returns a command for each change of holds.
fn holds() -> [MetaCommand; 6] {
    let stream = StreamId(1);
    let partition = PartitionNumber(0);
    let start = Offset(5);
    let copy = FlushedCopy {
        view: ViewId(1),
        id: CopyId { node: NodeId(1), shard: 0 },
        version: InputVersion::default(),
        variant: 7,
        positions: [(stream, Frontier([(partition, start)].into()))].into(),
    };
    let confirm = HoldChange::Confirm { stream, partition, serial: 1, start };
    let release = HoldChange::Release { stream, partition, start };
    let compact = HoldChange::Compact { table: stream, partition, start, checked: ViewId(1) };
    let change = CleanupChange::Compact {
        point: CompactionPoint::at(start),
        checked: ViewId(1),
        at: Time(1),
    };
    let clean = HoldChange::Clean { stream, partition, change };
    let round = Round { kind: RoundKind::Cut, cut: copy.positions.clone(), closed: Time(2) };
    let seen = RoundId { view: copy.view, run: 7, number: 0 };
    let rounds = HoldChange::Rounds(RoundChange::Add(seen, vec![round]));
    [confirm, release, compact, clean, rounds, HoldChange::Flushed(vec![copy])]
        .map(MetaCommand::Holds)
}

/// Returns a command for each change of sessions.
fn sessions() -> [MetaCommand; 4] {
    let lock = AdvisoryLock { key: 7, is_pair: false, is_shared: true };
    let request = LockRequest { sequence: 1, kept: [lock].into(), wanted: Some(lock), waits: true };
    [
        SessionChange::Open(SessionId(1), NodeId(1)),
        SessionChange::Lock(SessionId(1), request),
        SessionChange::Renew(NodeId(1)),
        SessionChange::Close(SessionId(1), 1),
    ]
    .map(MetaCommand::Session)
}

fn index() -> IndexDefinition {
    let column = IndexColumn { name: "id".into(), descending: true, nulls_first: false };
    IndexDefinition { name: "by_id".into(), columns: vec![column] }
}

fn table() -> StreamDefinition {
    let mut key = Column::new("id", ColumnType::Text, false);
    key.options.is_key = true;
    let options = TableOptions { history: HISTORY_DEFAULT, indexes: vec![index()] };
    let schema = StreamSchema::of_table(vec![key]).and_then(|it| it.with_table(Some(options)));
    let schema = schema.expect("a key");
    StreamDefinition { name: "items".into(), schema, event_time: None, retention: None, ..stream() }
}

/// Returns seed commands that cover the kinds with the richest encodings.
fn meta_commands() -> Vec<MetaCommand> {
    let view = ViewDefinition {
        name: "totals".into(),
        query: "SELECT count(*) FROM orders".into(),
        materialized: true,
        reads: vec!["orders".into()],
        folds: Some(StreamId(1)),
        options: ViewOptions::default(),
        dialect: Dialect::Postgres { time_zone: "Europe/Berlin".into() },
    };
    let verifiers = Verifiers {
        iterations: 4_096,
        salt: vec![7; 16],
        stored_key: [1; 32],
        server_key: [2; 32],
        argon2: "$argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHQ$aGFzaA".into(),
        sha512: None,
    };
    let quotas = QuotaChanges::from([(Quota::Queries, Some(4)), (Quota::QueryMemory, None)]);
    let (name, at) = (String::from("n2"), Time(1));
    let [client, peer, http, pg] = ["h:1", "h:2", "h:3", "h:4"].map(String::from);
    let addresses = Addresses { client, peer, http, pg };
    let locality = vec![("zone".into(), "a".into())];
    let create =
        MetaCommand::CreateStream { definition: stream(), if_not_exists: true, created_at: at };
    let heir = dataflow_heir(view.clone());
    let voters = vec![NodeId(1)];
    let orders = BTreeSet::from([Object::Table("orders".into())]);
    [
        MetaCommand::Owned { owner: "admin".into(), create: Box::new(create.clone()) },
        create,
        MetaCommand::Guarded { seen: Meta::default().revision(), change: Box::new(policy()) },
        MetaCommand::OpenProducer { name: "p1".into() },
        MetaCommand::CreateView {
            definition: view,
            if_not_exists: false,
            or_replace: true,
            created_at: at,
        },
        alter(),
        deletion(),
        erasure(),
        store_plan(),
        dataflow_erasure(),
        heir,
        MetaCommand::CreateStream { definition: table(), if_not_exists: false, created_at: at },
        MetaCommand::SetChangeLog(SetChangeLog { name: "totals".into(), log: None }),
        MetaCommand::IndexView { name: "totals".into(), change: IndexChange::Create(index()) },
        MetaCommand::RebuildView { name: "totals".into(), created_at: at },
        MetaCommand::UpgradeView { name: "totals".into(), id: ViewId(1), created_at: at },
        MetaCommand::Join { token: 9, name, addresses, locality, versions: (1, 1), at },
        MetaCommand::SetMemberState { node: NodeId(1), state: MemberState::Draining, at },
        MetaCommand::SetAlive { node: NodeId(1), alive: false, at },
        MetaCommand::Place { group: GroupId(1), wanted: vec![NodeId(1)], leader: NodeId(1) },
        MetaCommand::Moved { group: GroupId(1), voters, as_of: Index(3), by: Index(2) },
        MetaCommand::RaiseVersion { version: 1 },
        MetaCommand::Access(AccessCommand::CreateRole {
            name: "ann".into(),
            login: true,
            verifiers: Some(verifiers),
            if_not_exists: false,
            quotas,
        }),
        MetaCommand::Access(AccessCommand::Grant {
            granted: Granted::Privileges(BTreeSet::from([Privilege::Select]), orders),
            to: BTreeSet::from(["ann".into()]),
        }),
        policy(),
        MetaCommand::DropStream { name: "orders".into(), if_exists: true },
    ]
    .into_iter()
    .chain(foreign())
    .chain(objects())
    .chain(holds())
    .chain(sessions())
    .collect()
}

/// Returns commands about constraints, sequences and comments.
fn objects() -> [MetaCommand; 4] {
    let data_type = ColumnType::Integer;
    let options = SequenceOptions {
        data_type,
        start: 1,
        increment: 1,
        min: 1,
        max: 9,
        cache: 1,
        cycles: true,
    };
    let mut definition = StreamDefinition { name: "Checked".into(), ..table() };
    let declarations = definition.schema.declarations_mut();
    declarations.new_sequences.push(NewSequence {
        name: "ids".into(),
        column: "id".into(),
        options,
    });
    declarations.constraints.push(Constraint {
        name: "c".into(),
        columns: vec!["id".into()],
        is_validated: true,
        kind: ConstraintKind::Check("id <> ''".into()),
    });
    [
        MetaCommand::CreateStream { definition, if_not_exists: false, created_at: Time(1) },
        MetaCommand::Object(ObjectCommand::Sequence(4, SequenceChange::Draw(3))),
        widening(),
        MetaCommand::Object(ObjectCommand::Comment(
            Commented::Id(0),
            CommentPart::Whole,
            "x".into(),
        )),
    ]
}

/// Returns a command that creates a policy with clauses.
fn policy() -> MetaCommand {
    let clauses = Some(PolicyClauses { check: Some("id < 9".into()), ..PolicyClauses::default() });
    let policy = Policy { roles: ["ann".into()].into(), condition: "id = 1".into(), clauses };
    let create = AccessCommand::CreatePolicy { name: "p".into(), table: "orders".into(), policy };
    MetaCommand::Access(create)
}

/// Returns commands about foreign objects and tiered files.
fn foreign() -> Vec<MetaCommand> {
    let options = Options::from([("a".into(), "b".into())]);
    let remote = Remote::Table { server: "s".into(), schema: "a".into(), table: "b".into() };
    let link = Link {
        local: "orders".into(),
        remote: remote.clone(),
        files_table: None,
        options: options.clone(),
        created_at: Time(1),
    };
    let server = Server { wrapper: Wrapper::S3, options: options.clone(), secrets: Options::new() };
    let columns = stream().schema.columns().to_vec();
    let tables =
        vec![SourceTable { schema: "a".into(), table: "b".into(), local: "orders".into() }];
    let schema = Remote::Schema { server: "s".into(), schema: "a".into(), tables };
    let source = Definition::Source(Link { remote: schema, ..link.clone() });
    let tables = [("orders".into(), TableStatus::default())].into();
    let changes = [
        ForeignChange::Create(Definition::Server(server)),
        ForeignChange::Create(Definition::Table(ForeignTable { remote, columns, options })),
        ForeignChange::Create(Definition::Sink(link)),
        ForeignChange::Report(ForeignKind::Sink, 4, Status::default()),
        ForeignChange::Create(source),
        ForeignChange::ReportTables { id: 5, attempt: 1, tables },
        ForeignChange::Repair("orders".into()),
        ForeignChange::StandIn(ForeignKind::Sink, Some(NodeId(1))),
    ];
    let file = TieredFile { id: 1, first: Offset(0), end: Offset(2), deleted: 0 };
    let tier = [TierChange::Begin(1), TierChange::Commit(file), TierChange::Suspect(NodeId(1))]
        .map(|change| MetaCommand::Tier { group: GroupId(1), change });
    changes
        .map(|change| MetaCommand::Foreign(ForeignCommand { name: "s".into(), change }))
        .into_iter()
        .chain(tier)
        .collect()
}

/// Returns a pending deletion from the first stream.
fn deletion() -> MetaCommand {
    let mut events = DeletedEvents::default();
    events.add(PartitionNumber(0), vec![Offset(1)..Offset(3), Offset(5)..Offset(200)]);
    let events = [(StreamId(1), events)].into();
    let deletion = Deletion { participants: vec![GroupId(1)], has_rows: true, events };
    let id = TransactionId { started: Time(1), nonce: 2 };
    MetaCommand::Deletion { id, step: DeletionStep::Prepare(deletion.into()) }
}

fn store_plan() -> MetaCommand {
    let plan = crate::view::StoredPlan { number: 1, bytes: vec![1, 2].into() };
    let inputs = Default::default();
    MetaCommand::StorePlan(crate::meta::StorePlan { view: ViewId(1), inputs, plan })
}

/// Returns the replacement of a dataflow that inherits its state.
fn dataflow_heir(definition: crate::view::ViewDefinition) -> MetaCommand {
    let MetaCommand::StorePlan(plan) = store_plan() else { unreachable!("it stores a plan") };
    let lineage = Lineage {
        predecessor: ViewId(1),
        edit: Edit::Measures(vec![Some(0), None]),
        counts_deleted: false,
        late_measures: [(1, Time(2))].into(),
    };
    let starts = [(StreamId(1), Frontier([(PartitionNumber(0), Offset(7))].into()))].into();
    let heir = crate::meta::DataflowHeir { lineage, definition, created_at: Time(1), starts, plan };
    MetaCommand::Inherit(Box::new(Inheritance::ReplaceDataflow(heir)))
}

/// Returns a command with both edits of a view's state.
fn erasure() -> MetaCommand {
    let cut = Frontier([(PartitionNumber(0), Offset(7))].into());
    let erased =
        ErasedKeys { columns: [0].into(), hashes: [[9; 32]].into(), arguments: [(1, 0)].into() };
    let edits = [Edit::Delete { cut, erased }, Edit::Measures(vec![Some(0), None])];
    let heirs = edits.map(|edit| Lineage {
        predecessor: ViewId(1),
        edit,
        counts_deleted: true,
        late_measures: [(1, Time(2))].into(),
    });
    MetaCommand::Inherit(Box::new(Inheritance::Delete { heirs: heirs.into(), alter: None }))
}

fn widening() -> MetaCommand {
    let MetaCommand::AlterStream(alter) = alter() else { unreachable!("it alters a stream") };
    MetaCommand::Object(ObjectCommand::Widen { alter: Box::new(alter), views: [ViewId(1)].into() })
}

/// Returns a `DELETE` that a dataflow follows in its state.
fn dataflow_erasure() -> MetaCommand {
    let MetaCommand::AlterStream(alter) = alter() else { unreachable!("it alters a stream") };
    let cut = Frontier([(PartitionNumber(0), Offset(7))].into());
    let erasure = Erasure {
        id: 5,
        stream: StreamId(1),
        counted: cut.clone(),
        cut,
        sources: [(0, vec![1])].into(),
        keys: [[9; 32]].into(),
        paths: vec![vec!["id".into()]],
    };
    let erasures = [(ViewId(1), erasure)].into();
    MetaCommand::Inherit(Box::new(Inheritance::Erase { erasures, heirs: Vec::new(), alter }))
}

/// Returns a change to the first stream, with every part of a schema's encoding.
fn alter() -> MetaCommand {
    let mut column = Column::new("seen", ColumnType::Timestamp, false);
    column.options.computed = Some(Computed::Default("0".into()));
    column.options.epoch_unit = Some(EpochUnit::Seconds);
    let unknown_fields = UnknownFields::Add { columns_max: 9 };
    let changes = [
        SchemaChange::AddColumn { column, missing_value: Some(Bytes::from_static(b"row")) },
        SchemaChange::RenameColumn(0, "key".into()),
        SchemaChange::DropColumn(3),
        SchemaChange::SetInput(InputPolicy { unknown_fields, dead_letters: Some("dead".into()) }),
    ];
    let altered = changes.into_iter().try_fold(schema(), |schema, change| schema.altered(change));
    let definition = stream().with_schema(altered.expect("valid changes"));
    let readers = [(ViewId(1), "SELECT count(*) FROM orders".into())].into();
    let former_queries = [].into();
    MetaCommand::AlterStream(AlterStream {
        id: StreamId(1),
        based_on: 0,
        definition,
        readers,
        former_queries,
    })
}

fn schema() -> StreamSchema {
    let column = |name: &str, column_type| Column::new(name, column_type, true);
    let inner = vec![column("a", ColumnType::Text), column("b", ColumnType::Date)];
    let numeric = ColumnType::Numeric { precision: 9, scale: 2 };
    StreamSchema::new(vec![
        column("id", ColumnType::Text),
        column("prices", ColumnType::List(Box::new(numeric))),
        column("at", ColumnType::Timestamp),
        column("more", ColumnType::Struct(inner)),
    ])
    .expect("names that differ")
}

fn commands() -> Vec<Command> {
    let stamp = |sequence| ProducerSequence {
        producer: ProducerId(1),
        epoch: Epoch(1),
        sequence: Sequence(sequence),
        position: 7,
    };
    let part = |producer, event_count| Part { producer, event_count };
    let append = |parts, payload: &'static [u8]| {
        let payload = Bytes::from_static(payload);
        Command::Append(Append { appended_at: Time(5), parts, payload })
    };
    vec![
        append(vec![part(None, 2), part(Some(stamp(0)), 1)], b"abc"),
        append(vec![part(Some(stamp(1)), 0)], b""),
        Command::Retain { start: Offset(1) },
        Command::Hold { serial: 3 },
        Command::Split { routing: Routing(2), now: Time(5) },
        Command::Clock { now: Time(9) },
        Command::Exempt(Exempt { end: Offset(2), newest_event: Time(7) }),
        Command::Transact(transaction_entry()),
        Command::Fence { producer: ProducerId(1), epoch: Epoch(2), now: Time(9) },
    ]
}

/// Returns a catalog with one object of each kind.
fn meta() -> Meta {
    let mut meta = Meta::default();
    let kept = meta_commands().into_iter().take_while(|command| {
        !matches!(command, MetaCommand::DropStream { .. } | MetaCommand::RaiseVersion { .. })
    });
    for (index, command) in (1..).map(Index).zip(kept) {
        meta.apply(index, &command.encode()).expect("well formed");
    }
    meta
}

/// Returns an entry that leaves one transaction each released, aborted and staged.
fn transaction_entry() -> Entry {
    let prepare = |keys: Vec<u64>| {
        let participants = vec![GroupId(1), GroupId(2)];
        Step::Prepare(Write {
            participants,
            routing: Routing::default(),
            keys,
            stamp: None,
            event_count: 1,
            payload: "row".into(),
        })
    };
    let steps = [
        (5, Step::BeginLoad),
        (5, Step::Stage(0, Piece { event_count: 1, payload: "row".into() })),
        (5, Step::Refuse),
        (1, prepare(vec![])),
        (1, Step::Commit(Time(99))),
        (2, Step::Refuse),
        (2, Step::Abort),
        (3, prepare(vec![])),
        (3, Step::Settle),
        (4, Step::Stage(0, Piece { event_count: 1, payload: "row".into() })),
        (4, prepare(vec![7])),
        (4, Step::Announce(1)),
        (4, Step::Freeze(2)),
        (4, Step::Resolve(1, None)),
    ];
    let steps = steps.map(|(nonce, step)| (TransactionId { started: Time(5), nonce }, step)).into();
    Entry { now: Time(9), checked_at: Offset(0), horizon: Time(1), steps }
}

fn partition() -> Partition {
    let mut partition = Partition::default();
    for (index, command) in (1..).map(Index).zip(commands()) {
        partition.apply(index, &command.encode()).expect("well formed");
    }
    partition
}

/// Asserts that a machine's checkpoint is unchanged by a restore.
fn assert_round_trip<M: Machine>(machine: &M) {
    let written = machine.checkpoint();
    let again = M::restore(&written).expect("its own checkpoint");
    assert_eq!(again.checkpoint(), written);
}

#[test]
fn meta_command() {
    let seeds = meta_commands().iter().map(|command| command.encode().to_vec()).collect();
    let before = meta().checkpoint();
    // A small command can create a stream of 1,024 partitions, each with a group and a placement.
    let target = Target::new("meta_command", env!("CARGO_MANIFEST_DIR")).heap(64, 4 << 20);
    target.words(&[b"orders", b"totals", b"ann", b"admin", b"\x06\0\0\0"]).run(seeds, |input| {
        let Ok(command) = MetaCommand::decode(input) else { return };
        assert_eq!(MetaCommand::decode(&command.encode()), Ok(command));
        let mut meta = Meta::restore(&before).expect("its own checkpoint");
        let bytes = Bytes::copy_from_slice(input);
        meta.apply(Index(100), &bytes).expect("what can be read can be applied");
        assert_round_trip(&meta);
    });
}

#[test]
fn partition_command() {
    let seeds = commands().iter().map(|command| command.encode().to_vec()).collect();
    let before = partition().checkpoint();
    let target = Target::new("partition_command", env!("CARGO_MANIFEST_DIR"));
    target.run(seeds, |input| {
        let bytes = Bytes::copy_from_slice(input);
        let Ok(command) = Command::decode(&bytes) else { return };
        assert_eq!(Command::decode(&command.encode()), Ok(command));
        let mut partition = Partition::restore(&before).expect("its own checkpoint");
        partition.apply(Index(100), &bytes).expect("what can be read can be applied");
        assert_round_trip(&partition);
    });
}

#[test]
fn checkpoint() {
    fn check<M: Machine>(input: &[u8]) {
        let Ok(machine) = M::restore(input) else { return };
        assert_round_trip(&machine);
    }
    let seeds = vec![
        meta().checkpoint().to_vec(),
        Meta::default().checkpoint().to_vec(),
        partition().checkpoint().to_vec(),
        Partition::default().checkpoint().to_vec(),
    ];
    let target = Target::new("checkpoint", env!("CARGO_MANIFEST_DIR")).heap(64, 256 << 10);
    target.run(seeds, |input| {
        check::<Meta>(input);
        check::<Partition>(input);
    });
}

#[test]
fn source_progress() {
    let encode =
        |progress: &Progress| [progress.encode_position(), progress.encode_tables()].concat();
    let tables = [("t".into(), TableRecord::default())].into();
    let seeds = vec![encode(&Progress { tables, ..Progress::default() })];
    let target = Target::new("source_progress", env!("CARGO_MANIFEST_DIR")).heap(64, 256 << 10);
    target.run(seeds, |input| {
        let Ok(progress) = Progress::decode(input) else { return };
        assert_eq!(Progress::decode(&encode(&progress)), Ok(progress));
    });
}

#[test]
fn change_log_mark() {
    let seeds = vec![Mark::opening(1, Offset::ZERO).encode().to_vec()];
    let target = Target::new("change_log_mark", env!("CARGO_MANIFEST_DIR")).heap(64, 256 << 10);
    target.run(seeds, |input| {
        let Ok(mark) = Mark::decode(input) else { return };
        assert_eq!(Mark::decode(&mark.encode()), Ok(mark));
    });
}
