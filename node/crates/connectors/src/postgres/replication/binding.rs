//! Matches a local table with a remote one, and digests all that the match depends on.

use alluvium_core::foreign::progress::Shape;
use alluvium_core::stream::Stream;
use serde_json::Value;
use tokio::sync::OnceCell;
use xxhash_rust::xxh3::xxh3_64;

use super::types::is_rounded;
use super::upstream::items;
use super::{CopyColumns, Upstream};
use crate::Result;
use crate::postgres::RemoteColumn;

/// A remote table whose changes can keep a local one equal to it.
#[derive(Debug)]
pub struct Binding {
    /// The local columns.
    pub columns: CopyColumns,
    pub(super) upstream: Upstream,
    /// The remote column for each of [`CopyColumns::copied`].
    pub(super) remote: Vec<RemoteColumn>,
    /// The columns from which the generated ones are computed.
    pub(super) inputs: Vec<usize>,
    /// The select list that computes them.
    pub(super) expressions: OnceCell<String>,
    /// The OID of the index that keeps the key unique.
    key_index: String,
}

impl Binding {
    /// Checks the match. The error names the table and the remedy.
    pub fn new(upstream: Upstream, mut columns: CopyColumns) -> Result<Binding> {
        upstream.check()?;
        let remote =
            Vec::from_iter(upstream.table.matching(columns.copied())?.into_iter().cloned());
        let key_index = key_index(&upstream, &columns)?;
        let rounds = |at: &usize| is_rounded(&remote[*at], &columns.all[*at].column_type);
        columns.rounded = (0..remote.len()).filter(rounds).collect();
        let mut inputs = Vec::new();
        for RemoteColumn { name, .. } in &remote {
            if !upstream.column_flag(name, "is_readable") {
                let reason = "cannot be read; grant the role SELECT on it, and USAGE on its schema";
                return Err(upstream.refusal(reason));
            }
            let numbers = items(&upstream.facts["columns"][name]["inputs"]);
            for number in numbers.filter_map(Value::as_i64) {
                let input = remote.iter().position(|column| i64::from(column.number) == number);
                inputs.push(input.ok_or_else(|| {
                    upstream.refusal(&format!(
                        "generates \"{name}\" from a column that is not copied; leave out both"
                    ))
                })?);
            }
        }
        inputs.sort_unstable();
        inputs.dedup();
        Ok(Binding { columns, upstream, remote, inputs, expressions: OnceCell::new(), key_index })
    }

    /// Returns the OID of the remote table.
    #[must_use]
    pub fn oid(&self) -> u32 {
        self.upstream.table.oid
    }

    /// Returns the quoted name of the remote table.
    #[must_use]
    pub fn remote_name(&self) -> &str {
        &self.upstream.table.sql
    }

    /// Returns true if other tables inherit from the remote one.
    #[must_use]
    pub fn has_children(&self) -> bool {
        self.upstream.flag("has_children")
    }

    /// Checks that the role may add the table to a publication.
    pub fn check_owned(&self) -> Result<()> {
        if self.upstream.flag("is_owned") {
            return Ok(());
        }
        Err(self.upstream.refusal("can be published only by its owner; name a publication"))
    }

    /// Checks that the publication has all changes of the copied columns.
    pub fn check_published(&self, publication: &str) -> Result<()> {
        let is_withheld = |column: &RemoteColumn| {
            !column.is_generated && self.upstream.column_flag(&column.name, "is_withheld")
        };
        if self.upstream.facts["membership"].is_null() || self.remote.iter().any(is_withheld) {
            return Err(crate::ConnectorError::Invalid(format!(
                "publication \"{publication}\" does not publish all changes of {}; add the table \
                 without a filter, and set publish_via_partition_root if it has partitions",
                self.remote_name()
            )));
        }
        Ok(())
    }

    /// Returns the present shape. The digests are stored, so a change to their input makes every
    /// source compare all its tables.
    #[must_use]
    pub fn shape(&self, local: &Stream, repairs: u64) -> Shape {
        let facts = &self.upstream.facts;
        let schema = &local.definition.schema;
        let mut definition = vec![
            local.id.0.to_string(),
            self.column_text(),
            self.key_index.clone(),
            facts["partitions"].to_string(),
            facts["membership"].to_string(),
        ];
        let mut versions = Vec::new();
        for RemoteColumn { name, .. } in &self.remote {
            // A column that is dropped and added again here gets another stored name.
            let stored = schema.position(name).and_then(|at| schema.stored_columns().get(at));
            definition.push(stored.map_or(name, |column| &column.name).clone());
            definition.push(facts["columns"][name]["spelling"].to_string());
            definition.push(self.upstream.place(name).to_string());
            versions.push(facts["columns"][name]["version"].to_string());
        }
        Shape {
            definition: xxh3_64(definition.join(" ").as_bytes()),
            columns: xxh3_64(versions.concat().as_bytes()),
            file: xxh3_64(facts["file"].to_string().as_bytes()),
            repairs,
        }
    }

    /// Returns the name of the table's slot below cluster version 11. It changes with the columns.
    #[must_use]
    pub fn single_slot(&self, source: &str) -> String {
        format!("{source}_{:08x}", xxh3_64(self.column_text().as_bytes()) >> 32)
    }

    fn column_text(&self) -> String {
        let pairs = self.columns.copied().iter().zip(&self.remote);
        let texts = pairs.map(|(own, RemoteColumn { number, declared, .. })| {
            let (type_id, modifier) = declared;
            format!("{} {} {number} ({type_id}, {modifier}),", own.name, own.column_type)
        });
        format!("{} {}", self.oid(), texts.collect::<String>())
    }
}

/// Checks that the server logs the local key, and returns its index there.
fn key_index(upstream: &Upstream, columns: &CopyColumns) -> Result<String> {
    let is_full = upstream.flag("is_full");
    if columns.is_keyless() {
        let reason = "was copied without a key, and so needs REPLICA IDENTITY FULL";
        return if is_full { Ok(String::new()) } else { Err(upstream.refusal(reason)) };
    }
    let own = columns.names(&columns.key);
    let keys = upstream.keys();
    let is_own = |names: &[&str]| {
        names.len() == own.len() && own.iter().all(|name| names.contains(&name.as_str()))
    };
    match keys.iter().find(|(_, names)| is_own(names)) {
        Some((index, _)) => Ok(index.to_string()),
        None if keys.is_empty() && !is_full => Err(upstream.lacks_identity()),
        None => Err(upstream.refusal(
            "must have the same primary key as the table here, within its replica identity; \
             change it, or copy it into a new table",
        )),
    }
}
