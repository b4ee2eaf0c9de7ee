//! Distributed execution: plan fragments that run on the nodes that hold the events.
//!
//! A partition that the coordinator (the node that received the query) does not read itself is read
//! by one of its replicas. The operators directly above the scan are pushed down with it as
//! *steps*: filters, projections, partial aggregates, top-k and limits. The coordinator runs the
//! rest of the plan over the returned rows. Operators that cannot be encoded run on the
//! coordinator, which is slower but gives the same result.
//!
//! A join of streams is also a fragment, with one child fragment per input (`join`).
//!
//! A fragment names no files. The coordinator authorizes the whole plan before it sends anything.
//!
//! Invariant: a fragment returns the rows that its steps would produce on the coordinator from the
//! same events. Therefore it uses only functions that every node of the same version has, and is
//! sent only to nodes of the same version ([`compatibility_key`]).

pub(crate) mod exec;
pub(crate) mod expression;
mod functions;
pub(crate) mod join;
mod rule;
pub(crate) mod scan;
pub(crate) mod shuffle;
mod step;
mod strategy;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::definition::{decode_definition, encode_definition};
use alluvium_core::stream::{Stream, StreamDefinition};
use arrow::datatypes::Schema;
use bytes::Bytes;

use self::join::Join;
use self::shuffle::Bucket;
use self::step::Step;
use crate::error::SqlError;

pub(crate) use self::exec::RemoteExec;
pub(crate) use self::functions::Functions;
pub(crate) use self::rule::RemotePushdown;
pub(crate) use self::scan::{DistributedScanExec, StreamLayout};
pub(crate) use self::shuffle::Shuffles;

/// The version of the fragment encoding. Increment it whenever the encoding, the set of functions
/// or the state of an aggregate changes.
const VERSION: u8 = 5;

/// Maximum nesting depth of joins in a fragment. Joins above this depth run on the coordinator.
pub const DEPTH_MAX: usize = 8;

/// Returns the compatibility key that two nodes must share to exchange fragments. It covers the
/// encoding, the functions and aggregate states, and the hash that assigns keys to buckets.
pub fn compatibility_key() -> String {
    let (ours, engine) = (env!("CARGO_PKG_VERSION"), datafusion::DATAFUSION_VERSION);
    format!("{VERSION}/{ours}/{engine}/{:x}", *shuffle::FINGERPRINT)
}

/// A request to execute a plan fragment.
#[derive(Clone, Debug)]
pub struct Request {
    pub(crate) fragment: Fragment,
    /// The caller whose memory quota the fragment uses.
    pub(crate) caller: Caller,
    /// The bucket to return, if the fragment is an input of a shuffle join.
    pub(crate) bucket: Option<Bucket>,
}

/// A plan fragment: a source of rows for one partition and the steps applied to them.
#[derive(Clone, Debug)]
pub(crate) struct Fragment {
    pub(crate) source: Source,
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Debug)]
pub(crate) enum Source {
    /// `definition` is the coordinator's. The worker's catalog may have another version of it.
    Events {
        definition: Arc<StreamDefinition>,
        columns: Vec<String>,
        order: Order,
    },
    Join(Arc<Join>),
}

/// The row order that a scan must produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Any order, as SQL allows.
    Any,
    /// The order of a sequential read by one thread.
    Sequential,
}

impl Request {
    fn encode(&self) -> Bytes {
        let mut to = Writer::new();
        to.text(&compatibility_key());
        to.text(&self.caller.owner().unwrap_or_default());
        self.fragment.write(&mut to);
        to.flag(self.bucket.is_some());
        if let Some(bucket) = &self.bucket {
            bucket.write(&mut to);
        }
        to.finish()
    }

