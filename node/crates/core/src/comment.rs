//! The texts of `COMMENT ON`.

use std::collections::BTreeMap;

/// The maximum length of a comment. Every node holds all comments in memory.
pub const COMMENT_BYTES_MAX: usize = 16 << 10;

/// All comments of the catalog.
pub type Comments = BTreeMap<(Commented, Part), String>;

/// An object that can have comments.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Commented {
    /// The stream, table, sequence or schema with this id. The schema `public` has 0.
    Id(u64),
    /// The view with this name, whichever generation it has.
    View(String),
}

/// The part of an object that a comment describes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The object itself.
    Whole,
    /// The column of this name.
    Column(String),
    /// The index of this name.
    Index(String),
    /// The constraint of this name.
    Constraint(String),
}
