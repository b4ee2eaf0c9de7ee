//! The columns of a remote table, and the types as which they may be read.

use alluvium_core::schema::{Column, ColumnType};
use alluvium_formats::postgres::types::column_type_of;
use alluvium_formats::suggest;

use super::digits::Digits;
use super::{Comparison, Connection, Row, identifier, literal, type_name};
use crate::{ConnectorError, Result};

const CIDR: u32 = 650;
const MONEY: u32 = 790;
const INET: u32 = 869;
const BPCHAR: u32 = 1042;
const NUMERIC_ARRAY: u32 = 1231;
const NUMERIC: u32 = 1700;

/// The text of an amount on a server whose `lc_monetary` is one that [`Comparison::Money`] reads.
const PLAIN_MONEY: &str = "-$1,234.50";

/// The types with an equivalent in `column_type_of` that does not compare or range like them.
const INEXACT: [u32; 5] = [18, 19, 26, BPCHAR, 1014];

/// One row for each column of the tables and views that match a condition. `t` is the type
/// below all domains.
const COLUMNS: &str = "SELECT c.relname, c.oid, c.reltuples::bigint, c.relkind IN ('r', 'p'), \
    a.attname, t.oid, base.typmod, \
    format_type(a.atttypid, a.atttypmod), format_type(a.atttypid, -1), a.atttypid, a.atttypmod, \
    a.attnum = ANY ((i.indkey::int2[])[:i.indnkeyatts - 1]), coalesce(o.collisdeterministic, true), \
    a.attgenerated <> '', a.attnum, format_type(t.oid, -1), t.typname, (-1234.5)::money, \
    (SELECT json_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = t.oid) \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
    CROSS JOIN LATERAL (WITH RECURSIVE chain (oid, typmod, depth) AS ( \
        SELECT a.atttypid, a.atttypmod, 0 UNION ALL \
        SELECT d.typbasetype, greatest(chain.typmod, d.typtypmod), depth + 1 \
        FROM chain JOIN pg_type d ON d.oid = chain.oid AND d.typtype = 'd') \
        SELECT * FROM chain ORDER BY depth DESC LIMIT 1) base \
    JOIN pg_type t ON t.oid = base.oid LEFT JOIN pg_collation o ON o.oid = a.attcollation \
    LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indisprimary AND i.indimmediate \
    WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f')";

/// A table or view, as the server describes it now.
#[derive(Clone, Debug)]
pub struct RemoteTable {
    /// The name without the schema.
    pub name: String,
    /// The quoted name with the schema.
    pub sql: String,
    /// The columns.
    pub columns: Vec<RemoteColumn>,
    /// The planner's estimate, if there is one.
    pub row_count: Option<usize>,
    pub(super) oid: u32,
    /// False for a view or a foreign table.
    pub is_table: bool,
}

/// A column of a [`RemoteTable`].
#[derive(Clone, Debug)]
pub struct RemoteColumn {
    /// The name.
    pub name: String,
    /// True if it is part of the primary key.
    pub is_key: bool,
    /// The type, or that under its domains, and its name.
    base: u32,
    base_name: String,
    /// The way in which values compare, unless their texts compare alike.
    comparison: Option<Comparison>,
    /// The equivalent here, if there is one.
    equivalent: Option<ColumnType>,
    /// The declared digits of a `numeric`, or of the items of an array of them.
    pub(super) digits: Option<Digits>,
    /// True if values compare like those of the equivalent, and all of them fit it.
    is_exact: bool,
    is_deterministic: bool,
    pub(super) shown_type: String,
    /// The name of the type without a length, so that a cast to it cuts nothing off.
    pub(super) cast_type: String,
    /// The OID and the modifier of the type, as logical replication sends them.
    pub(super) declared: (u32, i32),
    pub(super) is_generated: bool,
    /// The number, which a column that is dropped and added again does not keep.
    pub(super) number: i16,
}

/// A remote column that is read as text, and whose values do not compare as their texts do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TextColumn {
    /// The name.
    pub name: String,
    /// The quoted name of its table.
    pub table: String,
    /// The type, as messages show it.
    pub shown_type: String,
    /// The type below all domains, as SQL names it.
    pub type_name: String,
    /// The way in which the values compare.
    pub comparison: Comparison,
}

impl Connection {
    /// Describes a table or view.
    pub async fn describe(&self, schema: &str, table: &str) -> Result<RemoteTable> {
        let found = self.tables(schema, &format!("c.relname = {}", literal(table))).await?.pop();
        found.ok_or_else(|| {
            let server = &self.settings.name;
            ConnectorError::NotFound(format!("server \"{server}\" has no table {schema}.{table}"))
        })
    }

