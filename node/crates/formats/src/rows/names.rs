//! Matches the names that clients send to the columns of a stream.

use std::collections::HashMap;

use alluvium_core::schema::{Column, StreamSchema};

use crate::names::column_name;

/// What a name refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Match {
    /// The column with this index.
    Column(usize),
    /// A column that was dropped. Its values are discarded.
    Dropped,
    /// Nothing that the stream has or had.
    Unknown,
}

/// An index of column names.
///
/// A name is tried exactly, then in any case, and then in the form that inferred columns have, so
/// `First Name` finds `first_name`. At each step, present names take precedence over former ones,
/// and those over dropped ones. A name that fits two columns equally well is unknown.
#[derive(Debug, Default)]
pub struct Names {
    exact: HashMap<String, Match>,
    /// The keys are in lower case.
    folded: HashMap<String, Match>,
}

impl Names {
    /// Indexes the columns of a stream.
    #[must_use]
    pub fn of(schema: &StreamSchema) -> Names {
        Names::new(schema.columns().iter(), schema.dropped_names())
    }

    pub(super) fn new<'a>(
        columns: impl Iterator<Item = &'a Column> + Clone,
        dropped: &'a [String],
    ) -> Names {
        let columns = || columns.clone().zip((0..).map(Match::Column));
        let mut names = Names::default();
        names.add(columns().map(|(column, found)| (&column.name, found)));
        names.add(columns().flat_map(|(column, found)| {
            column.options.former_names.iter().map(move |name| (name, found))
        }));
        names.add(dropped.iter().map(|name| (name, Match::Dropped)));
        names
    }

    /// Adds names that rank below those added before.
    fn add<'a>(&mut self, names: impl Iterator<Item = (&'a String, Match)>) {
        let mut folded = HashMap::new();
        for (name, found) in names {
            self.exact.entry(name.clone()).or_insert(found);
            let known = folded.entry(name.to_lowercase()).or_insert(found);
            if *known != found {
                *known = Match::Unknown;
            }
        }
        for (name, found) in folded {
            self.folded.entry(name).or_insert(found);
        }
    }

    /// Looks up a name as a client sent it.
    #[must_use]
    pub fn find(&self, name: &str) -> Match {
        let found = self
            .exact
            .get(name)
            .or_else(|| self.folded.get(&name.to_lowercase()))
            .or_else(|| self.folded.get(&column_name(name)));
        found.copied().unwrap_or(Match::Unknown)
    }
}
