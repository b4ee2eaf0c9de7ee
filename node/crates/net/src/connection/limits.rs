//! Connection limits and eviction.
//!
//! A connection is unauthenticated until one of its requests is accepted. When a listener reaches
//! its limit, it closes the oldest unauthenticated connection. A legitimate client authenticates
//! within milliseconds, so idle unauthenticated clients cannot lock others out.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

use super::ListenerKind;

/// The connection limit of a listener. Each connection costs a task and some tens of kilobytes.
pub const CONNECTIONS_MAX: usize = 1_000;

/// The open files that connections must leave to the node: 512 for the two databases, and the rest
/// for segments and outgoing connections.
const FILES_RESERVED: u64 = 768;

/// The limit for one remote host. Loopback is exempt, because a local proxy may carry all clients.
pub const CONNECTIONS_PER_HOST_MAX: usize = 100;

/// The most connections of one listener.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The limit for all hosts together.
    pub total: usize,
    /// The limit for one remote host.
    pub per_host: usize,
}

impl ConnectionLimits {
    /// The limits of a listener that has no settings.
    pub const DEFAULT: ConnectionLimits =
        ConnectionLimits { total: CONNECTIONS_MAX, per_host: CONNECTIONS_PER_HOST_MAX };

    /// Returns the limits in a process that may have `files_max` open files. Each listener has its
    /// own share, so that clients cannot lock out peers or health checks.
    #[must_use]
    pub fn within(self, files_max: u64) -> ConnectionLimits {
        // A limit that is too low for the whole reserve still leaves a quarter to connections.
        let spare = files_max.saturating_sub(FILES_RESERVED).max(files_max / 4);
        let share = usize::try_from(spare).unwrap_or(usize::MAX) / ListenerKind::ALL.len();
        ConnectionLimits { total: self.total.min(share), ..self }
    }
}

/// The reason why this node refused or closed a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The listener was full of authenticated connections.
    Full,
    /// The connection was unauthenticated and was evicted for a new one.
    Evicted,
    /// The TLS handshake failed or timed out.
    Handshake,
    /// The protocol preface, or a request that had started, did not arrive in time.
    Slow,
    /// The client read nothing for too long while a response was pending.
    Stalled,
}

impl CloseReason {
    /// All reasons, in the order of their counters.
    const ALL: [CloseReason; 5] = [
        CloseReason::Full,
        CloseReason::Evicted,
        CloseReason::Handshake,
        CloseReason::Slow,
        CloseReason::Stalled,
    ];

    /// Returns the value of the `reason` label in metrics.
    fn as_str(self) -> &'static str {
        match self {
            CloseReason::Full => "full",
            CloseReason::Evicted => "gave_way",
            CloseReason::Handshake => "handshake",
            CloseReason::Slow => "slow",
            CloseReason::Stalled => "stalled",
        }
    }
}

/// Tracks and limits the connections of one listener.
#[derive(Debug, Default)]
pub struct ConnectionLimiter {
    slots: Mutex<Slots>,
    rejections: [AtomicU64; CloseReason::ALL.len()],
}

#[derive(Debug, Default)]
struct Slots {
    count: usize,
    by_host: BTreeMap<IpAddr, usize>,
    /// Eviction candidates in order of arrival. Some may have authenticated since.
    unauthenticated: BTreeMap<u64, Arc<ConnectionSlot>>,
    next: u64,
}

/// The state that a connection shares with its listener's limiter.
#[derive(Debug)]
pub struct ConnectionSlot {
    limiter: Arc<ConnectionLimiter>,
    host: IpAddr,
    number: u64,
    is_authenticated: AtomicBool,
    evicted: AtomicBool,
    /// Wakes the task that reads from the connection.
    waker: AtomicWaker,
}

/// A connection's permit, which frees its slot when dropped.
#[derive(Debug)]
pub struct ConnectionPermit(Arc<ConnectionSlot>);

