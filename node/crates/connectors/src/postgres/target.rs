//! Writes rows into a remote table by its primary key.

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;

use super::{Connection, RemoteColumn, RemoteTable, identifier, literal, texts};
use crate::{ConnectorError, Result};

/// The temporary table that collects the rows of a replacement.
const STAGED: &str = "pg_temp.alluvium_rows";

/// A table, and those of its columns that are written.
#[derive(Debug)]
pub struct Target {
    table: String,
    columns: Vec<RemoteColumn>,
    /// The indices of the primary key among the written columns.
    pub key: Vec<usize>,
}

/// The state of a table's storage, which is cheap to ask for.
#[derive(Debug, PartialEq, Eq)]
pub struct Storage {
    /// The OID and the file number, which change if the table is created anew or truncated.
    pub identity: String,
    /// True if the table has no rows.
    pub is_empty: bool,
}

impl Target {
    /// Checks that rows of this schema can be written to the table.
    pub fn new(table: &RemoteTable, rows: &Schema) -> Result<Target> {
        let columns = rows.fields().iter().map(|field| table.column(field.name()).cloned());
        let columns: Vec<RemoteColumn> = columns.collect::<Result<_>>()?;
        let key: Vec<usize> = (0..columns.len()).filter(|at| columns[*at].is_key).collect();
        if key.is_empty() || key.len() != table.columns.iter().filter(|it| it.is_key).count() {
            return Err(ConnectorError::Invalid(format!(
                "{} needs a primary key whose columns the sink writes",
                table.sql
            )));
        }
        Ok(Target { table: table.sql.clone(), columns, key })
    }

    /// Begins a transaction that makes the table equal to the rows that are [staged](Self::stage).
    pub async fn begin_replacement(&self, connection: &Connection) -> Result<()> {
        let (names, table) = (self.names("", &self.all()), &self.table);
        let create = format!("CREATE TEMP TABLE {STAGED} ON COMMIT DROP");
        let sql = format!("BEGIN; {create} AS SELECT {names} FROM {table} WITH NO DATA");
        connection.query(&sql).await.map(drop)
    }

    /// Adds rows to the replacement.
    pub async fn stage(&self, connection: &Connection, rows: &RecordBatch) -> Result<()> {
        let sql = format!("INSERT INTO {STAGED} {}", self.parameters());
        execute(connection, &sql, rows).await
    }

    /// Applies the replacement, touching only the rows that differ. The caller commits.
    pub async fn replace(&self, connection: &Connection) -> Result<()> {
        self.check_staged_keys(connection).await?;
        let (own, staged) = (self.names("t.", &self.key), self.names("s.", &self.key));
        let (table, upsert) = (&self.table, self.upsert_of(&format!("TABLE {STAGED}")));
        let is_staged = format!("EXISTS (SELECT FROM {STAGED} s WHERE ({staged}) = ({own}))");
        let sql =
            format!("ANALYZE {STAGED}; DELETE FROM {table} t WHERE NOT {is_staged}; {upsert}");
        connection.query(&sql).await.map(drop)
    }

    /// Checks that no two staged rows have keys that the table takes for equal. An upsert notices
    /// that only if it changes the row both times.
    async fn check_staged_keys(&self, connection: &Connection) -> Result<()> {
        let key = self.names("", &self.key);
        let text = format!("ROW({key})::text");
        let sql = format!(
            "SELECT min({text}), max({text}) FROM {STAGED} GROUP BY {key} HAVING count(*) > 1 LIMIT 1"
        );
        let Some(row) = connection.query(&sql).await?.pop() else { return Ok(()) };
        Err(ConnectorError::Invalid(format!(
            "server \"{}\": two rows have the keys {}, which are equal in the primary key of {}; \
             remove one, or give that table a key that tells them apart",
            connection.settings.name,
            Vec::from_iter(row.into_iter().flatten()).join(" and "),
            self.table
        )))
    }

    /// Returns the state of the table's storage.
    pub async fn storage(&self, connection: &Connection) -> Result<Storage> {
        let sql = format!(
            "SELECT oid || ' ' || relfilenode, EXISTS (SELECT FROM {}) FROM pg_class \
             WHERE oid = {}::regclass",
            self.table,
            literal(&self.table)
        );
        let mut values = connection.query(&sql).await?.into_iter().flatten().flatten();
        let identity = values.next().unwrap_or_default();
        Ok(Storage { identity, is_empty: values.next().as_deref() != Some("t") })
    }

