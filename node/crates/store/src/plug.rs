//! Lets writes that several threads are about to submit share one sync of the log.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Announces a write. The log writer briefly delays its next batch while any plug exists.
#[derive(Debug)]
pub struct Plug(Arc<Plugs>);

/// Counts the plugs of one log writer.
#[derive(Debug, Default)]
pub(crate) struct Plugs {
    count: Mutex<usize>,
    unplugged: Condvar,
}

impl Plugs {
    pub(crate) fn plug(self: &Arc<Self>) -> Plug {
        *self.count.lock() += 1;
        Plug(Arc::clone(self))
    }

    pub(crate) fn has_any(&self) -> bool {
        *self.count.lock() != 0
    }

    /// Blocks until there is no plug, or for `limit`.
    pub(crate) fn wait(&self, limit: Duration) {
        let mut count = self.count.lock();
        if *count != 0 {
            self.unplugged.wait_for(&mut count, limit);
        }
    }
}

impl Drop for Plug {
    fn drop(&mut self) {
        let mut count = self.0.count.lock();
        *count -= 1;
        if *count == 0 {
            self.0.unplugged.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_at_its_limit_or_with_the_last_plug() {
        let plugs = Arc::new(Plugs::default());
        let held = [plugs.plug(), plugs.plug()];
        plugs.wait(Duration::from_millis(1));
        std::thread::scope(|scope| {
            scope.spawn(move || drop(held));
            plugs.wait(Duration::from_secs(3_600));
            assert_eq!(*plugs.count.lock(), 0);
        });
    }
}
