//! Errands: what of a plan is carried out where the events are.
//!
//! A partition that this node does not read itself is read by a node that holds it. The steps of a
//! plan that stand right above its rows go there with the question: filters, projections, the part
//! of an aggregate that comes before merging, the first rows in an order. What comes back goes on
//! in the plan here. What cannot be written down stays here, which is slower and the same answer.
//!
//! An errand names columns and functions, no streams and no files: which events it is about is said
//! beside it, and who may read them was decided on the whole plan, here, before anything was sent.
//!
//! Invariant: rows that an errand brings are those that its steps would give here over the same
//! events. Therefore only functions are written that every node of the same version has, and only
//! nodes of the same version are asked ([`form`]).

mod exec;
mod expression;
mod functions;
mod rule;
mod serve;
mod step;
#[cfg(test)]
mod tests;

use alluvium_core::codec::{Malformed, Reader, Writer};
use bytes::Bytes;

pub(crate) use self::exec::ElsewhereExec;
pub(crate) use self::functions::Functions;
pub(crate) use self::rule::StepsGoToEvents;
pub use self::serve::Over;
pub(crate) use self::serve::Serve;
use self::step::Step;
use crate::error::SqlError;

/// Changes when an errand is written in another way.
const VERSION: u8 = 1;

/// What must be the same on two nodes for one to carry out errands of the other: how they are
/// written, and what functions and the states of aggregates are.
pub fn form() -> String {
    let (ours, engine) = (env!("CARGO_PKG_VERSION"), datafusion::DATAFUSION_VERSION);
    format!("{VERSION}/{ours}/{engine}")
}

/// What is asked of a node: columns of a stream, and what is done with them.
#[derive(Clone, Debug)]
pub(crate) struct Errand {
    columns: Vec<String>,
    order: Order,
    steps: Vec<Step>,
}

/// Whether it matters in which order rows come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Any will do, as SQL has it.
    Any,
    /// As one thread reads them, one after the other.
    Kept,
}

impl Errand {
    pub(crate) fn new(columns: Vec<String>, order: Order) -> Errand {
        Errand { columns, order, steps: Vec::new() }
    }

    fn encode(&self) -> Bytes {
        let mut to = Writer::new();
        to.text(&form());
        to.flag(self.order == Order::Kept);
        to.count(self.columns.len());
        for column in &self.columns {
            to.text(column);
        }
        to.count(self.steps.len());
        for step in &self.steps {
            to.bytes(&step.bytes);
        }
        to.finish()
    }

    fn decode(bytes: &[u8]) -> Result<Errand, SqlError> {
        let mut from = Reader::new(bytes);
        if from.text()? != form() {
            let reason = "this node is of another version than the one that asks it".into();
            return Err(SqlError::Unavailable { reason });
        }
        let order = if from.flag()? { Order::Kept } else { Order::Any };
        let mut columns = Vec::new();
        for _ in 0..from.count(4)? {
            columns.push(from.text()?.to_owned());
        }
        let mut steps = Vec::new();
        for _ in 0..from.count(4)? {
            steps.push(Step { bytes: Bytes::copy_from_slice(from.bytes()?), shown: String::new() });
        }
        from.end()?;
        Ok(Errand { columns, order, steps })
    }
}

impl From<Malformed> for SqlError {
    fn from(error: Malformed) -> SqlError {
        SqlError::internal(format!("read an errand of another node: {error}"))
    }
}
