//! Compares a store that has packs with a plain map.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use proptest::prelude::*;

use super::{PACKS_START, Pack, Packs, format};
use crate::dataflow::state::{StorageError, Stored, Visit, Writes};

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

#[derive(Debug, Default)]
struct Map(BTreeMap<Vec<u8>, Vec<u8>>);

impl Stored for Map {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        Ok(keys.iter().map(|key| self.0.get(*key).cloned()).collect())
    }

    fn scan(&self, start: &[u8], end: Option<&[u8]>, visit: &mut Visit<'_>) -> Outcome {
        let entries = self.0.range(start.to_vec()..);
        let mut entries = entries.take_while(|(key, _)| end.is_none_or(|end| &key[..] < end));
        let _ended_early = entries.try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}

type Outcome = Result<(), StorageError>;

impl Map {
    fn write(&mut self, writes: &Writes) {
        assert!(writes.puts.iter().all(|(key, _)| writes.deletes.iter().all(|it| it != key)));
        writes.deletes.iter().for_each(|key| drop(self.0.remove(key)));
        self.0.extend(writes.puts.iter().map(|(key, value)| (key.to_vec(), value.to_vec())));
    }
}

/// The same entries, with and without packs.
#[derive(Default)]
struct Pair {
    plain: Map,
    packed: Map,
    packs: Packs,
}

fn key(node: u8, number: u32) -> Vec<u8> {
    [[node, 1, 0, 0], number.to_be_bytes()].concat()
}

