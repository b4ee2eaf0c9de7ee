//! Views without SQL: groups by their keys, and groups as they change.

use alluvium_proto::v1;
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use bytes::Bytes;

use crate::error::Node;
use crate::rows::{decode, decode_schema};
use crate::{Client, ClientError, Freshness, Frontier, Rows};

/// Which groups, and what of them.
#[derive(Clone, Debug)]
pub struct Lookup {
    /// The view's name.
    pub view: String,
    /// Keys of groups, or the first values of one.
    pub keys: Rows,
    /// Rows of the answer at most; 0 where the keys say how many there can be.
    pub limit: u32,
    /// Columns of the answer; none for all.
    pub columns: Vec<String>,
    /// How fresh: to read what was written, at least the frontier of its ack.
    pub freshness: Freshness,
    /// Do not wait for anything, whatever `freshness` says.
    pub as_it_is: bool,
}

/// What a lookup found, in no order.
#[derive(Clone, Debug)]
pub struct Found<R> {
    /// One row for each group that is there.
    pub rows: R,
    /// What they reflect.
    pub frontier: Frontier,
}

/// Where a subscription begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Begin {
    /// With what changes from now on.
    Now,
    /// With everything there is.
    Snapshot,
    /// With what changed after a former subscription.
    After(Frontier),
}

/// A subscription.
#[derive(Debug)]
pub struct Changes {
    node: Node,
    parts: tonic::Streaming<v1::SubscribeResponse>,
}

/// A part of it.
#[derive(Clone, Debug)]
pub enum Change {
    /// The columns; comes first. The first of them is `_change`: `upsert`, or `remove` for a group
    /// that is gone, of which the keys alone are set.
    Schema(SchemaRef),
    /// Some rows.
    Rows {
        /// None where time went on and nothing changed.
        rows: Option<RecordBatch>,
        /// Where to go on after a break, once this is taken in.
        frontier: Option<Frontier>,
    },
}

impl Lookup {
    /// All columns of the groups with these keys, with everything acknowledged before.
    pub fn of(view: &str, keys: Rows) -> Lookup {
        Lookup {
            view: view.into(),
            keys,
            limit: 0,
            columns: Vec::new(),
            freshness: Freshness::Latest,
            as_it_is: false,
        }
    }
}

impl Client {
    /// Looks groups of a view up by their keys.
    ///
    /// # Errors
    /// When the view is none that can be looked into, or the keys are not its keys.
    pub async fn lookup(&self, lookup: Lookup) -> Result<Found<RecordBatch>, ClientError> {
        let (rows, frontier) = self.look_up(lookup, false).await?;
        Ok(Found { rows: decode(&self.node, &rows)?, frontier })
    }

    /// The same with rows as JSON objects, one a line.
    ///
    /// # Errors
    /// As of [`Client::lookup`].
    pub async fn lookup_json(&self, lookup: Lookup) -> Result<Found<Bytes>, ClientError> {
        let (rows, frontier) = self.look_up(lookup, true).await?;
        Ok(Found { rows, frontier })
    }

    async fn look_up(
        &self,
        lookup: Lookup,
        json_rows: bool,
    ) -> Result<(Bytes, Frontier), ClientError> {
        use v1::lookup_request::{Freshness as Wire, Keys};
        use v1::query_request::Freshness as Asked;
        let freshness = match lookup.freshness.to_wire() {
            _ if lookup.as_it_is => Some(Wire::AsItIs(true)),
            None => None,
            Some(Asked::AtLeast(least)) => Some(Wire::AtLeast(least)),
            Some(Asked::MaxStalenessMs(ms)) => Some(Wire::MaxStalenessMs(ms)),
            Some(Asked::AsOf(_)) => {
                let message = "a lookup has no as of: views keep no older answers";
                return Err(ClientError::refused(message));
            }
        };
        let request = v1::LookupRequest {
            view: lookup.view,
            keys: Some(match lookup.keys {
                Rows::Json(bytes) => Keys::Json(bytes),
                Rows::ArrowIpc(bytes) => Keys::ArrowIpc(bytes),
            }),
            limit: lookup.limit,
            columns: lookup.columns,
            freshness,
            json_rows,
            timeout_ms: 0,
        };
        let response = self.asking().lookup(request).await;
        let found = response.map_err(|status| self.node.unanswered(&status))?.into_inner();
        let (Some(rows), Some(frontier)) = (found.rows, found.frontier) else {
            return Err(self.node.garbled("rows or frontier of a lookup are missing"));
        };
        let (v1::lookup_response::Rows::Json(rows) | v1::lookup_response::Rows::ArrowIpc(rows)) =
            rows;
        Ok((rows, Frontier::from_wire(frontier)))
    }

    /// Follows a view. `condition` is SQL over its columns; empty for none.
    ///
    /// # Errors
    /// When the view is none that can be followed, and when it does not know any more what changed
    /// after the frontier to begin with.
    pub async fn subscribe(
        &self,
        view: &str,
        condition: &str,
        from: &Begin,
    ) -> Result<Changes, ClientError> {
        use v1::subscribe_request::From as Wire;
        let from = match from {
            Begin::Now => None,
            Begin::Snapshot => Some(Wire::Snapshot(true)),
            Begin::After(frontier) => Some(Wire::Frontier(frontier.to_wire())),
        };
        let request = v1::SubscribeRequest { view: view.into(), r#where: condition.into(), from };
        let response = self.asking().subscribe(request).await;
        let response = response.map_err(|status| self.node.unanswered(&status))?;
        Ok(Changes { node: self.node.clone(), parts: response.into_inner() })
    }
}

impl Changes {
    /// The next part. There is always one, until the node stops or the connection breaks.
    ///
    /// # Errors
    /// Once there are no more. Subscribe again after the last frontier to miss nothing.
    pub async fn next(&mut self) -> Result<Change, ClientError> {
        use v1::subscribe_response::Part as Wire;
        let message = self.parts.message().await;
        let Some(response) = message.map_err(|status| self.node.failed(&status))? else {
            return Err(self.node.broken("the node ended the subscription"));
        };
        match response.part {
            Some(Wire::Schema(bytes)) => Ok(Change::Schema(decode_schema(&self.node, &bytes)?)),
            Some(Wire::Changes(changes)) => {
                let rows = match changes.batch.is_empty() {
                    true => None,
                    false => Some(decode(&self.node, &changes.batch)?),
                };
                Ok(Change::Rows { rows, frontier: changes.frontier.map(Frontier::from_wire) })
            }
            None => Err(self.node.garbled("a part of a subscription is empty")),
        }
    }
}
