//! `approx_distinct`: HyperLogLog with 2^14 registers.
//!
//! The top 14 bits of a value's hash select a register, which stores the maximum *rank*: the number
//! of leading zeros in the remaining bits, plus one. The state therefore depends on neither the
//! order nor the multiplicity of values. A sparse sketch is a small hash table and a dense one is
//! an array; the choice depends only on the number of non-empty registers. The estimator is Ertl's
//! ("New cardinality estimation algorithms for HyperLogLog sketches", 2017), with a standard error
//! of 0.81 %.

use std::marker::PhantomData;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, UInt64Array};
use arrow::datatypes::DataType;

use super::codec::{Reader, put_varint};
use super::grouped::{Kernel, SelectedCells};
use super::item::Item;
use super::rows::Rows;
use super::{StateError, tag};

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The largest rank, reached when all remaining bits are zero.
const RANK_MAX: u8 = (64 - INDEX_BITS + 1) as u8;
/// The width of a rank in the table and in the encoded array.
const RANK_BITS: u32 = 6;
/// The maximum number of registers in the sparse representation.
const TABLE_MAX: usize = 1536;
const TABLE_SIZE_MIN: usize = 4;

/// The registers of one group.
#[derive(Debug)]
pub(super) enum Registers {
    /// Sparse: an open-addressing table of `index << 6 | rank`, in which 0 marks a free entry.
    Table { entries: Vec<u32>, used: usize },
    /// Dense: all registers.
    Array(Box<[u8; REGISTERS]>),
}

impl Default for Registers {
    fn default() -> Registers {
        Registers::Table { entries: Vec::new(), used: 0 }
    }
}

impl Registers {
    #[inline]
    fn raise(&mut self, index: usize, rank: u8, heap: &mut usize) {
        match self {
            Registers::Array(ranks) => ranks[index] = ranks[index].max(rank),
            Registers::Table { .. } => self.raise_in_table(index, rank, heap),
        }
    }

    fn raise_in_table(&mut self, index: usize, rank: u8, heap: &mut usize) {
        let Registers::Table { entries, used } = self else { return };
        let entry = (index as u32) << RANK_BITS | u32::from(rank);
        if let Some(place) = find(entries, index) {
            if entries[place] != 0 {
                entries[place] = entry.max(entries[place]);
                return;
            }
            if (*used + 1) * 4 <= entries.len() * 3 {
                entries[place] = entry;
                *used += 1;
                return;
            }
        }
        self.grow(heap);
        self.raise(index, rank, heap);
    }

    /// Grows the table, or converts it to an array, to fit one more register.
    #[cold]
    fn grow(&mut self, heap: &mut usize) {
        let before = self.heap_bytes();
        let Registers::Table { entries, used } = self else { return };
        let old = std::mem::take(entries);
        if *used == TABLE_MAX {
            let mut ranks = Box::new([0; REGISTERS]);
            for (index, rank) in old.into_iter().filter_map(split) {
                ranks[index] = rank;
            }
            *self = Registers::Array(ranks);
        } else {
            *entries = vec![0; (old.len() * 2).max(TABLE_SIZE_MIN)];
            for entry in old.into_iter().filter(|entry| *entry != 0) {
                let index = (entry >> RANK_BITS) as usize;
                let place = find(entries, index).expect("the table is not full");
                entries[place] = entry;
            }
        }
        *heap = *heap - before + self.heap_bytes();
    }

    fn used(&self) -> usize {
        match self {
            Registers::Table { used, .. } => *used,
            Registers::Array(ranks) => ranks.iter().filter(|rank| **rank != 0).count(),
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Registers::Table { entries, .. } => size_of_val(entries.as_slice()),
            Registers::Array(_) => REGISTERS,
        }
    }

