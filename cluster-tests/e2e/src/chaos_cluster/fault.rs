//! The faults that can be injected into a cluster.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

/// The fault of one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Fault {
    /// SIGKILL a partition's owner.
    KillOwner,
    /// SIGKILL all nodes in quick succession.
    KillAll,
    /// Pause the owner for longer than an election takes.
    PauseOwner,
    /// Partition the network, with the owner in the minority.
    Split,
    /// Drop either the inbound or the outbound peer traffic of the owner.
    OneWay,
    /// Isolate the owner from other nodes but not from clients.
    IsolateOwner,
    /// Flip a bit in a segment of the running owner, or in any of its stores while it is down.
    BitRot,
}

/// All faults.
pub const FAULTS: [Fault; 7] = [
    Fault::KillOwner,
    Fault::KillAll,
    Fault::PauseOwner,
    Fault::Split,
    Fault::OneWay,
    Fault::IsolateOwner,
    Fault::BitRot,
];

impl Fault {
    /// Returns true if the fault needs network namespaces.
    pub fn cuts_links(self) -> bool {
        match self {
            Fault::KillOwner | Fault::KillAll | Fault::PauseOwner | Fault::BitRot => false,
            Fault::Split | Fault::OneWay | Fault::IsolateOwner => true,
        }
    }

    /// Returns the range of the fault's duration. It counts from the failover if a majority
    /// remains, otherwise from the injection. A failover includes an election, so even a zero
    /// duration outlasts one.
    pub fn length(self, is_taken_over: bool) -> Range<Duration> {
        let millis = |start, end| Duration::from_millis(start)..Duration::from_millis(end);
        match self {
            Fault::KillAll | Fault::BitRot => millis(0, 500),
            Fault::KillOwner
            | Fault::PauseOwner
            | Fault::Split
            | Fault::OneWay
            | Fault::IsolateOwner => match is_taken_over {
                true => millis(0, 1_000),
                false => millis(2_000, 5_000),
            },
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Fault::KillOwner => "kill-owner",
            Fault::KillAll => "kill-all",
            Fault::PauseOwner => "pause-owner",
            Fault::Split => "split",
            Fault::OneWay => "one-way",
            Fault::IsolateOwner => "isolate-owner",
            Fault::BitRot => "bit-rot",
        })
    }
}