impl ConnectionLimiter {
    /// Returns a permit for a new connection, evicting another if necessary. Returns `None` if a
    /// limit is reached and all connections under it are authenticated.
    pub fn take(
        self: &Arc<ConnectionLimiter>,
        host: IpAddr,
        limits: ConnectionLimits,
    ) -> Option<ConnectionPermit> {
        let host = host.to_canonical();
        let mut slots = self.slots.lock();
        let here = slots.by_host.get(&host).copied().unwrap_or(0);
        let is_crowded = !host.is_loopback() && limits.per_host <= here;
        let has_capacity = if is_crowded {
            slots.evict_oldest(Some(host))
        } else {
            slots.count < limits.total || slots.evict_oldest(None)
        };
        if !has_capacity {
            self.count(CloseReason::Full);
            return None;
        }
        let number = slots.next;
        let slot = Arc::new(ConnectionSlot {
            limiter: self.clone(),
            host,
            number,
            is_authenticated: AtomicBool::new(false),
            evicted: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        });
        slots.next += 1;
        slots.count += 1;
        *slots.by_host.entry(host).or_default() += 1;
        slots.unauthenticated.insert(number, slot.clone());
        Some(ConnectionPermit(slot))
    }

    /// Returns the number of open connections.
    pub fn held(&self) -> usize {
        self.slots.lock().count
    }

    /// Returns the number of connections refused or closed since the node started, by reason.
    pub fn rejections(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.rejections.iter().map(|count| count.load(Ordering::Relaxed));
        CloseReason::ALL.map(CloseReason::as_str).into_iter().zip(counts)
    }

    fn count(&self, reason: CloseReason) {
        self.rejections[reason as usize].fetch_add(1, Ordering::Relaxed);
    }
}

impl Slots {
    /// Evicts the oldest unauthenticated connection, of `host` if given. Returns false if there is
    /// none.
    fn evict_oldest(&mut self, host: Option<IpAddr>) -> bool {
        self.unauthenticated.retain(|_, slot| !slot.is_authenticated());
        let mut others = self.unauthenticated.values();
        let oldest = others.find(|slot| host.is_none_or(|host| slot.host == host));
        let Some(oldest) = oldest.cloned() else { return false };
        // The slot is free at once; the connection's task ends when it next runs.
        self.release(&oldest);
        oldest.record_rejection(CloseReason::Evicted);
        oldest.evicted.store(true, Ordering::Release);
        oldest.waker.wake();
        true
    }

    fn release(&mut self, slot: &ConnectionSlot) {
        self.unauthenticated.remove(&slot.number);
        self.count -= 1;
        if let Some(count) = self.by_host.get_mut(&slot.host) {
            *count -= 1;
            if *count == 0 {
                self.by_host.remove(&slot.host);
            }
        }
    }
}

impl ConnectionSlot {
    /// Records that a request was accepted, which protects the connection from eviction.
    pub fn mark_authenticated(&self) {
        // Load first: every call passes here, and a store would invalidate other cores' caches.
        if !self.is_authenticated() {
            self.is_authenticated.store(true, Ordering::Relaxed);
        }
    }

    fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::Relaxed)
    }

    /// Counts the connection as closed by this node.
    pub fn record_rejection(&self, reason: CloseReason) {
        self.limiter.count(reason);
    }

    /// Returns an error once the connection is evicted. Only the last task to poll is woken.
    pub fn poll_evicted(&self, cx: &mut Context<'_>) -> Poll<io::Error> {
        if !self.is_authenticated() {
            self.waker.register(cx.waker());
        }
        if !self.evicted.load(Ordering::Acquire) {
            return Poll::Pending;
        }
        let reason = "unauthenticated connection evicted: too many connections";
        Poll::Ready(io::Error::new(io::ErrorKind::ConnectionAborted, reason))
    }
}

impl ConnectionPermit {
    /// Returns the permit's slot.
    pub fn slot(&self) -> &Arc<ConnectionSlot> {
        &self.0
    }

