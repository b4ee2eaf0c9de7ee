//! [Closes](alluvium_core::transaction::Closing) a time in whole streams, for temporal joins.

use std::time::Duration;

use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_query::host::HostError;
use futures::future::try_join_all;

use super::NodeHost;
use crate::read::read_error;

/// A time that is further ahead comes from a wrong clock. Closing it would move the cluster's.
const AHEAD_MAX: Duration = Duration::from_secs(10);

impl NodeHost {
    /// Waits until the streams have all events up to a time that they will ever have.
    pub(super) async fn close_through(
        &self,
        streams: &[&Stream],
        time: Time,
    ) -> Result<(), HostError> {
        let ahead = time.since(self.cluster.clock().now());
        if AHEAD_MAX < ahead {
            let reason = format!(
                "an event was appended {} s ahead of the cluster's clock, and a temporal join \
                 waits until that time has come; check the clocks of the nodes",
                ahead.as_secs()
            );
            return Err(HostError::Unavailable { reason });
        }

        // A plain append can still get the very time up to which the commits are complete.
        let time = time.next();
        let mut requests = Vec::new();
        for stream in streams {
            let served = self.served(stream)?;
            requests.push(async move {
                let each = Vec::from_iter(served.partitions.iter().map(|it| it.close(time)));
                let closed = try_join_all(each).await;
                closed.map_err(|error| read_error(&served, &error))
            });
        }
        try_join_all(requests).await?;
        Ok(())
    }
}