    /// Describes the tables and views of a schema, without the partitions of other tables.
    pub async fn describe_schema(&self, schema: &str) -> Result<Vec<RemoteTable>> {
        let sql = format!("SELECT 1 FROM pg_namespace WHERE nspname = {}", literal(schema));
        if self.query(&sql).await?.is_empty() {
            let reason = format!("server \"{}\" has no schema \"{schema}\"", self.settings.name);
            return Err(ConnectorError::NotFound(reason));
        }
        self.tables(schema, "NOT c.relispartition").await
    }

    pub(super) async fn tables(&self, schema: &str, condition: &str) -> Result<Vec<RemoteTable>> {
        let of_schema = format!("n.nspname = {}", literal(schema));
        let sql = format!("{COLUMNS} AND {of_schema} AND {condition} ORDER BY 1, a.attnum");
        let rows = self.query(&format!("SET LOCAL jit = off; {sql}")).await?;
        let table = |rows: &[Row]| {
            let name: String = field(&rows[0], 0)?;
            Some(RemoteTable {
                sql: format!("{}.{}", identifier(schema), identifier(&name)),
                name,
                oid: field(&rows[0], 1)?,
                row_count: field(&rows[0], 2),
                is_table: field(&rows[0], 3) == Some('t'),
                columns: rows.iter().map(RemoteColumn::parse).collect::<Option<_>>()?,
            })
        };
        let tables: Option<_> = rows.chunk_by(|a, b| a.first() == b.first()).map(table).collect();
        tables.ok_or_else(|| {
            ConnectorError::Invalid("the server's catalog is not PostgreSQL's".into())
        })
    }
}

pub(super) fn field<T: std::str::FromStr>(row: &Row, index: usize) -> Option<T> {
    row.get(index)?.as_ref()?.parse().ok()
}

/// Like [`field`], for a value that the query always has.
pub(super) fn required<T: std::str::FromStr>(row: &Row, index: usize) -> Result<T> {
    field(row, index)
        .ok_or_else(|| ConnectorError::Invalid("the server's catalog lacks an entry".into()))
}

impl RemoteTable {
    /// Returns the remote column for each of `columns`. Fails, naming the column, unless it exists
    /// and has a type that can be read as the local one.
    pub fn matching(&self, columns: &[Column]) -> Result<Vec<&RemoteColumn>> {
        let matching = columns.iter().map(|Column { name, column_type, .. }| {
            let remote = self.column(name)?;
            if !remote.is_readable_as(column_type) {
                return Err(ConnectorError::Invalid(format!(
                    "column \"{name}\" of {} is {}, which cannot be read as {column_type}; drop \
                     the column or its table here, and create it again with the type {}",
                    self.sql,
                    remote.shown_type,
                    remote.local_type()
                )));
            }
            Ok(remote)
        });
        matching.collect()
    }

    pub(super) fn column(&self, name: &str) -> Result<&RemoteColumn> {
        self.columns.iter().find(|column| column.name == name).ok_or_else(|| {
            let hint = suggest::hint(name, self.columns.iter().map(|it| it.name.as_str()));
            ConnectorError::Invalid(format!(
                "{} has no column \"{name}\", so drop or rename it here{hint}",
                self.sql
            ))
        })
    }

    /// Returns the column with this name, if reading it as text loses its order or equality.
    #[must_use]
    pub fn text_column(&self, name: &str) -> Option<TextColumn> {
        let column = self.columns.iter().find(|column| column.name == name)?;
        let collation =
            if column.is_deterministic { "" } else { " with a nondeterministic collation" };
        Some(TextColumn {
            comparison: column.comparison.clone()?,
            name: name.into(),
            table: self.sql.clone(),
            shown_type: format!("{}{collation}", column.shown_type),
            type_name: column.base_name.clone(),
        })
    }

    /// Returns the columns with their local types. A type without an equivalent becomes text.
    #[must_use]
    pub fn local_columns(&self) -> Vec<Column> {
        self.columns.iter().map(|it| Column::new(&it.name, it.local_type(), true)).collect()
    }
}

