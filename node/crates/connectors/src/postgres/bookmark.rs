//! The row in which a sink commits its position together with its changes.

use super::connection::LOCK_CLASS;
use super::{Connection, identifier, literal};
use crate::{ConnectorError, Result};

/// The table in the target's schema. Another format would get another name.
const TABLE: &str = "_alluvium_sinks";

/// The row of one sink, as one attempt holds it.
#[derive(Debug)]
pub struct Bookmark {
    table: String,
    /// Selects the row for as long as no later attempt has claimed it.
    condition: String,
}

/// What a sink has committed.
#[derive(Debug)]
pub struct Committed {
    /// The frontier of the view whose rows the target has.
    pub frontier: String,
    /// Describes the target, so that a change by somebody else is noticed.
    pub target: String,
}

impl Bookmark {
    /// Fences the sink's earlier attempts, and returns what the last one has committed. Returns
    /// `None` if the user may not create or write the table.
    pub async fn claim(
        connection: &Connection,
        schema: &str,
        sink: &str,
    ) -> Result<Option<(Bookmark, Option<Committed>)>> {
        let table = format!("{}.{TABLE}", identifier(schema));
        let found = format!("to_regclass({})", literal(&table));
        let holds = async |condition: String| {
            let rows = connection.query(&format!("SELECT 1 WHERE {condition}")).await?;
            Ok::<_, ConnectorError>(!rows.is_empty())
        };
        let may_create = format!("has_schema_privilege({}, 'CREATE')", literal(schema));
        if holds(format!("{found} IS NULL AND {may_create}")).await? {
            let columns =
                "sink text PRIMARY KEY, attempt bigint NOT NULL, frontier text, target text";
            // Of two sinks that create it at once, one would fail. No sink has a negative key.
            let lock = format!("SELECT pg_advisory_xact_lock({LOCK_CLASS}, -1)");
            let create = format!("{lock}; CREATE TABLE IF NOT EXISTS {table} ({columns})");
            connection.query(&create).await?;
        }
        let may = |privilege: &str| format!("has_table_privilege({found}, '{privilege}')");
        if !holds(["SELECT", "INSERT", "UPDATE"].map(may).join(" AND ")).await? {
            return Ok(None);
        }

        let sink = literal(sink);
        let claim = format!(
            "INSERT INTO {table} AS p VALUES ({sink}, 1) ON CONFLICT (sink) \
             DO UPDATE SET attempt = p.attempt + 1 RETURNING attempt, frontier, target"
        );
        let mut values = connection.query(&claim).await?.into_iter().flatten();
        let mut next = || values.next().flatten();
        let condition =
            format!("sink = {sink} AND attempt = {}", literal(&next().unwrap_or_default()));
        let committed = next().zip(next()).map(|(frontier, target)| Committed { frontier, target });
        Ok(Some((Bookmark { table, condition }, committed)))
    }

    /// Stores a position in the open transaction, which must not commit if this fails.
    pub async fn store(&self, connection: &Connection, committed: &Committed) -> Result<()> {
        let update = format!(
            "UPDATE {} SET frontier = {}, target = {} WHERE {} RETURNING 1",
            self.table,
            literal(&committed.frontier),
            literal(&committed.target),
            self.condition
        );
        if connection.query(&update).await?.is_empty() {
            return Err(ConnectorError::Unavailable("another node has taken the sink over".into()));
        }
        Ok(())
    }
}