    /// Returns the number of registers with each rank.
    fn ranks(&self) -> [u32; RANK_MAX as usize + 1] {
        let mut counts = [0; RANK_MAX as usize + 1];
        match self {
            Registers::Table { entries, used } => {
                counts[0] = (REGISTERS - used) as u32;
                for (_, rank) in entries.iter().copied().filter_map(split) {
                    counts[usize::from(rank)] += 1;
                }
            }
            Registers::Array(ranks) => {
                // Adjacent registers often have the same rank. Four histograms avoid a dependency
                // chain on one counter.
                let mut beside = [[0_u32; RANK_MAX as usize + 1]; 4];
                for four in ranks.as_chunks::<4>().0 {
                    for (counts, rank) in beside.iter_mut().zip(four) {
                        counts[usize::from(*rank)] += 1;
                    }
                }
                for (place, count) in counts.iter_mut().enumerate() {
                    *count = beside.iter().map(|counts| counts[place]).sum();
                }
            }
        }
        counts
    }

    fn estimate(&self) -> u64 {
        let counts = self.ranks();
        let all = REGISTERS as f64;
        if counts[0] as usize == REGISTERS {
            return 0;
        }
        let last = usize::from(RANK_MAX);
        let mut sum = all * tau(1.0 - f64::from(counts[last]) / all);
        for count in counts[1..last].iter().rev() {
            sum = 0.5 * (sum + f64::from(*count));
        }
        sum += all * sigma(f64::from(counts[0]) / all);
        (all * all / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64
    }
}

/// Returns the register index and the rank of a hash.
#[inline]
fn register_of(hash: u64) -> (usize, u8) {
    let index = (hash >> (64 - INDEX_BITS)) as usize;
    // A sentinel bit bounds the number of leading zeros.
    let rest = hash << INDEX_BITS | 1 << (INDEX_BITS - 1);
    (index, rest.leading_zeros() as u8 + 1)
}

/// Returns the register's entry or the free entry for it. Returns `None` if the table is
/// unallocated.
#[inline]
fn find(entries: &[u32], index: usize) -> Option<usize> {
    let mask = entries.len().checked_sub(1)?;
    let mut place = index & mask;
    while entries[place] != 0 && (entries[place] >> RANK_BITS) as usize != index {
        place = (place + 1) & mask;
    }
    Some(place)
}

fn split(entry: u32) -> Option<(usize, u8)> {
    let rank = (entry & ((1 << RANK_BITS) - 1)) as u8;
    (entry != 0).then_some(((entry >> RANK_BITS) as usize, rank))
}

/// Corrects for registers that are still empty.
fn sigma(mut share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut weight, mut sum) = (1.0, share);
    loop {
        share *= share;
        let before = sum;
        sum += share * weight;
        weight += weight;
        if sum == before {
            return sum;
        }
    }
}

/// Corrects for saturated registers.
fn tau(mut share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut weight, mut sum) = (1.0, 1.0 - share);
    loop {
        share = share.sqrt();
        let before = sum;
        weight *= 0.5;
        sum -= (1.0 - share) * (1.0 - share) * weight;
        if sum == before {
            return sum / 3.0;
        }
    }
}

/// The `approx_distinct` kernel for values of `I`.
#[derive(Debug)]
pub(super) struct ApproxDistinct<I> {
    pub output_type: DataType,
    pub items: PhantomData<fn() -> I>,
}

impl<I: Item> Kernel for ApproxDistinct<I> {
    type Cell = Registers;

    const TAG: u8 = tag::APPROX_DISTINCT;
    const WHAT: &'static str = "approx_distinct";

    fn update(
        &self,
        cells: &mut [Registers],
        rows: Rows<'_>,
        arguments: &[ArrayRef],
        heap: &mut usize,
    ) -> Result<(), StateError> {
        // Fast path: a query without GROUP BY has one group, which soon becomes dense.
        if let [Registers::Array(ranks)] = cells {
            return I::each(rows, &arguments[0], |_slot, value| {
                let (index, rank) = register_of(I::hash64(value));
                ranks[index] = ranks[index].max(rank);
                Ok(())
            });
        }
        I::each(rows, &arguments[0], |slot, value| {
            let (index, rank) = register_of(I::hash64(value));
            cells[slot].raise(index, rank, heap);
            Ok(())
        })
    }

