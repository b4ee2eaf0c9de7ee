//! The encoder and the decoder of stored plans, with the forms that all layers share.
//!
//! ```text
//! list:     count u32 | items
//! optional: flag | the item, if the flag is set
//! choice:   the name of a value, as text
//! ```

use std::fmt::Debug;
use std::sync::Arc;

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::stream::Stream;
use alluvium_sql::error::SqlError;
use arrow::error::ArrowError;
use datafusion::error::DataFusionError;
use datafusion::execution::SessionState;

use crate::views::dataflow::clock::SharedTime;

/// The deepest nesting of nodes, expressions and types together. It bounds the stack.
const DEPTH_MAX: usize = 256;

pub(super) type Result<T, E = PlanError> = std::result::Result<T, E>;

/// The reason why a plan cannot be stored or restored.
#[derive(Debug, thiserror::Error)]
pub(super) enum PlanError {
    #[error("the inputs of the view have changed")]
    Outdated,
    #[error("the stored form would give other operators")]
    Differs,
    #[error("this release has no stored form for {0}")]
    Unsupported(String),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error(transparent)]
    Arrow(#[from] ArrowError),
    #[error(transparent)]
    DataFusion(#[from] DataFusionError),
    #[error(transparent)]
    Sql(#[from] SqlError),
}

pub(super) struct Encoder<'a> {
    pub writer: Writer,
    pub state: &'a SessionState,
    depth: usize,
}

pub(super) struct Decoder<'a> {
    pub reader: Reader<'a>,
    pub state: &'a SessionState,
    /// The present definitions of the streams that the plan may read.
    pub streams: &'a [Arc<Stream>],
    /// All calls of a clock share it, so that equal subplans stay equal.
    pub time: SharedTime,
    depth: usize,
}

impl<'a> Encoder<'a> {
    pub fn new(state: &'a SessionState) -> Encoder<'a> {
        Encoder { writer: Writer::new(), state, depth: 0 }
    }

    /// Writes a part that can contain others of its sort.
    pub fn nested(&mut self, write: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        self.depth = deeper(self.depth)?;
        write(self)?;
        self.depth -= 1;
        Ok(())
    }

    pub fn list<T>(
        &mut self,
        items: &[T],
        mut write: impl FnMut(&mut Self, &T) -> Result<()>,
    ) -> Result<()> {
        self.writer.count(items.len());
        items.iter().try_for_each(|item| write(self, item))
    }

    pub fn optional<T: ?Sized>(
        &mut self,
        item: Option<&T>,
        write: impl FnOnce(&mut Self, &T) -> Result<()>,
    ) -> Result<()> {
        self.writer.flag(item.is_some());
        item.map_or(Ok(()), |item| write(self, item))
    }

    pub fn choice<T: Debug + PartialEq>(&mut self, names: &[(&str, T)], value: &T) -> Result<()> {
        let found = names.iter().find(|(_, known)| known == value);
        let (name, _) = found.ok_or_else(|| PlanError::Unsupported(format!("{value:?}")))?;
        self.text(name)
    }

    pub fn text(&mut self, text: &str) -> Result<()> {
        self.writer.text(text);
        Ok(())
    }

    pub fn number(&mut self, number: &usize) -> Result<()> {
        self.writer.u64(*number as u64);
        Ok(())
    }
}

impl<'a> Decoder<'a> {
    pub fn new(
        bytes: &'a [u8],
        state: &'a SessionState,
        streams: &'a [Arc<Stream>],
    ) -> Decoder<'a> {
        Decoder { reader: Reader::new(bytes), state, streams, time: Arc::default(), depth: 0 }
    }

    /// Reads a part that can contain others of its sort.
    pub fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.depth = deeper(self.depth)?;
        let part = read(self)?;
        self.depth -= 1;
        Ok(part)
    }

    pub fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = Vec::new();
        for _ in 0..self.reader.count(1)? {
            items.push(read(self)?);
        }
        Ok(items)
    }

    pub fn optional<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<Option<T>> {
        if self.reader.flag()? { read(self).map(Some) } else { Ok(None) }
    }

    pub fn choice<T: Clone>(&mut self, names: &[(&str, T)]) -> Result<T> {
        named(names, self.reader.text()?)
    }

    pub fn text(&mut self) -> Result<String> {
        Ok(self.reader.text()?.to_owned())
    }

    pub fn number(&mut self) -> Result<usize> {
        usize::try_from(self.reader.u64()?).map_err(|_| malformed("a number is too large"))
    }
}

/// Returns the value that has a name.
pub(super) fn named<T: Clone>(names: &[(&str, T)], name: &str) -> Result<T> {
    let found = names.iter().find(|(known, _)| *known == name);
    found.map(|(_, value)| value.clone()).ok_or_else(|| unknown(name))
}

pub(super) fn unknown(name: &str) -> PlanError {
    PlanError::Unsupported(format!("\"{name}\""))
}

pub(super) fn malformed(reason: &str) -> PlanError {
    Malformed::inconsistent(reason).into()
}

fn deeper(depth: usize) -> Result<usize> {
    if DEPTH_MAX <= depth {
        return Err(PlanError::Unsupported(format!("a plan that is over {DEPTH_MAX} levels deep")));
    }
    Ok(depth + 1)
}