    /// Completes when the connection is evicted.
    pub async fn evicted(&self) -> io::Error {
        poll_fn(|cx| self.0.poll_evicted(cx)).await
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut slots = self.0.limiter.slots.lock();
        if !self.0.evicted.load(Ordering::Acquire) {
            slots.release(&self.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: &str = "127.0.0.1";
    const REMOTE: &str = "192.0.2.1";

    fn take(limiter: &Arc<ConnectionLimiter>, host: &str) -> Option<ConnectionPermit> {
        limiter.take(host.parse().unwrap(), ConnectionLimits::DEFAULT)
    }

    fn authenticated(limiter: &Arc<ConnectionLimiter>, host: &str) -> ConnectionPermit {
        let permit = take(limiter, host).expect("a slot is free");
        permit.slot().mark_authenticated();
        permit
    }

    fn was_evicted(permit: &ConnectionPermit) -> bool {
        let mut cx = Context::from_waker(futures::task::noop_waker_ref());
        permit.slot().poll_evicted(&mut cx).is_ready()
    }

    fn rejections(limiter: &ConnectionLimiter, reason: CloseReason) -> u64 {
        limiter.rejections().find(|(name, _)| *name == reason.as_str()).unwrap().1
    }

    #[test]
    fn permits_run_out_and_are_returned() {
        let limiter = Arc::new(ConnectionLimiter::default());
        let mut held: Vec<ConnectionPermit> =
            (0..100).map(|_| authenticated(&limiter, REMOTE)).collect();
        assert!(take(&limiter, REMOTE).is_none());
        assert!(take(&limiter, "::ffff:192.0.2.1").is_none(), "the same host, spelled differently");
        // Loopback is exempt from the per-host limit.
        held.extend((100..1_000).map(|_| authenticated(&limiter, LOCAL)));
        assert!(take(&limiter, LOCAL).is_none());
        assert_eq!(rejections(&limiter, CloseReason::Full), 3);
        held.swap_remove(0);
        assert!(take(&limiter, REMOTE).is_some());
        held.clear();
        let slots = limiter.slots.lock();
        assert!(slots.count == 0 && slots.by_host.is_empty() && slots.unauthenticated.is_empty());
    }

    #[test]
    fn the_oldest_unauthenticated_connection_is_evicted() {
        let limiter = Arc::new(ConnectionLimiter::default());
        let trusted = authenticated(&limiter, LOCAL);
        let unauthenticated: Vec<ConnectionPermit> =
            (1..CONNECTIONS_MAX).map(|_| take(&limiter, LOCAL).unwrap()).collect();
        unauthenticated[0].slot().mark_authenticated();
        let newcomer = take(&limiter, REMOTE).expect("an unauthenticated connection is evicted");
        assert!(was_evicted(&unauthenticated[1]), "the oldest unauthenticated one");
        assert!(
            [&trusted, &unauthenticated[0], &unauthenticated[2], &newcomer].map(was_evicted)
                == [false; 4]
        );
        assert_eq!(
            (limiter.held(), rejections(&limiter, CloseReason::Evicted)),
            (CONNECTIONS_MAX, 1)
        );
        drop((trusted, unauthenticated, newcomer));
        assert_eq!(limiter.held(), 0);
    }

    #[test]
    fn a_host_at_its_limit_evicts_only_its_own_connections() {
        let limiter = Arc::new(ConnectionLimiter::default());
        let other = take(&limiter, "192.0.2.2").unwrap();
        let crowd: Vec<ConnectionPermit> =
            (0..=CONNECTIONS_PER_HOST_MAX).map(|_| take(&limiter, REMOTE).unwrap()).collect();
        assert!(was_evicted(&crowd[0]) && !was_evicted(&other));
        assert_eq!(limiter.held(), CONNECTIONS_PER_HOST_MAX + 1);
    }

    #[test]
    fn the_listeners_together_leave_files_to_the_store() {
        let limits = [256, 1_024, 4_096, 65_536, u64::MAX]
            .map(|files| ConnectionLimits::DEFAULT.within(files).total);
        assert_eq!(limits, [12, 51, 665, CONNECTIONS_MAX, CONNECTIONS_MAX]);
        let limiter = Arc::new(ConnectionLimiter::default());
        let take =
            |_| limiter.take(LOCAL.parse().unwrap(), ConnectionLimits::DEFAULT.within(1_024));
        let accepted = (0..100).filter_map(take).inspect(|it| it.slot().mark_authenticated());
        let held: Vec<ConnectionPermit> = accepted.collect();
        assert_eq!((held.len(), rejections(&limiter, CloseReason::Full)), (51, 49));
    }
}
