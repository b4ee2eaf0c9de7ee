//! Lets a caller drive work that must not end with the caller, without a task in the usual case.

use std::future::poll_fn;
use std::task::Poll;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::runtime::Handle;

/// Work that moves to a task of its own if it is dropped unfinished.
pub(crate) struct Handoff<'a> {
    work: Option<BoxFuture<'static, ()>>,
    runtime: &'a Handle,
}

impl<'a> Handoff<'a> {
    pub fn new(work: BoxFuture<'static, ()>, runtime: &'a Handle) -> Handoff<'a> {
        Handoff { work: Some(work), runtime }
    }

    /// Drives the work until `outcome` is ready.
    pub async fn until<F: Future + Unpin>(mut self, mut outcome: F) -> F::Output {
        poll_fn(|context| {
            // The work is taken out, so that it is not resumed after a panic.
            if let Some(mut work) = self.work.take()
                && work.poll_unpin(context) == Poll::Pending
            {
                self.work = Some(work);
            }
            outcome.poll_unpin(context)
        })
        .await
    }
}

impl Drop for Handoff<'_> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.runtime.spawn(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_goes_on_after_its_caller_is_cancelled() {
        let (resume, resumed) = oneshot::channel();
        let (finish, finished) = oneshot::channel();
        let work = async move { finish.send(resumed.await.unwrap()).unwrap() };
        let runtime = Handle::current();
        let caller = Handoff::new(work.boxed(), &runtime).until(std::future::pending::<()>());
        assert!(caller.now_or_never().is_none());
        resume.send(7).unwrap();
        assert_eq!(finished.await, Ok(7));
    }
}