    /// Decodes a request from another node.
    ///
    /// # Errors
    /// Returns [`SqlError::Unavailable`] if the sender has a different [`compatibility_key`].
    pub fn decode(bytes: &[u8]) -> Result<Request, SqlError> {
        let mut from = Reader::new(bytes);
        if from.text()? != compatibility_key() {
            let reason =
                "this node runs a different version than the node that sent the plan fragment"
                    .into();
            return Err(SqlError::Unavailable { reason });
        }
        let caller = match from.text()? {
            "" => Caller::Unrestricted,
            role => Caller::Role(role.into()),
        };
        let fragment = Fragment::read(&mut from, DEPTH_MAX)?;
        let bucket = if from.flag()? { Some(Bucket::read(&mut from)?) } else { None };
        from.end()?;
        Ok(Request { fragment, caller, bucket })
    }

    /// Returns the nesting depth of joins, at most [`DEPTH_MAX`]. A fragment waits only for
    /// fragments of lower depth.
    pub fn depth(&self) -> usize {
        self.fragment.depth()
    }
}

impl Fragment {
    /// Creates a fragment that scans the columns of `schema`.
    fn events(stream: &StreamDefinition, schema: &Schema, order: Order) -> Fragment {
        let columns = schema.fields().iter().map(|field| field.name().clone()).collect();
        let definition = Arc::new(stream.clone());
        Fragment { source: Source::Events { definition, columns, order }, steps: Vec::new() }
    }

    pub(crate) fn keeps_order(&self) -> bool {
        matches!(self.source, Source::Events { order: Order::Sequential, .. })
    }

    pub(crate) fn depth(&self) -> usize {
        match &self.source {
            Source::Events { .. } => 0,
            Source::Join(join) => 1 + join.left.fragment.depth().max(join.right.fragment.depth()),
        }
    }

    fn write(&self, to: &mut Writer) {
        to.flag(matches!(self.source, Source::Join(_)));
        match &self.source {
            Source::Join(join) => join.write(to),
            Source::Events { definition, columns, order } => {
                encode_definition(to, definition);
                to.flag(*order == Order::Sequential);
                to.count(columns.len());
                columns.iter().for_each(|column| to.text(column));
            }
        }
        to.count(self.steps.len());
        self.steps.iter().for_each(|step| to.bytes(&step.bytes));
    }

    fn read(from: &mut Reader<'_>, depth_max: usize) -> Result<Fragment, SqlError> {
        let source = if from.flag()? {
            let below = depth_max.checked_sub(1);
            let below = below.ok_or_else(|| Malformed::inconsistent("too many joins"))?;
            Source::Join(Arc::new(Join::read(from, below)?))
        } else {
            let definition = Arc::new(decode_definition(from)?);
            let order = if from.flag()? { Order::Sequential } else { Order::Any };
            let columns = (0..from.count(4)?).map(|_| from.text().map(str::to_owned));
            Source::Events { definition, columns: columns.collect::<Result<_, _>>()?, order }
        };
        let mut steps = Vec::new();
        for _ in 0..from.count(4)? {
            steps.push(Step { bytes: Bytes::copy_from_slice(from.bytes()?), shown: String::new() });
        }
        Ok(Fragment { source, steps })
    }
}

impl std::fmt::Display for Fragment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.source {
            Source::Events { columns, .. } => write!(f, "columns=[{}]", columns.join(", "))?,
            Source::Join(join) => write!(f, "{join}")?,
        }
        let steps: Vec<&str> = self.steps.iter().map(|step| step.shown.as_str()).collect();
        write!(f, ", pushed_down=[{}]", steps.join("; "))
    }
}

impl From<Malformed> for SqlError {
    fn from(error: Malformed) -> SqlError {
        SqlError::internal(format!("decode a plan fragment: {error}"))
    }
}

/// The events that a fragment reads.
#[derive(Clone, Debug)]
pub struct FragmentInput {
    /// The stream.
    pub stream: Arc<Stream>,
    /// The partition.
    pub partition: PartitionNumber,
    /// The first offset.
    pub start: Offset,
    /// The offset after the last event.
    pub end: Offset,
}
