//! Names the slots and publications that a source leaves on a server, and says how to remove them.

use crate::Result;
use crate::postgres::table::required;
use crate::postgres::{Connection, literal};

/// The harm that they do.
pub const LEFTOVER_HARM: &str = "a slot makes the server keep its log for ever, and a publication \
    makes it refuse updates of a table that loses its key";

/// Returns the name by which other systems know a source or sink of a cluster.
#[must_use]
pub fn remote_name(cluster: &str, id: u64) -> String {
    format!("alluvium_{cluster:.16}_{id}")
}

/// Returns the statements that remove the slots and the own publication of a source.
#[must_use]
pub fn removal(source: &str) -> String {
    format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE \
         starts_with(slot_name, '{source}_'); DROP PUBLICATION IF EXISTS {source};"
    )
}

impl Connection {
    /// Returns a warning about what other clusters have made for a source with this id and are not
    /// reading, as the original of a restored cluster has.
    pub async fn leftovers(&self, source: &str, id: u64) -> Result<Option<String>> {
        let sql = format!(
            "SELECT owner, string_agg(kind || name, ' and ' ORDER BY kind DESC, name) FROM ( \
                SELECT 'the replication slot ', slot_name::text, active FROM pg_replication_slots \
                UNION ALL SELECT 'the publication ', pubname::text, false FROM pg_publication \
             ) made (kind, name, active), \
             substring(name FROM '^(alluvium_[0-9a-z]+_{id})(?:_|$)') owner \
             WHERE owner <> {} GROUP BY 1 HAVING NOT bool_or(active) ORDER BY 1",
            literal(source)
        );
        let mut warnings = Vec::new();
        for row in self.query(&sql).await? {
            let owner: String = required(&row, 0)?;
            let objects: String = required(&row, 1)?;
            warnings.push(format!(
                "server \"{}\" has {objects} of another cluster; {LEFTOVER_HARM}; if that cluster \
                 is gone, as after a restore, run there: {}",
                self.settings.name,
                removal(&owner)
            ));
        }
        Ok((!warnings.is_empty()).then(|| warnings.join("\n")))
    }
}
