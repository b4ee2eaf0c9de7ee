//! The command that renames a view, and its encoding.
//!
//! Views name their inputs in their query text, which the catalog cannot parse. So the proposer
//! supplies the new text of every generation that reads the renamed view.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! name text | id u64 | new name text | count u32 | each, in id order: view id u64 | query text
//! | in kind 38: the former queries, in the same form as the new ones
//! ```

use std::collections::BTreeMap;

use super::names::check_table_name;
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::ViewId;
use crate::view::{QUERY_BYTES_MAX, View};

const READER_BYTES_MIN: usize = 13;

/// Gives a view another name. Its generations keep their ids, and so their state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenameView {
    /// The present name.
    pub name: String,
    /// The view's current generation, by which a repeated command is recognized.
    pub id: ViewId,
    /// The new name, which must be free.
    pub new_name: String,
    /// The new query of each generation that reads the view.
    pub readers: BTreeMap<ViewId, String>,
    /// See [`super::AlterStream::former_queries`].
    pub former_queries: BTreeMap<ViewId, String>,
}

impl RenameView {
    /// Returns true if the command changes this generation.
    #[must_use]
    pub fn concerns(&self, view: &View) -> bool {
        view.definition.name == self.name || self.readers.contains_key(&view.id)
    }

    /// Changes a generation of the renamed view, or of a view that reads it.
    pub fn apply_to(&self, view: &mut View) {
        redirect(view, (&self.name, &self.new_name), &self.readers);
    }

    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.text(&self.name);
        writer.u64(self.id.0);
        writer.text(&self.new_name);
        encode_readers(writer, &self.readers);
        encode_former_queries(writer, &self.former_queries);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<RenameView, Malformed> {
        let (name, id) = (reader.text()?.to_owned(), ViewId(reader.u64()?));
        let new_name = reader.text()?.to_owned();
        check_table_name(&new_name)
            .map_err(|invalid| Malformed::inconsistent(invalid.to_string()))?;
        let readers = decode_readers(reader, &name)?;
        Ok(RenameView { name, id, new_name, readers, former_queries: BTreeMap::new() })
    }

    pub(super) fn decode_with_former(reader: &mut Reader<'_>) -> Result<RenameView, Malformed> {
        let rename = RenameView::decode(reader)?;
        Ok(RenameView { former_queries: decode_former_queries(reader, &rename.name)?, ..rename })
    }
}

/// Writes the new query of each generation that reads a table.
pub(super) fn encode_readers(writer: &mut Writer, readers: &BTreeMap<ViewId, String>) {
    writer.count(readers.len());
    for (id, query) in readers {
        writer.u64(id.0);
        writer.text(query);
    }
}

/// Reads the output of [`encode_readers`] for the table `name`.
pub(super) fn decode_readers(
    reader: &mut Reader<'_>,
    name: &str,
) -> Result<BTreeMap<ViewId, String>, Malformed> {
    let mut readers = BTreeMap::new();
    for _ in 0..reader.count(READER_BYTES_MIN)? {
        let (id, query) = (ViewId(reader.u64()?), reader.text()?);
        if query.is_empty() || QUERY_BYTES_MAX < query.len() {
            return Err(Malformed::inconsistent(format!(
                "a view that reads \"{name}\" must have a query of 1 to {QUERY_BYTES_MAX} bytes"
            )));
        }
        readers.insert(id, query.to_owned());
    }
    Ok(readers)
}

/// Writes the former queries, if there are any. The kind of the command says whether there are.
pub(super) fn encode_former_queries(writer: &mut Writer, queries: &BTreeMap<ViewId, String>) {
    if !queries.is_empty() {
        encode_readers(writer, queries);
    }
}

/// Reads the former queries of a command that has some.
pub(super) fn decode_former_queries(
    reader: &mut Reader<'_>,
    name: &str,
) -> Result<BTreeMap<ViewId, String>, Malformed> {
    let queries = decode_readers(reader, name)?;
    if queries.is_empty() {
        return Err(Malformed::inconsistent("the command lacks the former queries of its views"));
    }
    Ok(queries)
}

/// Makes a generation know the table `from` as `to`, and gives it its query from `readers`.
pub(super) fn redirect(
    view: &mut View,
    (from, to): (&str, &str),
    readers: &BTreeMap<ViewId, String>,
) {
    let definition = &mut view.definition;
    let names = std::iter::once(&mut definition.name).chain(&mut definition.reads);
    names.filter(|name| *name == from).for_each(|name| to.clone_into(name));
    definition.reads.sort();
    if let Some(query) = readers.get(&view.id) {
        definition.query.clone_from(query);
    }
}
