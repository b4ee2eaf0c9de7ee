//! The row locks of a partition, and the choice of a deadlock's victim.

use std::time::Duration;

use alluvium_core::ids::{NodeId, Term};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::time::Time;
use alluvium_core::transaction::{
    ALL_KEYS, Activity, Holder, LockRequest, Locks, is_deadlock_victim,
};

fn holder(number: u64) -> Holder {
    Holder { node: NodeId(1), number }
}

/// Requests locks at second 10 that delay upserts for 5 seconds. Returns true if they are granted.
fn lock(locks: &mut Locks, number: u64, keys: &[u64]) -> bool {
    lock_as(locks, number, 0, keys)
}

fn lock_as(locks: &mut Locks, number: u64, sequence: u64, keys: &[u64]) -> bool {
    let delays_upserts = Duration::from_secs(5);
    locks.request(LockRequest {
        holder: holder(number),
        sequence,
        keys: keys.into(),
        delays_upserts,
    });
    locks.grant(Duration::from_secs(10), &|_| false) == [holder(number)]
}

fn unlock(locks: &mut Locks, number: u64) -> Vec<Holder> {
    locks.unlock(holder(number));
    locks.grant(Duration::from_secs(10), &|_| false)
}

#[test]
fn only_holders_pass_a_waiting_request() {
    for large in [&[1, 2, 3][..], &[ALL_KEYS]] {
        let locks = &mut Locks::new(Term(1));
        assert!(lock(locks, 1, &[1]));
        assert!(!lock(locks, 2, large));
        assert!(!lock(locks, 3, &[2]));
        assert!(!lock(locks, 2, large), "a repeated request keeps its place");
        assert_eq!(locks.blockers(holder(2)), [holder(1)]);
        assert_eq!(locks.blockers(holder(3)), [holder(2)]);
        assert!(lock(locks, 1, &[1, 3]));
        assert_eq!(unlock(locks, 1), [holder(2)]);
        assert_eq!(unlock(locks, 2), [holder(3)]);
    }
}

#[test]
fn a_staged_key_is_not_granted() {
    let locks = &mut Locks::new(Term(1));
    assert!(lock(locks, 1, &[1]));
    assert!(!lock(locks, 2, &[1]));
    locks.unlock(holder(1));
    assert_eq!(locks.grant(Duration::ZERO, &|keys| keys.contains(&1)), []);
    assert_eq!(locks.grant(Duration::ZERO, &|_| false), [holder(2)]);
}

#[test]
fn a_token_ends_with_a_change_a_lost_lock_or_the_term() {
    let locks = &mut Locks::new(Term(1));
    lock(locks, 1, &[1]);
    let first = locks.token(holder(1));
    lock(locks, 1, &[2]);
    locks.invalidate(&[3]);
    assert_eq!(locks.token(holder(1)), first);
    locks.invalidate(&[2]);
    let second = locks.token(holder(1));
    assert_ne!(second, first);
    unlock(locks, 1);
    for locks in [locks, &mut Locks::new(Term(2))] {
        lock(locks, 1, &[1]);
        assert!(![None, first, second].contains(&locks.token(holder(1))));
    }
}

#[test]
fn an_upsert_waits_only_for_earlier_holders_and_only_for_a_time() {
    let locks = &mut Locks::new(Term(1));
    lock(locks, 1, &[1]);
    let cases = [(1, 11, 14), (2, 11, 14), (1, 9, 14), (1, 11, 15)];
    let waits = cases.map(|(key, arrived, now)| {
        locks.delays(&[key], Duration::from_secs(arrived), Duration::from_secs(now))
    });
    assert_eq!(waits, [true, false, false, false]);
}

#[test]
fn a_deadlock_has_one_victim_with_few_locks() {
    // The fourth transaction waits for the cycle of the others.
    let waits: [(u8, u64, u64); 4] = [(1, 2, 2), (2, 2, 3), (3, 9, 1), (4, 1, 1)];
    let open = waits.map(|(number, locks, blocker)| Activity {
        holder: holder(number.into()),
        user: Caller::Unrestricted,
        started_at: Time(number.into()),
        is_committing: false,
        rows: 0,
        bytes: 0,
        locks,
        waits_for: vec![holder(blocker)],
    });
    let victims = [1, 2, 3, 4].map(|number| is_deadlock_victim(holder(number), &open));
    assert_eq!(victims, [false, true, false, false]);
    assert!(!is_deadlock_victim(holder(2), &open[1..]));
}

#[test]
fn a_late_partial_unlock_frees_no_key_of_another_request() {
    for undone in [&[1, 2, 3][..], &[ALL_KEYS]] {
        let locks = &mut Locks::new(Term(1));
        assert!(lock_as(locks, 1, 0, &[1]));
        let token = locks.token(holder(1));
        assert!(lock_as(locks, 1, 1, undone));
        assert!(lock_as(locks, 1, 2, &[2]));
        assert!(lock_as(locks, 1, 1, undone), "a repetition can be late too");
        locks.unlock_requests(holder(1), &(1..2));
        assert_eq!(locks.token(holder(1)), token);
        assert_eq!([1, 2, 3].map(|key| lock(locks, 2, &[key])), [false, false, true]);
        locks.unlock_requests(holder(1), &(0..3));
        assert_eq!(locks.token(holder(1)), None);
    }
}

#[test]
fn a_partial_unlock_withdraws_only_its_own_requests() {
    let locks = &mut Locks::new(Term(1));
    assert!(lock(locks, 1, &[1]));
    assert!(!lock_as(locks, 2, 0, &[1]));
    assert!(!lock_as(locks, 3, 1, &[1]));
    locks.unlock_requests(holder(2), &(0..1));
    locks.unlock_requests(holder(3), &(0..1));
    assert_eq!(unlock(locks, 1), [holder(3)]);
}