impl RemoteColumn {
    fn parse(row: &Row) -> Option<RemoteColumn> {
        let (base, modifier): (u32, i32) = (field(row, 5)?, field(row, 6)?);
        let (equivalent, has_scale) = match base {
            26 => (Some(ColumnType::BigInt), true),
            _ => column_type_of(base).map_or((None, true), |it| with_modifier(it, modifier)),
        };
        let is_deterministic = field(row, 12) == Some('t');
        let text = |index| field::<String>(row, index).unwrap_or_default();
        let comparison = match base {
            _ if !is_deterministic => Some(Comparison::Collated),
            BPCHAR => Some(Comparison::Padded),
            _ if equivalent == Some(ColumnType::Text) => None,
            INET | CIDR => Some(Comparison::Network),
            MONEY if text(17) == PLAIN_MONEY => Some(Comparison::Money),
            _ if text(16) == "citext" => Some(Comparison::CaseInsensitive),
            _ => {
                Some(serde_json::from_str(&text(18)).map_or(Comparison::Unknown, Comparison::Enum))
            }
        };
        Some(RemoteColumn {
            name: field(row, 4)?,
            base,
            base_name: field(row, 15)?,
            comparison,
            equivalent,
            digits: Digits::of_modifier(modifier)
                .filter(|_| matches!(base, NUMERIC | NUMERIC_ARRAY)),
            is_exact: has_scale && !INEXACT.contains(&base),
            shown_type: field(row, 7)?,
            cast_type: field(row, 8)?,
            declared: (field(row, 9)?, field(row, 10)?),
            is_key: field(row, 11) == Some('t'),
            is_deterministic,
            is_generated: field(row, 13) == Some('t'),
            number: field(row, 14)?,
        })
    }

    /// Returns the type of a new local column. A declared scale is kept, if need be as text.
    pub(super) fn local_type(&self) -> ColumnType {
        let local = match self.digits.map(Digits::numeric) {
            Some(item) if self.base == NUMERIC_ARRAY => item.map(Box::new).map(ColumnType::List),
            Some(number) => number,
            None => self.equivalent.clone(),
        };
        local.unwrap_or(ColumnType::Text)
    }

    pub(super) fn is_readable_as(&self, local: &ColumnType) -> bool {
        is_readable(self.equivalent.as_ref(), local)
    }

    /// Returns an expression whose values are those that are read as `local`, and compare like
    /// them. It is the bare name where possible, so that the server can use its indexes.
    #[must_use]
    pub fn read_as(&self, local: &ColumnType) -> String {
        let name = identifier(&self.name);
        if !self.is_deterministic {
            format!("({name}::{} COLLATE \"C\")", type_name(local))
        } else if self.base == INET {
            // A cast would add `/32`, which the type's own text does not have.
            format!("abbrev({name})")
        } else if self.is_exact && self.equivalent.as_ref() == Some(local) {
            name
        } else {
            format!("{name}::{}", type_name(local))
        }
    }

    /// Returns a value's text without the padding of `char(n)`, which means nothing.
    pub(super) fn trimmed<'a>(&self, text: &'a str) -> &'a str {
        if self.base == BPCHAR { text.trim_end_matches(' ') } else { text }
    }

    /// Like [`RemoteColumn::trimmed`], for an owned text.
    pub(super) fn unpadded(&self, mut text: String) -> String {
        text.truncate(self.trimmed(&text).len());
        text
    }
}

/// Applies a type modifier to NUMERIC. Also returns false if values are rounded to fit the result.
fn with_modifier(column_type: ColumnType, modifier: i32) -> (Option<ColumnType>, bool) {
    match column_type {
        ColumnType::List(item) => {
            let (item, is_exact) = with_modifier(*item, modifier);
            (item.map(|item| ColumnType::List(Box::new(item))), is_exact)
        }
        ColumnType::Numeric { .. } => match (modifier - 4).to_be_bytes() {
            [0, precision @ 1..=38, 0, scale] if scale <= precision => {
                (Some(ColumnType::Numeric { precision, scale }), true)
            }
            _ => (Some(column_type), false),
        },
        _ => (Some(column_type), true),
    }
}

/// Returns true if the text of a remote value is either read as the same value or refused.
fn is_readable(remote: Option<&ColumnType>, local: &ColumnType) -> bool {
    use ColumnType::{BigInt, Double, Integer, List, Numeric, SmallInt, Text};
    match (remote, local) {
        (_, Text)
        | (Some(SmallInt | Integer | BigInt), SmallInt | Integer | BigInt)
        | (Some(SmallInt | Integer | BigInt | Numeric { .. }), Numeric { .. } | Double) => true,
        (Some(List(remote)), List(local)) => is_readable(Some(remote), local),
        (remote, local) => remote == Some(local),
    }
}
