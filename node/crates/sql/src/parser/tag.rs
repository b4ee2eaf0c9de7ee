//! Command tags, which tell a client what a statement has done.

use std::fmt;

/// The kind of a completed statement. It is displayed as PostgreSQL's command tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandTag {
    /// A query. Its rows are counted only as they are sent.
    Select,
    /// `CREATE … AS query`, with the number of rows stored.
    CreateAs(u64),
    /// `INSERT`, with the number of rows written.
    Insert(u64),
    /// `UPDATE`, with the number of rows changed.
    Update(u64),
    /// `DELETE`, with the number of rows removed.
    Delete(u64),
    /// `MERGE`, with the number of rows inserted, changed or removed.
    Merge(u64),
    /// `TRUNCATE`
    Truncate,
    /// `COPY` to a file, with the number of rows written.
    Copy(u64),
    /// `CREATE`, with the keywords for the kind of object.
    Create(&'static str),
    /// `ALTER`, with the keywords for the kind of object.
    Alter(&'static str),
    /// `DROP`, with the keywords for the kind of object.
    Drop(&'static str),
    /// `PAUSE`, with the keywords for the kind of object.
    Pause(&'static str),
    /// `RESUME`, with the keywords for the kind of object.
    Resume(&'static str),
    /// `SHOW`, with the keywords for the kind of object.
    Show(&'static str),
    /// `SHOW CREATE`
    ShowCreate,
    /// `DESCRIBE`
    Describe,
    /// `EXPLAIN`
    Explain,
    /// `EXPLAIN VIEW`
    ExplainView,
    /// `SUBSCRIBE`
    Subscribe,
    /// `COMMENT ON`
    Comment,
    /// `GRANT`
    Grant,
    /// `REVOKE`
    Revoke,
    /// `AUDIT VIEW`
    AuditView,
    /// `AUDIT SOURCE`
    AuditSource,
    /// `WAIT FOR SOURCE`
    WaitForSource,
    /// `REBUILD VIEW`
    RebuildView,
    /// `CANCEL VIEW`
    CancelView,
    /// `REFRESH MATERIALIZED VIEW`
    RefreshMaterializedView,
    /// `UNDROP STREAM`
    UndropStream,
    /// `ADVANCE CONSUMER`
    AdvanceConsumer,
    /// `IMPORT FOREIGN SCHEMA`
    ImportForeignSchema,
    /// `KILL QUERY`
    KillQuery,
    /// `KILL TRANSACTION`
    KillTransaction,
}

impl CommandTag {
    /// Returns the number of rows that a write has changed.
    pub fn changed_rows(self) -> Option<u64> {
        match self {
            CommandTag::Insert(rows)
            | CommandTag::Update(rows)
            | CommandTag::Delete(rows)
            | CommandTag::Merge(rows) => Some(rows),
            _ => None,
        }
    }
}

impl fmt::Display for CommandTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CommandTag::Select => write!(f, "SELECT"),
            CommandTag::CreateAs(rows) => write!(f, "SELECT {rows}"),
            CommandTag::Insert(rows) => write!(f, "INSERT 0 {rows}"),
            CommandTag::Update(rows) => write!(f, "UPDATE {rows}"),
            CommandTag::Delete(rows) => write!(f, "DELETE {rows}"),
            CommandTag::Merge(rows) => write!(f, "MERGE {rows}"),
            CommandTag::Truncate => write!(f, "TRUNCATE TABLE"),
            CommandTag::Copy(rows) => write!(f, "COPY {rows}"),
            CommandTag::Create(object) => write!(f, "CREATE {object}"),
            CommandTag::Alter(object) => write!(f, "ALTER {object}"),
            CommandTag::Drop(object) => write!(f, "DROP {object}"),
            CommandTag::Pause(object) => write!(f, "PAUSE {object}"),
            CommandTag::Resume(object) => write!(f, "RESUME {object}"),
            CommandTag::Show(object) => write!(f, "SHOW {object}"),
            CommandTag::ShowCreate => write!(f, "SHOW"),
            CommandTag::Describe => write!(f, "DESCRIBE"),
            CommandTag::Explain => write!(f, "EXPLAIN"),
            CommandTag::ExplainView => write!(f, "EXPLAIN VIEW"),
            CommandTag::Subscribe => write!(f, "SUBSCRIBE"),
            CommandTag::Comment => write!(f, "COMMENT"),
            CommandTag::Grant => write!(f, "GRANT"),
            CommandTag::Revoke => write!(f, "REVOKE"),
            CommandTag::AuditView => write!(f, "AUDIT VIEW"),
            CommandTag::AuditSource => write!(f, "AUDIT SOURCE"),
            CommandTag::WaitForSource => write!(f, "WAIT FOR SOURCE"),
            CommandTag::RebuildView => write!(f, "REBUILD VIEW"),
            CommandTag::CancelView => write!(f, "CANCEL VIEW"),
            CommandTag::RefreshMaterializedView => write!(f, "REFRESH MATERIALIZED VIEW"),
            CommandTag::UndropStream => write!(f, "UNDROP STREAM"),
            CommandTag::AdvanceConsumer => write!(f, "ADVANCE CONSUMER"),
            CommandTag::ImportForeignSchema => write!(f, "IMPORT FOREIGN SCHEMA"),
            CommandTag::KillQuery => write!(f, "KILL QUERY"),
            CommandTag::KillTransaction => write!(f, "KILL TRANSACTION"),
        }
    }
}