    /// Counts the table's rows.
    pub async fn count(&self, connection: &Connection) -> Result<i64> {
        let rows = connection.query(&format!("SELECT count(*) FROM {}", self.table)).await?;
        let count = rows.into_iter().flatten().flatten().find_map(|count| count.parse().ok());
        Ok(count.unwrap_or_default())
    }

    /// Returns the indexes of the rows whose keys the table has, in the same spelling.
    pub async fn existing(
        &self,
        connection: &Connection,
        rows: &RecordBatch,
    ) -> Result<Vec<usize>> {
        let keys = select(self.key.iter().map(|at| &self.columns[*at].shown_type));
        let [names, own, given] = ["", "t.", "k."].map(|table| self.names(table, &self.key));
        let sql = format!(
            "SELECT k._alluvium_row FROM ({keys}, generate_series(0, {} - 1)) \
             k ({names}, _alluvium_row) JOIN {} t ON ({own}) = ({given}) \
             AND ROW({own})::text = ROW({given})::text",
            rows.num_rows(),
            self.table
        );
        let found = query(connection, &sql, &rows.project(&self.key)?).await?;
        let index = |row: &Row| row.try_get(0).map(|index: i32| index.unsigned_abs() as usize);
        found.iter().map(|row| index(row).map_err(|it| connection.failed(&it))).collect()
    }

    /// Inserts or updates rows with distinct keys.
    pub async fn upsert(&self, connection: &Connection, rows: &RecordBatch) -> Result<()> {
        execute(connection, &self.upsert_of(&self.parameters()), rows).await
    }

    /// Inserts rows whose keys the table must not have.
    pub async fn insert(&self, connection: &Connection, rows: &RecordBatch) -> Result<()> {
        let (names, query) = (self.names("", &self.all()), self.parameters());
        execute(connection, &format!("INSERT INTO {} ({names}) {query}", self.table), rows).await
    }

    /// Deletes the rows that have the keys of these.
    pub async fn delete(&self, connection: &Connection, rows: &RecordBatch) -> Result<()> {
        let (table, key) = (&self.table, self.names("", &self.key));
        // The keys are rounded as they were when they were stored.
        let keys = select(self.key.iter().map(|at| &self.columns[*at].shown_type));
        let sql = format!("DELETE FROM {table} WHERE ({key}) IN ({keys})");
        execute(connection, &sql, &rows.project(&self.key)?).await
    }

    fn upsert_of(&self, query: &str) -> String {
        let [names, old, new] = ["", "t.", "excluded."].map(|table| self.names(table, &self.all()));
        // Some types, such as json, have no equality, but all have a text.
        format!(
            "INSERT INTO {} AS t ({names}) {query} ON CONFLICT ({}) DO UPDATE \
             SET ({names}) = ROW({new}) WHERE ROW({old})::text <> ROW({new})::text",
            self.table,
            self.names("", &self.key)
        )
    }

    /// Returns the query of the rows that are written.
    fn parameters(&self) -> String {
        select(self.columns.iter().map(|column| &column.cast_type))
    }

    fn all(&self) -> Vec<usize> {
        (0..self.columns.len()).collect()
    }

    fn names(&self, prefix: &str, columns: &[usize]) -> String {
        let name = |at: &usize| format!("{prefix}{}", identifier(&self.columns[*at].name));
        columns.iter().map(name).collect::<Vec<_>>().join(", ")
    }
}

/// Returns a query of rows with these types, whose columns are sent as one array of texts each.
fn select<'a>(types: impl Iterator<Item = &'a String>) -> String {
    let values = types.zip(1..).map(|(name, number)| format!("unnest(${number}::text[])::{name}"));
    format!("SELECT {}", values.collect::<Vec<_>>().join(", "))
}

async fn execute(connection: &Connection, sql: &str, rows: &RecordBatch) -> Result<()> {
    query(connection, sql, rows).await.map(drop)
}

async fn query(connection: &Connection, sql: &str, rows: &RecordBatch) -> Result<Vec<Row>> {
    if rows.num_rows() == 0 {
        return Ok(Vec::new());
    }
    let columns: Vec<_> = rows.columns().iter().map(|it| texts(it)).collect::<Result<_>>()?;
    let parameters: Vec<_> = columns.iter().map(|it| it as &(dyn ToSql + Sync)).collect();
    connection.client.query(sql, &parameters).await.map_err(|it| connection.failed(&it))
}
