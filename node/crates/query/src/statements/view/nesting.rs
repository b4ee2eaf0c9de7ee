//! Checks the chains of views that read each other.

use std::collections::BTreeSet;
use std::iter::successors;

use alluvium_core::view::{ViewCatalog, ViewDefinition};
use alluvium_sql::error::SqlError;

use crate::views::compile::DEPTH_MAX;

/// The names of the views at one distance from a view.
type Level<'a> = BTreeSet<&'a String>;

/// Refuses a new view or a replacement that would read itself, or make a chain too long.
pub(super) fn check(definition: &ViewDefinition, views: &ViewCatalog) -> Result<(), SqlError> {
    let name = &definition.name;
    let former = views.get(name).map(|entry| &entry.current.definition);
    if former.is_some() && below(definition, views).any(|level| level.contains(name)) {
        return Err(SqlError::invalid(format!("view \"{name}\" would read itself")));
    }

    // A stored chain may exceed the limit. Its views can be replaced if that adds no level.
    let depth = below(definition, views).count();
    if former.is_some_and(|former| depth <= below(former, views).count())
        || depth + 1 + above(name, views).count() <= DEPTH_MAX
    {
        return Ok(());
    }
    Err(SqlError::invalid(format!(
        "views would be nested more than {DEPTH_MAX} deep: merge some of their queries"
    )))
}

/// Returns the views that a definition reads, then those that these read, and so on.
fn below<'a>(
    definition: &'a ViewDefinition,
    views: &'a ViewCatalog,
) -> impl Iterator<Item = Level<'a>> {
    let read_by = |definition: &'a ViewDefinition| {
        definition.reads.iter().filter(|name| views.contains_key(*name))
    };
    let next = move |level: &Level<'a>| {
        Some(level.iter().flat_map(|name| read_by(&views[*name].current.definition)).collect())
    };
    successors(Some(read_by(definition).collect()), next).take_while(|level| !level.is_empty())
}

/// Returns the readers of a view, then their readers, and so on.
fn above<'a>(name: &'a String, views: &'a ViewCatalog) -> impl Iterator<Item = Level<'a>> {
    let next = |level: &Level<'a>| {
        let readers = views.iter().filter(|(_, entry)| {
            entry.current.definition.reads.iter().any(|read| level.contains(read))
        });
        Some(readers.map(|(name, _)| name).collect())
    };
    successors(Some(Level::from([name])), next).skip(1).take_while(|level| !level.is_empty())
}
