//! Tells the [silences](crate::silence) how the requests to other nodes end.

use std::time::Duration;

use alluvium_core::ids::NodeId;

use crate::copies::Dataflows;

/// A request to a node. It counts as given up if it is dropped without a response.
struct Wait<'a> {
    node: NodeId,
    /// The time of the request, until it has a response.
    since: Option<Duration>,
    dataflows: &'a Dataflows,
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let (silences, now) = (&self.dataflows.silences, self.dataflows.now());
        match self.since {
            Some(asked) => silences.give_up(self.node, asked, now),
            None => silences.hear(self.node, now),
        }
    }
}

impl Dataflows {
    /// Awaits the response of another node, and records whether it has come.
    pub async fn response_of<T, E>(
        &self,
        node: NodeId,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut wait = Wait { node, since: Some(self.now()), dataflows: self };
        let response = request.await?;
        wait.since = None;
        Ok(response)
    }

    /// Returns true if a node has lately fallen silent, and should be asked last.
    #[must_use]
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.silences.has(node, self.now())
    }
}
