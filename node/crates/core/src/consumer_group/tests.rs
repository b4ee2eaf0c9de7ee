//! Rebalances, timeouts and the stored form of a group.

use super::*;

/// Version 1 of a group whose one member, `a`, has the assignment `A`.
pub(super) const STORED: &[u8] = b"\x01\x01\0\0\0\x05\0\0\0range\x01\0\0\0\x01\0\0\0a\
    \0\0\0\0\0\0\0\0\0\0\0\0\x08\0\0\0consumer\x10\x27\0\0\x30\x75\0\0\
    \x01\0\0\0\x05\0\0\0range\x01\0\0\0a\x01\0\0\0A";

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn member(id: &str, protocols: &[&str]) -> Member {
    Member {
        id: id.into(),
        session_timeout: at(10),
        rebalance_timeout: at(30),
        protocol_type: "consumer".into(),
        protocols: protocols.iter().map(|it| (it.to_string(), id.to_owned().into())).collect(),
        ..Member::default()
    }
}

fn assigned(ids: &[&str]) -> Vec<(String, Bytes)> {
    ids.iter().map(|id| (id.to_string(), id.to_uppercase().into())).collect()
}

fn stable() -> Group {
    let mut group = Group::default();
    group.join(member("a", &["range"]), true, at(0)).unwrap();
    assert_eq!(group.sync(("a", 1), &assigned(&["a"]), at(0)), Ok(Some("A".into())));
    group
}

#[test]
fn a_new_member_waits_until_the_others_have_joined_again() {
    let mut group = stable();
    group.join(member("b", &["sticky", "range"]), true, at(1)).unwrap();
    assert_eq!(group.joined("b", at(1)), Ok(None));
    assert_eq!(group.heartbeat(("a", 1), at(2)), Err(GroupError::Rebalancing));
    assert_eq!(group.check_commit(("a", 1), at(2)), Ok(()));
    group.join(member("a", &["own", "range"]), false, at(2)).unwrap();

    let [a, b] = ["a", "b"].map(|id| group.joined(id, at(2)).unwrap().unwrap());
    assert_eq!((b.generation, b.protocol.as_str(), b.leader.as_str()), (2, "range", "a"));
    assert_eq!((a.members.len(), b.members.len()), (2, 0));
    assert_eq!(group.sync(("b", 2), &assigned(&["b"]), at(3)), Ok(None));
    assert_eq!(group.check_commit(("b", 2), at(3)), Err(GroupError::Rebalancing));
    assert_eq!(group.sync(("a", 2), &assigned(&["a", "b"]), at(3)), Ok(Some("A".into())));
    assert_eq!(group.sync(("b", 2), &[], at(3)), Ok(Some("B".into())));
    assert_eq!(group.check_commit(("a", 1), at(3)), Err(GroupError::IllegalGeneration));
    assert_eq!(group.check_commit(("", -1), at(3)), Err(GroupError::UnknownMember));
}

#[test]
fn a_member_that_is_silent_or_late_is_removed() {
    let mut group = stable();
    assert_eq!(group.heartbeat(("a", 1), at(11)), Err(GroupError::UnknownMember));
    assert_eq!(group.check_commit(("", -1), at(11)), Ok(()));

    // `a` keeps sending heartbeats, but never joins again.
    let mut group = stable();
    group.join(member("b", &["range"]), true, at(0)).unwrap();
    for second in 1..=30 {
        assert_eq!(group.heartbeat(("a", 1), at(second)), Err(GroupError::Rebalancing));
        assert_eq!(group.joined("b", at(second)), Ok(None));
    }
    assert_eq!(group.joined("b", at(31)).unwrap().unwrap().leader, "b");
    // `b` now leads, but never sends the assignments.
    (32..=61).for_each(|second| group.heartbeat(("b", 2), at(second)).unwrap());
    assert_eq!(group.heartbeat(("b", 2), at(62)), Err(GroupError::UnknownMember));
}

#[test]
fn a_member_must_fit_the_group() {
    let mut group = stable();
    let mut join = |member, is_new| group.join(member, is_new, at(0));
    assert_eq!(join(member("b", &["sticky"]), true), Err(GroupError::InconsistentProtocol));
    assert_eq!(join(member("b", &["range"]), false), Err(GroupError::UnknownMember));
    let large = member(&"b".repeat(METADATA_BYTES_MAX), &["range"]);
    assert_eq!(join(large, true), Err(GroupError::Full));
    assert_eq!(group.phase(), Phase::Stable);
}

#[test]
fn a_restarted_instance_replaces_its_former_self() {
    let mut group = Group::default();
    for id in ["a", "b"] {
        group.join(Member { instance: "i".into(), ..member(id, &["range"]) }, true, at(0)).unwrap();
    }
    assert_eq!(group.joined("b", at(0)).unwrap().unwrap().members.len(), 1);
    let former = Member { instance: "i".into(), ..member("a", &["range"]) };
    assert_eq!(group.join(former, false, at(0)), Err(GroupError::Fenced));
    assert_eq!(group.check_instance("b", "i"), Ok(()));
    assert_eq!(group.leave("a", at(0)), Err(GroupError::UnknownMember));
}

#[test]
fn a_stored_group_goes_on_in_its_generation() {
    assert_eq!(stable().encode(), STORED);
    let mut group = Group::decode(STORED, at(100)).unwrap();
    assert_eq!(group.sync(("a", 1), &[], at(105)), Ok(Some("A".into())));
}
