//! The options of a source that replicates.

use std::collections::BTreeSet;

use alluvium_base::config::size::parse_bytes;
use alluvium_core::foreign::{Link, Options, Remote};
use alluvium_core::meta::{split_table_name, table_name};

use crate::{ConnectorError, Result};

/// The options.
#[derive(Clone, Debug)]
pub struct ReplicateOptions {
    /// An existing publication. Without one, the source keeps its own.
    pub publication: Option<String>,
    /// The size of the retained log above which the slot is dropped.
    pub max_retained_wal: Option<u64>,
    /// The columns that are created as text, each as `table.column`.
    pub text_columns: BTreeSet<String>,
    /// The columns that are not created, likewise.
    pub exclude_columns: BTreeSet<String>,
}

impl ReplicateOptions {
    /// Parses the options of a source.
    pub fn of(link: &Link) -> Result<ReplicateOptions> {
        let is_schema = matches!(link.remote, Remote::Schema { .. });
        ReplicateOptions::take(&mut link.options.clone(), is_schema)
    }

    /// Removes and parses the options of a source of a schema, or of one table.
    pub(crate) fn take(options: &mut Options, is_schema: bool) -> Result<ReplicateOptions> {
        let default = if is_schema { "10GB" } else { "off" };
        let limit = options.remove("max_retained_wal");
        let limit = Some(limit.as_deref().unwrap_or(default)).filter(|text| *text != "off");
        let max_retained_wal = limit.map(parse_bytes).transpose().map_err(|_| {
            ConnectorError::Invalid("max_retained_wal takes a size such as '10GB', or 'off'".into())
        })?;
        let publication = options.remove("publication");
        let mut columns = |option: &str| -> BTreeSet<String> {
            let list = if is_schema { options.remove(option) } else { None };
            let names = list.iter().flat_map(|list| list.split(',')).map(str::trim);
            names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
        };
        Ok(ReplicateOptions {
            publication,
            max_retained_wal,
            text_columns: columns("text_columns"),
            exclude_columns: columns("exclude_columns"),
        })
    }
}

/// Returns the stream for the rows that a source cannot store.
#[must_use]
pub fn dead_letters_of(source: &str, link: &Link) -> String {
    let is_schema = matches!(link.remote, Remote::Schema { .. });
    let schema = if is_schema { link.local.as_str() } else { split_table_name(&link.local).0 };
    table_name(schema, &format!("{source:.50}_dead_letters"))
}
