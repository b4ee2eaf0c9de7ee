//! Loopback ports that no other test takes, even while the node that uses them is down.
//!
//! A process reserves a block of TCP ports by binding the UDP port with the block's first number,
//! which the kernel releases when the process exits.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

use anyhow::{Context, Result};

/// The ports lie below those of the Python tests and those that the kernel gives to connections.
const PORTS: Range<u16> = 10_000..15_000;
const BLOCK_PORTS: u16 = 20;

static ALLOCATOR: Mutex<Allocator> = Mutex::new(Allocator::new());

struct Allocator {
    reservations: Vec<UdpSocket>,
    /// The rest of the latest block.
    unused: Range<u16>,
}

/// Returns a free loopback address that this process has not returned before.
pub fn reserve_address() -> Result<String> {
    let port = ALLOCATOR.lock().expect("the port lock is not poisoned").reserve()?;
    Ok(format!("127.0.0.1:{port}"))
}

impl Allocator {
    const fn new() -> Allocator {
        Allocator { reservations: Vec::new(), unused: 0..0 }
    }

    fn reserve(&mut self) -> Result<u16> {
        let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
        loop {
            if let Some(port) = self.unused.find(is_free) {
                return Ok(port);
            }
            // Each process starts at another block, so that a released one is not reused at once.
            let mut blocks = Vec::from_iter(PORTS.step_by(BLOCK_PORTS.into()));
            let start = std::process::id() as usize % blocks.len();
            blocks.rotate_left(start);
            let bind = |first| UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok();
            let reservation =
                blocks.into_iter().find_map(bind).context("all test ports are in use")?;
            let first = reservation.local_addr()?.port();
            self.unused = first..first + BLOCK_PORTS;
            self.reservations.push(reservation);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn two_allocators_share_no_port() -> Result<()> {
        let mut allocators = [Allocator::new(), Allocator::new()];
        let mut ports = BTreeSet::new();
        for round in 0..100 {
            assert!(ports.insert(allocators[round % 2].reserve()?));
        }
        Ok(())
    }
}