fn collected(limit: usize, scan: impl FnOnce(&mut Visit<'_>) -> Outcome) -> Entries {
    let mut entries = Vec::new();
    let scanned = scan(&mut |key, value| {
        entries.push((key.to_vec(), value.to_vec()));
        if entries.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    scanned.unwrap();
    entries
}

impl Pair {
    /// Gives ascending keys a value of this size, or deletes them. The result is never packed.
    fn write(&mut self, node: u8, numbers: impl Iterator<Item = u32>, bytes: Option<usize>) {
        let mut writes = Writes::default();
        for number in numbers {
            let key = key(node, number);
            let Some(bytes) = bytes else {
                writes.deletes.push(&key);
                continue;
            };
            if node != u8::MAX && !self.plain.0.contains_key(&key) {
                writes.packable.push(writes.puts.len());
            }
            writes.puts.push(&key, &vec![number as u8; bytes]);
        }
        self.plain.write(&writes);
        match self.packs.translate(&self.packed, &writes).unwrap() {
            Some((translated, packs)) => {
                self.packed.write(&translated);
                self.packs = packs;
            }
            None => self.packed.write(&writes),
        }
    }

    fn pack_count(&self) -> usize {
        self.packed.0.keys().filter(|key| key.starts_with(PACKS_START)).count()
    }

    fn check(&self, packs: &Packs, numbers: Range<u32>) {
        let Pair { plain, packed, .. } = self;
        let all = usize::MAX;
        assert_eq!(
            collected(all, |visit| packs.scan(packed, &[], None, visit)),
            collected(all, |visit| plain.scan(&[], None, visit))
        );
        let mut cursor = packs.cursor(packed, None);
        for node in [0, 1, u8::MAX] {
            let keys = Vec::from_iter(numbers.clone().rev().map(|number| key(node, number)));
            let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
            assert_eq!(packs.get(packed, &keys), plain.get(&keys));

            let (start, end) = (key(node, numbers.start), key(node, numbers.end));
            assert_eq!(
                collected(9, |visit| packs.scan_back(packed, &start, Some(&end), visit)),
                collected(9, |visit| plain.scan_back(&start, Some(&end), visit))
            );

            // Each range begins at the entry at which the one before has broken off.
            let mut start = start;
            loop {
                let found = collected(7, |visit| cursor(&start, Some(&end), visit));
                assert_eq!(found, collected(7, |visit| plain.scan(&start, Some(&end), visit)));
                let Some((last, _)) = found.get(6) else { break };
                start.clone_from(last);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 128,
        rng_seed: prop::test_runner::RngSeed::Fixed(57),
        ..ProptestConfig::default()
    })]

    #[test]
    fn reads_do_not_show_the_packs(
        steps in prop::collection::vec(
            (
                prop::sample::select(vec![0, 0, 1, u8::MAX]),
                0..3_000_u32,
                1..600_u32,
                prop::sample::select(vec![1, 1, 2, 70]),
                prop::option::weighted(0.7, prop::sample::select(vec![0, 16, 16, 200, 1_100])),
            ),
            1..24,
        )
    ) {
        let mut pair = Pair::default();
        for (node, first, count, stride, bytes) in steps {
            let numbers = first..first + count * stride as u32;
            pair.write(node, numbers.step_by(stride), bytes);
            let near = first.saturating_sub(50)..first + count;
            pair.check(&pair.packs, near.clone());
            pair.check(&Packs::of(&pair.packed).unwrap(), near);
        }

        // No pack keeps a deleted entry.
        for node in [0, 1, u8::MAX] {
            let keys = pair.plain.0.keys().filter(|key| key[0] == node);
            let numbers = keys.map(|key| u32::from_be_bytes(key[4..].try_into().unwrap()));
            pair.write(node, Vec::from_iter(numbers).into_iter(), None);
        }
        assert_eq!(pair.packed.0, BTreeMap::new());
    }
}

#[test]
fn rows_that_grow_behind_each_of_many_keys_are_packed() {
    let mut pair = Pair::default();
    for step in 0..10 {
        let of_key = |key: u32| (100 * step..100 * (step + 1)).map(move |row| key << 16 | row);
        pair.write(0, (0..20).flat_map(of_key), Some(16));
    }
    assert_eq!((pair.packed.0.len(), pair.pack_count()), (2_000 + 9 * 20, 9 * 20));
    pair.check(&pair.packs, 0..2_000);
}

#[test]
fn a_run_within_a_pack_divides_that() {
    let mut pair = Pair::default();
    pair.write(0, 0..100, Some(16));
    pair.write(0, (1..=100).map(|number| 1_000 * number), Some(16));
    assert_eq!(pair.pack_count(), 1);
    pair.write(0, 5_001..5_500, Some(16));
    assert_eq!((pair.packed.0.len(), pair.pack_count()), (100 + 5, 5));
    pair.check(&pair.packs, 4_000..7_000);
}

#[test]
fn random_keys_are_not_packed() {
    let mut pair = Pair::default();
    let mut first = 0;
    for count in [3, 2_000, 2_000, 2_000] {
        let hash = |number: u32| number.wrapping_mul(2_654_435_761);
        let mut numbers = Vec::from_iter((first..first + count).map(hash));
        numbers.sort_unstable();
        pair.write(0, numbers.into_iter(), Some(16));
        first += count;
    }
    assert_eq!((pair.packs.is_empty(), pair.pack_count()), (true, 0));
}

#[test]
fn version_1_has_these_bytes() {
    let entries: [(&[u8], &[u8]); 2] = [(&[0, 1, 0, 0, 7], &[9]), (&[0, 1, 0, 0, 8, 8], &[])];
    let value = vec![1, 5, 0, 1, 0, 0, 1, 0, 0, 7, 9, 6, 0, 0, 0, 0, 1, 0, 0, 8, 8];
    assert_eq!(Vec::from_iter(Pack::decode(&value).unwrap().entries()), entries);
    for malformed in [&value[..1], &value[..12], &value[..20], &[2, 0, 0, 0, 0]] {
        assert!(Pack::decode(malformed).is_err(), "{malformed:?}");
    }

    let mut puts = Writes::default().puts;
    format::encode(entries.into_iter(), &mut puts);
    assert_eq!(Vec::from_iter(puts.iter()), [(&[0xff, 0, 0, 1, 0, 0, 8, 8][..], &value[..])]);
}