    fn encode(&self, cell: &Registers, out: &mut Vec<u8>) {
        put_varint(cell.used() as u64, out);
        match cell {
            Registers::Table { entries, .. } => {
                let mut entries: Vec<u32> = entries.iter().copied().filter(|at| *at != 0).collect();
                entries.sort_unstable();
                let mut before = 0;
                for entry in entries {
                    put_varint(u64::from(entry - before), out);
                    before = entry;
                }
            }
            Registers::Array(ranks) => {
                for four in ranks.as_chunks::<4>().0 {
                    let bits = four.iter().rev().fold(0, |bits, rank| bits << 6 | u32::from(*rank));
                    out.extend_from_slice(&bits.to_le_bytes()[..3]);
                }
            }
        }
    }

    fn merge(
        &self,
        cell: &mut Registers,
        bytes: &mut Reader<'_>,
        heap: &mut usize,
    ) -> Result<(), StateError> {
        let used = bytes.varint()?;
        if used <= TABLE_MAX as u64 {
            let mut entry = 0;
            for _ in 0..used {
                entry = bytes.varint()?.saturating_add(entry);
                let found = u32::try_from(entry).ok().and_then(split);
                match found {
                    Some((index, rank @ 1..=RANK_MAX)) if index < REGISTERS => {
                        cell.raise(index, rank, heap);
                    }
                    Some(_) | None => return Err(bytes.malformed("there is no such register")),
                }
            }
            return Ok(());
        }
        let (packed, _) = bytes.bytes(REGISTERS / 4 * 3)?.as_chunks::<3>();
        for (place, three) in packed.iter().enumerate() {
            let bits = u32::from_le_bytes([three[0], three[1], three[2], 0]);
            for part in 0..4 {
                let rank = (bits >> (6 * part)) as u8 & 0x3F;
                if RANK_MAX < rank {
                    return Err(bytes.malformed("a register exceeds the maximum rank"));
                }
                if rank != 0 {
                    cell.raise(4 * place + part, rank, heap);
                }
            }
        }
        Ok(())
    }

    fn absorb(
        &self,
        cell: &mut Registers,
        other: &Registers,
        heap: &mut usize,
    ) -> Result<(), StateError> {
        match (&mut *cell, other) {
            (Registers::Array(ranks), Registers::Array(others)) => {
                for (rank, other) in ranks.iter_mut().zip(others.iter()) {
                    *rank = (*rank).max(*other);
                }
            }
            (Registers::Table { entries, used: 0 }, Registers::Array(others)) => {
                *heap = *heap - size_of_val(entries.as_slice()) + REGISTERS;
                *cell = Registers::Array(others.clone());
            }
            (_, Registers::Array(others)) => {
                for (index, &rank) in others.iter().enumerate().filter(|(_, rank)| **rank != 0) {
                    cell.raise(index, rank, heap);
                }
            }
            (_, Registers::Table { entries, .. }) => {
                for (index, rank) in entries.iter().copied().filter_map(split) {
                    cell.raise(index, rank, heap);
                }
            }
        }
        Ok(())
    }

    fn finish(&self, cells: &SelectedCells<'_, Registers>) -> Result<ArrayRef, StateError> {
        let estimates = cells.iter().map(Registers::estimate);
        Ok(match self.output_type {
            DataType::UInt64 => Arc::new(UInt64Array::from_iter_values(estimates)),
            _ => {
                let estimates = estimates.map(|count| i64::try_from(count).unwrap_or(i64::MAX));
                Arc::new(Int64Array::from_iter_values(estimates))
            }
        })
    }

    fn heap_bytes(&self, cell: &Registers) -> usize {
        cell.heap_bytes()
    }
}
