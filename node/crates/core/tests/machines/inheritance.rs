//! Generations of folds that inherit their state.

use std::assert_matches;

use alluvium_core::ids::{Offset, PartitionNumber, ViewId};
use alluvium_core::lineage::{Edit, ErasedKeys, Lineage};
use alluvium_core::meta::version::INHERITED_STATE;
use alluvium_core::meta::{AlterStream, Inheritance, Meta, MetaCommand, MetaOutcome};
use alluvium_core::replica::Machine;
use alluvium_core::schema::{DeletedEvents, SchemaChange};
use alluvium_core::stream::Frontier;
use alluvium_core::time::Time;

use super::alter::with_stream;
use super::hex;
use super::schemas::{run, view};

/// Returns a catalog with the fold `v`, which is generation 1 and not built yet.
fn with_fold() -> Meta {
    let mut meta = with_stream(INHERITED_STATE);
    let mut create = view("v", &["s"]);
    if let MetaCommand::CreateView { definition, .. } = &mut create {
        definition.materialized = true;
        definition.folds = Some(meta.streams()["s"].id);
    }
    run(&mut meta, &create);
    meta
}

fn finish_build(meta: &mut Meta, id: u64) {
    run(meta, &MetaCommand::SwitchView { name: "v".into(), id: ViewId(id) });
}

fn lineage(predecessor: u64, edit: Edit) -> Lineage {
    let late_measures = [(3, Time(4))].into();
    Lineage { predecessor: ViewId(predecessor), edit, counts_deleted: true, late_measures }
}

fn erasure(predecessor: u64) -> Lineage {
    let cut = Frontier([(PartitionNumber(0), Offset(7))].into());
    let erased =
        ErasedKeys { columns: [2].into(), hashes: [[0xee; 32]].into(), ..ErasedKeys::default() };
    lineage(predecessor, Edit::Delete { cut, erased })
}

fn delete(heir: Lineage, alter: Option<AlterStream>) -> MetaCommand {
    MetaCommand::Inherit(Box::new(Inheritance::Delete { heirs: vec![heir], alter }))
}

/// Returns a command that erases from the first generation.
pub fn first_erasure() -> MetaCommand {
    delete(erasure(1), None)
}

/// Returns the change that deletes one event.
fn deletion(meta: &Meta, offset: u64) -> AlterStream {
    let stream = &meta.streams()["s"];
    let mut events = DeletedEvents::default();
    events.add(PartitionNumber(0), vec![Offset(offset)..Offset(offset + 1)]);
    let schema = stream.definition.schema.altered(SchemaChange::Delete(events)).unwrap();
    AlterStream {
        id: stream.id,
        based_on: stream.definition.schema.version(),
        definition: stream.definition.with_schema(schema),
        readers: [(meta.view("v").unwrap().current.id, "before".into())].into(),
        former_queries: [].into(),
    }
}

fn current(meta: &Meta) -> (u64, Option<&Lineage>) {
    let view = &meta.view("v").unwrap().current;
    (view.id.0, view.lineage.as_deref())
}

#[test]
fn only_a_built_generation_passes_its_state_on() {
    let mut meta = with_fold();
    let first = delete(erasure(1), Some(deletion(&meta, 0)));
    assert_matches!(run(&mut meta, &first), MetaOutcome::Invalid { .. });
    assert!(meta.streams()["s"].definition.schema.deleted().is_empty());

    finish_build(&mut meta, 1);
    assert_eq!(run(&mut meta, &first), MetaOutcome::StreamAltered);
    assert_eq!(run(&mut meta, &first), MetaOutcome::NothingToDo, "a retry");
    assert_eq!(current(&meta), (2, Some(&erasure(1))));
    assert_eq!(meta.streams()["s"].definition.schema.deleted().events(), 1);

    // Groups can be erased without any event.
    let second = delete(erasure(2), None);
    assert_matches!(run(&mut meta, &second), MetaOutcome::AlterOutdated { .. });
    finish_build(&mut meta, 2);
    run(&mut meta, &second);
    assert_eq!(current(&meta), (3, Some(&erasure(2))));

    // A generation that starts over inherits nothing.
    let plain = MetaCommand::AlterStream(deletion(&meta, 5));
    run(&mut meta, &plain);
    assert_eq!(current(&meta), (4, None));
}

