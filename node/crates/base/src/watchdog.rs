//! Keeps the sockets of a runtime served while one of its workers computes.
//!
//! Only one idle worker of Tokio waits for sockets and timers. It runs the task that it wakes, and
//! no other takes its place until some worker parks. A long poll would thus stall all connections.
//! The watchdog wakes another worker, which finds nothing to do and parks in that place.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::Notify;

/// The time between two checks. Sockets wait for about twice as long at most.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// The number of polls after which a busy worker looks at the sockets. Tokio's default of 61 suits
/// tasks that run for microseconds, and those of a query run for milliseconds.
const EVENT_INTERVAL: u32 = 4;

/// The activity of a runtime's workers.
#[derive(Debug, Default)]
pub struct Watchdog {
    parked_workers: AtomicUsize,
    park_count: AtomicUsize,
    unparked: Notify,
}

impl Watchdog {
    /// Makes the workers of a runtime report to a new watchdog.
    pub fn install(builder: &mut Builder) -> Arc<Watchdog> {
        let watchdog = Arc::new(Watchdog::default());
        let on_park = Arc::clone(&watchdog);
        let on_unpark = Arc::clone(&watchdog);
        builder.event_interval(EVENT_INTERVAL);
        builder.on_thread_park(move || {
            on_park.parked_workers.fetch_add(1, Ordering::SeqCst);
            on_park.park_count.fetch_add(1, Ordering::SeqCst);
        });
        builder.on_thread_unpark(move || {
            on_unpark.parked_workers.fetch_sub(1, Ordering::SeqCst);
            on_unpark.unparked.notify_one();
        });
        watchdog
    }

    /// Watches the runtime until it shuts down, and sleeps while it is idle. Spawn this on another.
    pub async fn run(self: Arc<Self>, watched: Handle) {
        let workers = watched.metrics().num_workers();
        loop {
            if self.parked_workers.load(Ordering::SeqCst) == workers {
                self.unparked.notified().await;
            }
            let before = self.park_count.load(Ordering::SeqCst);
            tokio::time::sleep(CHECK_INTERVAL).await;

            let is_partly_busy = (1..workers).contains(&self.parked_workers.load(Ordering::SeqCst));
            let has_parked = self.park_count.load(Ordering::SeqCst) != before;
            if is_partly_busy && !has_parked && watched.spawn(async {}).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixStream;
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_socket_is_served_while_the_task_of_another_blocks() {
        let deadline = Duration::from_secs(60);
        let mut builder = Builder::new_multi_thread();
        let watchdog = Watchdog::install(builder.worker_threads(2).enable_all());
        let watched = builder.build().unwrap();
        let other = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();

        // Each task reports that it has started, then that its socket is readable, and blocks.
        let (report, reports) = mpsc::channel();
        let mut clients = [(); 2].map(|()| {
            let (client, server) = UnixStream::pair().unwrap();
            let (release, released) = mpsc::channel::<()>();
            let report = report.clone();
            server.set_nonblocking(true).unwrap();
            watched.spawn(async move {
                let server = tokio::net::UnixStream::from_std(server).unwrap();
                report.send(()).unwrap();
                server.readable().await.unwrap();
                report.send(()).unwrap();
                released.recv().unwrap_err();
            });
            reports.recv_timeout(deadline).unwrap();
            (client, release)
        });
        while watchdog.parked_workers.load(Ordering::SeqCst) != 2 {
            std::thread::yield_now();
        }

        other.spawn(watchdog.run(watched.handle().clone()));
        for (client, _) in &mut clients {
            client.write_all(b"x").unwrap();
            reports.recv_timeout(deadline).unwrap();
        }
    }
}
