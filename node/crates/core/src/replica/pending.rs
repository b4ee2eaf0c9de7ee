//! Proposals waiting to be agreed.
//!
//! A proposal is known by the index and term its entry got. When another leader is elected, this
//! replica follows the log on and sees what became of the entry: it is executed, or another one is
//! at its index, and then it never will be. That is waited for no longer than an election takes;
//! then, and where the index was skipped by a checkpoint, the caller is told that nobody knows.

use std::collections::BTreeMap;

use super::effects::Reply;
use super::entry::LogPosition;
use crate::ids::{NodeId, RequestId, Term};

/// What an entry was proposed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Command,
    Members,
}

#[derive(Debug)]
struct Waiter {
    request: RequestId,
    purpose: Purpose,
    /// Since another term than that of the entry was seen.
    ticks: u32,
}

/// Waiting proposals, in log order. Those of a former term may stand after those of a newer one:
/// the log may have become shorter in between.
#[derive(Debug, Default)]
pub(super) struct Pending {
    waiting: BTreeMap<LogPosition, Waiter>,
}

impl Pending {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Remembers who waits for the entry at `position`.
    pub(super) fn push(&mut self, position: LogPosition, request: RequestId, purpose: Purpose) {
        self.waiting.insert(position, Waiter { request, purpose, ticks: 0 });
    }

    /// Who waits for the entry at `position`, which is agreed. Whoever waited for another entry at
    /// that index is told that it is not done, and to ask `owner`; whoever waited for an earlier
    /// index, that it is lost.
    pub(super) fn take(
        &mut self,
        position: LogPosition,
        owner: Option<NodeId>,
        replies: &mut Vec<Reply>,
    ) -> Option<RequestId> {
        let mut found = None;
        while let Some(first) = self.waiting.first_entry() {
            let waited = *first.key();
            if position.index < waited.index {
                break;
            }
            let request = first.remove().request;
            if waited == position {
                found = Some(request);
            } else if waited.index == position.index {
                replies.push(Reply::NotOwner { request, owner });
            } else {
                replies.push(Reply::Lost { request });
            }
        }
        found
    }

    /// A tick went by in term `now`. Who has waited for an entry of a former term for `ticks_max`
    /// is told that it is lost.
    pub(super) fn tick(&mut self, now: Term, ticks_max: u32, replies: &mut Vec<Reply>) {
        self.lose_if(replies, |position, waiter| {
            waiter.ticks += u32::from(position.term != now);
            ticks_max <= waiter.ticks
        });
    }

    /// Tells everyone that it is lost.
    pub(super) fn lose_all(&mut self, replies: &mut Vec<Reply>) {
        self.lose_if(replies, |_, _| true);
    }

    /// Tells everyone who waits for a `purpose` that it is lost.
    pub(super) fn lose(&mut self, purpose: Purpose, replies: &mut Vec<Reply>) {
        self.lose_if(replies, |_, waiter| waiter.purpose == purpose);
    }

    fn lose_if(
        &mut self,
        replies: &mut Vec<Reply>,
        mut is_lost: impl FnMut(&LogPosition, &mut Waiter) -> bool,
    ) {
        self.waiting.retain(|position, waiter| {
            let is_lost = is_lost(position, waiter);
            if is_lost {
                replies.push(Reply::Lost { request: waiter.request });
            }
            !is_lost
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Index;

    fn at(index: u64, term: u64) -> LogPosition {
        LogPosition { index: Index(index), term: Term(term) }
    }

    /// The numbers of the requests are their indexes and terms: 101 waits for 10@1.
    fn pending(positions: &[(u64, u64)]) -> Pending {
        let mut pending = Pending::default();
        for &(index, term) in positions {
            pending.push(at(index, term), RequestId(10 * index + term), Purpose::Command);
        }
        pending
    }

    #[test]
    fn what_another_entry_has_replaced_is_not_done_and_what_was_skipped_is_lost() {
        let mut pending = pending(&[(7, 1), (8, 1), (9, 1)]);
        let (mut replies, owner) = (Vec::new(), Some(NodeId(2)));
        assert_eq!(pending.take(at(6, 1), owner, &mut replies), None);
        assert_eq!(replies, []);
        assert_eq!(pending.take(at(8, 2), owner, &mut replies), None);
        let [lost, replaced] = [71, 81].map(RequestId);
        let told = [Reply::Lost { request: lost }, Reply::NotOwner { request: replaced, owner }];
        assert_eq!(replies, told);
        assert_eq!(pending.take(at(9, 1), owner, &mut replies), Some(RequestId(91)));
        assert_eq!(replies.len(), 2);
    }

    #[test]
    fn who_leads_again_with_a_shorter_log_finds_everyone() {
        let mut pending = pending(&[(10, 1), (8, 3), (9, 3), (10, 3)]);
        let (mut replies, owner) = (Vec::new(), Some(NodeId(1)));
        for index in 8..=10 {
            let request = RequestId(10 * index + 3);
            assert_eq!(pending.take(at(index, 3), owner, &mut replies), Some(request));
        }
        assert_eq!(replies, [Reply::NotOwner { request: RequestId(101), owner }]);
    }

    #[test]
    fn patience_is_for_entries_of_former_terms() {
        let mut pending = pending(&[(5, 1), (6, 2)]);
        let mut replies = Vec::new();
        pending.tick(Term(2), 2, &mut replies);
        assert_eq!(replies, []);
        for _ in 0..5 {
            pending.tick(Term(2), 2, &mut replies);
        }
        assert_eq!(replies, [Reply::Lost { request: RequestId(51) }]);
        assert_eq!(pending.take(at(6, 2), None, &mut replies), Some(RequestId(62)));
    }
}