#[test]
fn a_delete_with_the_heirs_of_another_is_no_retry() {
    let mut meta = with_fold();
    finish_build(&mut meta, 1);
    let [first, second] = [0, 5].map(|offset| delete(erasure(1), Some(deletion(&meta, offset))));
    assert_eq!(run(&mut meta, &first), MetaOutcome::StreamAltered);
    assert_eq!(run(&mut meta, &second), MetaOutcome::AlterOutdated { name: "s".into() });
}

#[test]
fn an_heir_that_is_restored_without_state_waits_for_no_predecessor() {
    let mut meta = with_fold();
    finish_build(&mut meta, 1);
    run(&mut meta, &first_erasure());
    meta.forget_histories_except(&[ViewId(2)].into());
    assert_eq!(current(&meta), (2, Some(&erasure(1))));
    meta.forget_histories_except(&[].into());
    assert_eq!(current(&meta), (2, None));
}

#[test]
fn an_heir_is_not_cancelled() {
    let mut meta = with_fold();
    finish_build(&mut meta, 1);
    run(&mut meta, &first_erasure());
    let cancel = MetaCommand::CancelView { name: "v".into() };
    assert_matches!(run(&mut meta, &cancel), MetaOutcome::Invalid { .. });
    assert_eq!(current(&meta), (2, Some(&erasure(1))));
}

#[test]
fn a_replacement_has_its_lineage_and_holds_up_an_erasure() {
    let mut meta = with_fold();
    finish_build(&mut meta, 1);
    let heir = lineage(1, Edit::Measures(vec![None, Some(5)]));
    let definition = meta.view("v").unwrap().current.definition.clone();
    let replace = Inheritance::Replace { heir: heir.clone(), definition, created_at: Time(9) };
    run(&mut meta, &MetaCommand::Inherit(Box::new(replace)));
    assert_matches!(run(&mut meta, &delete(erasure(1), None)), MetaOutcome::Invalid { .. });
    finish_build(&mut meta, 2);
    assert_eq!(current(&meta), (2, Some(&heir)));
}

#[test]
fn the_command_and_the_state_have_fixed_bytes() {
    // A pair of digits is one byte. The suffixes `w` and `l` widen it to four and to eight bytes.
    let bytes = |text: &str| text.replace('l', "00000000w").replace('w', "000000").replace(' ', "");
    let common = "01l 01 01w 0300 04l";
    let erased = format!("{common} 01 01w 00w 07l 01w 0200 01w {}", "ee".repeat(32));
    let command = delete(erasure(1), None);
    assert_eq!(hex(&command.encode()), bytes(&format!("01 34 01 01w {erased} 00")));
    assert!(with_stream(INHERITED_STATE - 1).check_cluster_version(&command).is_err());

    let values = ErasedKeys { arguments: [(4, 1)].into(), ..ErasedKeys::default() };
    let heir = lineage(1, Edit::Delete { cut: Frontier::default(), erased: values });
    let expected = format!("01 34 01 01w {common} 03 00w 00w 00w 01w 0400 0100 00");
    assert_eq!(hex(&delete(heir, None).encode()), bytes(&expected));

    let mut meta = with_fold();
    let heir = lineage(1, Edit::Measures(vec![None, Some(5)]));
    let definition = meta.view("v").unwrap().current.definition.clone();
    let replace = Inheritance::Replace { heir, definition, created_at: Time(9) };
    let encoded = hex(&MetaCommand::Inherit(Box::new(replace)).encode());
    assert!(encoded.starts_with(&bytes(&format!("01 34 02 {common} 02 02w 00 01 0500 09l"))));

    finish_build(&mut meta, 1);
    run(&mut meta, &command);
    assert!(hex(&meta.checkpoint()).contains(&bytes(&format!("01w 02l {erased}"))));
}
