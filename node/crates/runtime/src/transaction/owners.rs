//! Sends requests to the writers of partitions, wherever their owners are.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::partition::Part;
use alluvium_core::transaction::{Status, Step, TransactionId};
use alluvium_store::Plug;

use super::{TransactionError, Transactions};
use crate::peer::CALL_MAX;
use crate::peer::transact::{Request, Response};

/// The pause before a request is repeated.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The time for which a transaction waits for an owner. It covers a failover from a frozen node.
pub(super) const OWNER_WAIT_MAX: Duration = Duration::from_secs(10);

/// The result of one search for a partition's owner.
#[derive(Debug)]
pub(super) struct Called {
    pub group: GroupId,
    pub response: Response,
    /// True if a node that did not respond may have taken the request.
    pub was_lost: bool,
}

impl Transactions {
    /// Serves the request of another node.
    pub async fn serve(&self, group: GroupId, request: Request) -> Response {
        // Events that cannot be decoded would stop every replica when they are released.
        if let Request::Step(_, step, _) = &request
            && let Some((event_count, payload)) = step.events()
        {
            let Some(partition) = self.streams.partition(group) else { return Response::NotOwner };
            let part = Part { producer: None, event_count };
            if let Err(reason) = partition.decode_part(&part, payload) {
                return Response::NotServed(reason);
            }
        }
        self.call_here(group, request, None).await
    }

    /// Sends a request without waiting for the response.
    pub(super) fn tell(self: &Arc<Self>, group: GroupId, request: Request) {
        let cluster = self.peers.cluster();
        let Some(partition) = self.streams.partition(group) else { return };
        if partition.owner() == Some(cluster.me()) {
            drop(partition.submit(request, None));
        } else {
            let node = Arc::clone(self);
            self.peers.io().spawn(async move { node.call(group, request).await });
        }
    }

    /// Sends a request to the last known owner, and if that fails, once to each other replica.
    pub(super) async fn call(&self, group: GroupId, request: Request) -> Called {
        self.call_plugged(group, request, None).await
    }

    /// Like [`Transactions::call`]. A local owner holds the plug until it has handled the request.
    pub(super) async fn call_plugged(
        &self,
        group: GroupId,
        request: Request,
        mut plug: Option<Plug>,
    ) -> Called {
        let cluster = self.peers.cluster();
        let first = cluster.owner(group).unwrap_or(cluster.me());
        let mut node = first;
        let mut others = None;
        let mut was_lost = false;
        loop {
            let response = if node == cluster.me() {
                self.call_here(group, request.clone(), plug.take()).await
            } else {
                drop(plug.take());
                Box::pin(self.call_remote(node, group, request.clone())).await
            };
            if !matches!(response, Response::NotOwner | Response::Lost) {
                if node != first {
                    cluster.seems_led_by(group, Some(node));
                }
                return Called { group, response, was_lost };
            }
            was_lost |= matches!(response, Response::Lost);
            let untried = others.get_or_insert_with(|| cluster.candidates(group).into_iter());
            match untried.find(|other| *other != first) {
                Some(other) => node = other,
                None => return Called { group, response, was_lost },
            }
        }
    }

    /// Repeats a step without keys until the owner reports the transaction's status.
    pub(super) async fn log_step(
        &self,
        group: GroupId,
        id: TransactionId,
        step: Step,
    ) -> Result<Status, TransactionError> {
        let silence = Stopwatch::start();
        loop {
            let called = self.call(group, Request::Step(id, step.clone(), None)).await;
            if let Response::Status(status, _) = called.response {
                return Ok(status);
            }
            self.pause_after(called, silence).await?;
        }
    }

    /// Pauses after a call without a result, or fails if there is no point in repeating it.
    pub(super) async fn pause_after(
        &self,
        called: Called,
        silence: Stopwatch,
    ) -> Result<(), TransactionError> {
        self.check_patience(called, silence)?;
        tokio::time::sleep(RETRY_INTERVAL).await;
        Ok(())
    }

    /// Fails if a call without a result should not be repeated after this long a silence.
    pub(super) fn check_patience(
        &self,
        called: Called,
        silence: Stopwatch,
    ) -> Result<(), TransactionError> {
        match self.failure(called) {
            TransactionError::Unavailable(_) if silence.elapsed() < OWNER_WAIT_MAX => Ok(()),
            error => Err(error),
        }
    }

    async fn call_here(&self, group: GroupId, request: Request, plug: Option<Plug>) -> Response {
        let submitted = self.streams.partition(group).and_then(|it| it.submit(request, plug));
        let Some(response) = submitted else { return Response::NotOwner };
        match tokio::time::timeout(CALL_MAX, response).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) | Err(_) => Response::Lost,
        }
    }

    async fn call_remote(&self, node: NodeId, group: GroupId, request: Request) -> Response {
        let cluster = self.peers.cluster();
        // A write that is not sent leaves no doubt about its outcome.
        if !cluster.is_linked(node) {
            return Response::NotOwner;
        }
        tokio::select! {
            response = self.peers.transact(node, group, request) => {
                response.unwrap_or(Response::Lost)
            }
            // An unresponsive former owner would otherwise delay the request.
            () = self.peers.until_succeeded(group, node, cluster.owner(group)) => Response::Lost,
        }
    }

    /// Describes a call that had no result.
    fn failure(&self, called: Called) -> TransactionError {
        let Some(partition) = self.streams.partition(called.group) else {
            return TransactionError::Dropped;
        };
        let cause = match called.response {
            Response::DiskFull => return TransactionError::DiskFull,
            Response::NotServed(reason) => Some(reason),
            _ => partition.damage().or_else(|| self.peers.cluster().missing_majority(called.group)),
        };
        let cause = cause.unwrap_or_else(|| "it has no reachable owner".into());
        let stream = partition.stream_name();
        let number = partition.number;
        TransactionError::Unavailable(format!(
            "partition {number} of \"{stream}\" is not served: {cause}"
        ))
    }
}

/// Runs calls concurrently, and returns their results in the order of completion.
pub(super) async fn join_all<F: Future>(calls: Vec<F>) -> Vec<F::Output> {
    let mut pending = Vec::from_iter(calls.into_iter().map(Box::pin));
    let mut results = Vec::with_capacity(pending.len());
    std::future::poll_fn(|context| {
        pending.retain_mut(|call| {
            let Poll::Ready(result) = call.as_mut().poll(context) else { return true };
            results.push(result);
            false
        });
        if pending.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    results
}
