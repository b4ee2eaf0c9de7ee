//! Sequences and constraints in the catalog, and their stored forms.

use alluvium_core::comment::{Commented, Part};
use alluvium_core::index::{IndexColumn, IndexDefinition};
use alluvium_core::meta::{Meta, MetaCommand, MetaOutcome, ObjectCommand, SequenceChange};
use alluvium_core::replica::Machine;
use alluvium_core::schema::constraint::{Constraint, ConstraintKind};
use alluvium_core::schema::{ColumnType, Identity};
use alluvium_core::sequence::{NewSequence, SequenceOptions};
use alluvium_core::time::Time;

use super::hex;
use super::holds::{apply, cluster};

/// The id of the sequence, after those of two streams.
const ID: u64 = 3;

/// Returns the command that creates a stream whose sequence starts at 1.
fn create(increment: i64, min: i64, max: i64, cycles: bool) -> MetaCommand {
    let data_type = ColumnType::BigInt;
    let options = SequenceOptions { data_type, start: 1, increment, min, max, cache: 1, cycles };
    let mut definition = cluster().stream("s").unwrap().definition.clone();
    definition.name = "t".into();
    definition.schema.options_mut(0).identity = Some(Identity::Always);
    let declarations = definition.schema.declarations_mut();
    declarations.new_sequences.push(NewSequence { name: "q".into(), column: "n".into(), options });
    let columns = vec![IndexColumn { name: "n".into(), descending: false, nulls_first: false }];
    declarations.indexes.push(IndexDefinition { name: "i".into(), columns });
    declarations.constraints.push(Constraint {
        name: "c".into(),
        columns: vec!["n".into()],
        is_validated: true,
        kind: ConstraintKind::Check("n>0".into()),
    });
    MetaCommand::CreateStream { definition, if_not_exists: false, created_at: Time(1) }
}

fn draw(meta: &mut Meta) -> Vec<i64> {
    let command = MetaCommand::Object(ObjectCommand::Sequence(ID, SequenceChange::Draw(3)));
    assert_eq!(hex(&command.encode()), "0179010300000000000000000300000000000000");
    let MetaOutcome::Drawn(mut drawn) = apply(meta, &command) else { panic!("nothing was drawn") };
    std::iter::from_fn(|| drawn.pop()).collect()
}

#[test]
fn a_draw_ends_at_the_bound() {
    let cases: [(_, [&[i64]; 3]); 4] = [
        (create(1, 1, 4, false), [&[1, 2, 3], &[4], &[]]),
        (create(-2, -2, 4, true), [&[1, -1], &[4, 2, 0], &[-2]]),
        (create(i64::MAX, i64::MIN, i64::MAX, false), [&[1], &[], &[]]),
        (create(i64::MIN, i64::MIN, 1, false), [&[1, i64::MIN + 1], &[], &[]]),
    ];
    for (command, expected) in cases {
        let mut meta = cluster();
        apply(&mut meta, &command);
        for values in expected {
            assert_eq!(draw(&mut meta), values);
            // A repeated command does not start the sequence over.
            assert_eq!(apply(&mut meta, &command), MetaOutcome::StreamExists { name: "t".into() });
        }
    }
}

#[test]
fn the_stored_forms_are_fixed_and_end_with_their_table() {
    let mut meta = cluster();
    apply(&mut meta, &create(1, 1, 4, false));
    let comment = ObjectCommand::Comment(Commented::Id(2), Part::Column("n".into()), "x".into());
    apply(&mut meta, &MetaCommand::Object(comment));
    draw(&mut meta);
    let [one, two, three, four] = [1_u64, 2, 3, 4].map(|number| hex(&number.to_le_bytes()));
    let column = "010000006e";
    for stored in [
        format!(
            "00 00000000 01 00 00000000 01000000 0100000063 01000000 {column} 01 01 030000006e3e30"
        ),
        format!(
            "{three} 0100000071 04 {one}{one}{one}{four}{one} 00 01{two}{column} {three} 01 00"
        ),
        format!("030000006e3e30 00000000 01000000 0100000069 01000000 {column} 00 00"),
        format!("00 {two} 01 {column} 0100000078"),
    ] {
        assert!(hex(&meta.checkpoint()).contains(&stored.replace(' ', "")), "{stored}");
    }
    apply(&mut meta, &MetaCommand::DropStream { name: "t".into(), if_exists: false });
    assert!(meta.sequences().iter().next().is_none() && meta.comments().is_empty());
}
