//! Election timeouts: by a place in line, or drawn from a seed.
//!
//! The followers of one leader know the same voters, and last heard it at about the same time. So
//! they need no luck to stand one after the other: each has its place *in line*. Who knows no
//! leader draws, as Raft has it, and so does everybody after an election that failed.
//!
//! The Raft library draws its own from the operating system; a run could then not be repeated. So
//! each of its draws is overwritten by ours, in production as in the simulator.

use std::ops::Range;

use crate::ids::GroupId;

/// Between two places in line, and between the shortest timeout and the first place: until that has
/// passed a follower votes for nobody. The ticks of two nodes are up to one apart; the second tick
/// is for the messages.
const GAP_TICKS: u64 = 2;

/// Gives election timeouts.
#[derive(Debug)]
pub(super) struct Timeouts {
    group: GroupId,
    state: u64,
    ticks: Range<u32>,
}

impl Timeouts {
    pub(super) fn new(group: GroupId, seed: u64, ticks: Range<u32>) -> Timeouts {
        Timeouts { group, state: seed, ticks }
    }

    /// The timeout of one of the voters that follow a leader, in ticks; none where it is not among
    /// them, or the line is longer than the range. Each group's line begins elsewhere, so that what
    /// a dead node owned does not all go to one other.
    pub(super) fn in_line(
        &self,
        me: u64,
        followers: impl Iterator<Item = u64> + Clone,
    ) -> Option<usize> {
        followers.clone().find(|id| *id == me)?;
        let count = followers.clone().count() as u64;
        let lower = followers.filter(|id| *id < me).count() as u64;
        let place = (self.group.0 % count + lower) % count;
        let start = u64::from(self.ticks.start);
        let fits = start + GAP_TICKS * count < u64::from(self.ticks.end);
        fits.then(|| usize::try_from(start + GAP_TICKS * (place + 1)).expect("it is below a u32"))
    }

    /// The next timeout, in ticks.
    pub(super) fn draw(&mut self) -> usize {
        let width = u64::from(self.ticks.end - self.ticks.start);
        let extra = u32::try_from(self.next() % width).expect("the width is a u32");
        (self.ticks.start + extra) as usize
    }

    /// SplitMix64: a counter stirred by two multiplications (Steele, Lea, Flood 2014).
    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_follower_has_its_own_place_and_each_is_first_somewhere() {
        let line = |group, followers: &[u64]| -> Vec<Option<usize>> {
            let timeouts = Timeouts::new(GroupId(group), 7, 10..20);
            followers.iter().map(|me| timeouts.in_line(*me, followers.iter().copied())).collect()
        };
        assert_eq!(line(0, &[9, 4]), [14, 12].map(Some));
        assert_eq!(line(1, &[9, 4]), [12, 14].map(Some));
        assert_eq!(line(u64::MAX, &[1, 2, 4, 5]), [18, 12, 14, 16].map(Some));
        assert_eq!(line(1, &[1, 2, 3, 4, 5, 6]), [None; 6], "too many for the range");
        assert_eq!(Timeouts::new(GroupId(1), 7, 10..20).in_line(3, [1, 2].into_iter()), None);
    }

    #[test]
    fn the_same_seed_draws_the_same_and_stays_in_range() {
        let mut left = Timeouts::new(GroupId(1), 7, 10..20);
        let mut right = Timeouts::new(GroupId(1), 7, 10..20);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..200 {
            let ticks = left.draw();
            assert_eq!(ticks, right.draw());
            assert!((10..20).contains(&ticks), "{ticks}");
            seen.insert(ticks);
        }
        assert_eq!(seen.len(), 10, "every timeout of the range is drawn sooner or later");
    }
}
