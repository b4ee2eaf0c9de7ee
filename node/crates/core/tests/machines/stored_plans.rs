//! The stored plans of dataflows.

use alluvium_core::ids::ViewId;
use alluvium_core::meta::holds::InputVersion;
use alluvium_core::meta::version::STORED_PLANS;
use alluvium_core::meta::{Meta, MetaCommand, MetaOutcome, StorePlan};
use alluvium_core::replica::Machine;
use alluvium_core::time::Time;
use alluvium_core::view::{PLAN_BYTES_MAX, StoredPlan};

use super::alter::with_stream;
use super::hex;
use super::schemas::{run, view};

/// Returns a catalog with the dataflow `v`, which is generation 1.
fn with_dataflow() -> Meta {
    let mut meta = with_stream(STORED_PLANS);
    let mut create = view("v", &["s"]);
    if let MetaCommand::CreateView { definition, .. } = &mut create {
        definition.materialized = true;
        definition.options.dataflow = true;
    }
    run(&mut meta, &create);
    meta
}

/// Returns the command that stores a plan for generation 1.
pub fn store(schemas: u64, number: u32, bytes: &[u8]) -> MetaCommand {
    let inputs = InputVersion { newest_view: 0, schemas };
    let plan = StoredPlan { number, bytes: bytes.to_vec().into() };
    MetaCommand::StorePlan(StorePlan { view: ViewId(1), inputs, plan })
}

#[test]
fn the_first_plan_for_the_present_inputs_wins() {
    let mut meta = with_dataflow();
    assert_eq!(run(&mut meta, &store(1, 1, b"other inputs")), MetaOutcome::NothingToDo);
    assert_eq!(run(&mut meta, &store(0, 1, b"first")), MetaOutcome::ViewPlanned);
    assert_eq!(run(&mut meta, &store(0, 1, b"late")), MetaOutcome::NothingToDo);
    assert_eq!(run(&mut meta, &store(0, 2, b"second")), MetaOutcome::ViewPlanned);

    // A new generation is planned anew.
    run(&mut meta, &MetaCommand::RebuildView { name: "v".into(), created_at: Time(1) });
    let entry = meta.view("v").unwrap();
    assert_eq!(entry.current.plan.as_ref().unwrap().bytes, &b"second"[..]);
    assert_eq!(entry.next.as_ref().unwrap().plan, None);
}

#[test]
fn a_plan_has_fixed_bytes_in_its_command_and_in_the_checkpoint() {
    // A pair of digits is one byte. The suffixes `w` and `l` widen it to four and to eight bytes.
    let bytes = |text: &str| text.replace('l', "00000000w").replace('w', "000000").replace(' ', "");
    let command = store(0, 1, &[0xab, 0xcd]);
    assert_eq!(hex(&command.encode()), bytes("01 3a 01l 00l 00l 01w 02w abcd"));
    assert!(with_stream(STORED_PLANS - 1).check_cluster_version(&command).is_err());
    assert!(store(0, 1, &vec![0; PLAN_BYTES_MAX + 1]).encode_valid().is_err());

    let mut meta = with_dataflow();
    run(&mut meta, &command);
    assert!(hex(&meta.checkpoint()).contains(&bytes("01w 01l 01w 02w abcd")));
    assert_eq!(Meta::restore(&meta.checkpoint()).as_ref(), Ok(&meta));
}
