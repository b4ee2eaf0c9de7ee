//! The scrub: reads all stored data again and again at a limited rate, so that damage to cold data
//! is found while another replica still has a good copy.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::corruption::Database;
use crate::databases::Family;
use crate::error::StoreError;
use crate::nice;
use crate::open_logs::OpenLogs;
use crate::segment::Segment;
use crate::shared::Shared;

/// The scrub rests this many times as long as its last pass took, within the limits below.
const REST_FACTOR: u32 = 10;
const REST_MIN: Duration = Duration::from_secs(15);
const REST_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The bytes read through one database iterator, which pins files and memtables while it is open.
const SCAN_BYTES: usize = 1 << 20;

/// Owns the scrub thread, and stops it when dropped.
pub(crate) struct Scrubber(Option<(SyncSender<()>, JoinHandle<()>)>);

struct Scrub {
    shared: Arc<Shared>,
    logs: Arc<OpenLogs>,
    /// Disconnects when the scrub must stop.
    running: Receiver<()>,
}

impl Scrubber {
    pub(crate) fn start(
        shared: &Arc<Shared>,
        logs: &Arc<OpenLogs>,
    ) -> Result<Scrubber, StoreError> {
        if shared.options.scrub_bytes_per_second == 0 {
            return Ok(Scrubber(None));
        }
        let (stop, running) = sync_channel(0);
        let scrub = Scrub { shared: Arc::clone(shared), logs: Arc::clone(logs), running };
        let thread = std::thread::Builder::new().name("scrub".into()).spawn(move || scrub.run());
        let thread = thread.map_err(StoreError::io("start the scrub of", &shared.dir))?;
        Ok(Scrubber(Some((stop, thread))))
    }

    pub(crate) fn stop(&mut self) {
        let Some((stop, thread)) = self.0.take() else { return };
        drop(stop);
        if thread.join().is_err() {
            tracing::error!("the scrub panicked");
        }
    }
}

impl Drop for Scrubber {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Scrub {
    fn run(self) {
        nice::set(nice::MAINTENANCE);
        let clock = &self.shared.options.clock;
        let mut rest = REST_MIN;
        while self.wait(rest) {
            let begun = clock.elapsed();
            self.databases();
            self.entry_files();
            self.segments();
            rest = (clock.elapsed().saturating_sub(begun) * REST_FACTOR).clamp(REST_MIN, REST_MAX);
        }
    }

    /// Returns false if the scrub must stop.
    fn wait(&self, time: Duration) -> bool {
        self.running.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
    }

    /// Accounts for bytes that were read, and waits as long as the rate requires.
    fn pace(&self, bytes: usize) -> bool {
        self.shared.metrics.scrubbed_bytes.add(bytes as u64);
        let rate = self.shared.options.scrub_bytes_per_second as f64;
        self.wait(Duration::from_secs_f64(bytes as f64 / rate))
    }

    /// Reads every row. RocksDB verifies the blocks, and the databases record any corruption.
    fn databases(&self) {
        for family in [Family::Meta, Family::Log, Family::State] {
            let mut next = Some(Vec::new());
            while let Some(from) = next.take() {
                if let Ok((bytes, rest)) =
                    self.shared.databases.read_through(family, &from, SCAN_BYTES)
                {
                    next = rest.filter(|_| self.pace(bytes));
                }
            }
        }
    }

    fn entry_files(&self) {
        let Shared { databases, entry_files, .. } = &*self.shared;
        for name in entry_files.names() {
            match entry_files.verify(databases, name) {
                Ok(bytes) if !self.pace(bytes) => return,
                Err(error) if error.is_corruption() => {
                    databases.findings.record(Database::Log, error.to_string());
                }
                Ok(_) | Err(_) => {}
            }
        }
    }

    fn segments(&self) {
        // Pin one segment at a time, so that a long pass keeps no deleted files on disk.
        let views = self.logs.all().into_iter().map(|log| log.view());
        let segments: Vec<_> = views
            .flat_map(|view| view.segments.iter().map(Arc::downgrade).collect::<Vec<_>>())
            .collect();
        for segment in segments.iter().filter_map(std::sync::Weak::upgrade) {
            if !self.wait(Duration::ZERO) {
                return;
            }
            if segment.damage().is_none()
                && self.segment(&segment).is_err_and(|error| error.is_corruption())
            {
                self.shared.metrics.segments_corrupt.increment();
            }
        }
    }

    /// Verifies a segment on the disk rather than in the page cache, where the file system can.
    fn segment(&self, segment: &Segment) -> Result<(), StoreError> {
        let direct =
            OpenOptions::new().read(true).custom_flags(nix::libc::O_DIRECT).open(&segment.path);
        let file = direct.or_else(|_| segment.open_unverified())?;
        segment.verify_file(file, |bytes| self.pace(bytes))
    }
}
