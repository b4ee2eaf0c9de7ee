//! The catalog's objects for data that lives elsewhere: secrets, servers, foreign tables, and the
//! sources and sinks that keep a copy on the other side. SQL functions are kept with them.
//!
//! An object is known by its *key*. That of a foreign table is its name, which it shares with
//! streams and views. Any other key has the form `server shop`. Owners and grants use the same
//! keys: `SELECT` on a server allows reading through it, and `INSERT` writing.

pub mod progress;
pub mod replication;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use self::replication::{Replication, SourceTable};
use crate::ids::NodeId;
use crate::schema::Column;
use crate::time::Time;

/// The option of a web server whose secret signs the requests of webhook sinks.
pub const SIGNING_SECRET: &str = "signing_secret";

/// The options of an object, by name.
pub type Options = BTreeMap<String, String>;

/// All objects, by key.
pub type ForeignCatalog = Arc<BTreeMap<String, Arc<ForeignObject>>>;

/// The kind of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignKind {
    /// A password or key.
    Secret,
    /// A database or object store.
    Server,
    /// A table that is read from a server at each query.
    Table,
    /// A continuous copy into a stream or table.
    Source,
    /// A continuous copy out of a stream, table or view.
    Sink,
    /// The SQL functions of one name.
    Function,
}

/// The protocol of a server, which SQL calls its foreign data wrapper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wrapper {
    /// PostgreSQL.
    Postgres,
    /// Amazon S3 or a compatible store.
    S3,
    /// Azure Blob Storage.
    Azure,
    /// A web server.
    Http,
    /// The import directory of a node.
    File,
    /// A Kafka cluster.
    Kafka,
}

/// A server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The protocol.
    pub wrapper: Wrapper,
    /// The options whose values may be shown.
    pub options: Options,
    /// The other options, each with the name of the secret that holds its value.
    pub secrets: Options,
}

/// Data in another system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remote {
    /// A table or view of PostgreSQL.
    Table {
        /// The name of the server.
        server: String,
        /// The schema on the server.
        schema: String,
        /// The name on the server.
        table: String,
    },
    /// Files, or the endpoint of a sink if the URL is a web address.
    Files {
        /// The name of the server. Only admins reach files without one.
        server: Option<String>,
        /// A file, a directory or a glob.
        url: String,
    },
    /// A topic of Kafka.
    Topic {
        /// The name of the server.
        server: String,
        /// The name of the topic.
        topic: String,
    },
    /// Tables of PostgreSQL that one source copies.
    Schema {
        /// The name of the server.
        server: String,
        /// The schema on the server in which tables are looked up by default.
        schema: String,
        /// The tables.
        tables: Vec<SourceTable>,
    },
}

/// A foreign table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignTable {
    /// The data.
    pub remote: Remote,
    /// The columns, which are matched to the remote ones by name.
    pub columns: Vec<Column>,
    /// The options with which files are read.
    pub options: Options,
}

/// The two ends of a source or sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The stream, table or view of this cluster, or the schema for a [`Remote::Schema`].
    pub local: String,
    /// The other end.
    pub remote: Remote,
    /// The table in which a source of files records those that it has loaded.
    pub files_table: Option<String>,
    /// The options.
    pub options: Options,
    /// The proposer's time.
    pub created_at: Time,
}

/// The definition of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Definition {
    /// A secret, encrypted by the node that received it.
    Secret(Vec<u8>),
    /// A server.
    Server(Server),
    /// A foreign table.
    Table(ForeignTable),
    /// A source.
    Source(Link),
    /// A sink.
    Sink(Link),
    /// The `CREATE FUNCTION` statement of each function of one name.
    Function(Vec<String>),
}

/// The progress of a source or sink, as last reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// True once the data that existed at the start has been copied.
    pub is_following: bool,
    /// The position reached, in the notation of the system that is read.
    pub position: String,
    /// The time since which changes may be missing from the copy, if any are known to be.
    pub behind_since: Option<Time>,
    /// True from a failure until the next success.
    pub is_failing: bool,
    /// The latest failure.
    pub last_error: Option<(Time, String)>,
}

/// An object in the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignObject {
    /// The id, which no stream, schema or other object ever has.
    pub id: u64,
    /// The name.
    pub name: String,
    /// The definition.
    pub definition: Definition,
    /// True if a source or sink must not run.
    pub is_paused: bool,
    /// The progress of a source or sink.
    pub status: Status,
    /// The state of the tables of a source that replicates.
    pub replication: Replication,
    /// The node that runs a source or sink in place of the usual one.
    pub stand_in: StandIn,
}

impl ForeignKind {
    /// All kinds, in the order of their tags in the catalog's encoding.
    pub const ALL: [ForeignKind; 6] = [
        ForeignKind::Secret,
        ForeignKind::Server,
        ForeignKind::Table,
        ForeignKind::Source,
        ForeignKind::Sink,
        ForeignKind::Function,
    ];

    /// Returns the words for this kind, in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ForeignKind::Secret => "secret",
            ForeignKind::Server => "server",
            ForeignKind::Table => "foreign table",
            ForeignKind::Source => "source",
            ForeignKind::Sink => "sink",
            ForeignKind::Function => "function",
        }
    }

    /// Returns the key of the object of this kind that has a name.
    #[must_use]
    pub fn key(self, name: &str) -> String {
        if self == ForeignKind::Table { name.to_owned() } else { format!("{} {name}", self.name()) }
    }
}

impl Wrapper {
    /// All wrappers, in the order of their tags in the catalog's encoding.
    pub const ALL: [Wrapper; 6] = [
        Wrapper::Postgres,
        Wrapper::S3,
        Wrapper::Azure,
        Wrapper::Http,
        Wrapper::File,
        Wrapper::Kafka,
    ];

    /// Returns the name in SQL.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Wrapper::Postgres => "postgres",
            Wrapper::S3 => "s3",
            Wrapper::Azure => "azure",
            Wrapper::Http => "http",
            Wrapper::File => "file",
            Wrapper::Kafka => "kafka",
        }
    }

    /// Returns the key on which `SELECT` allows creating servers with this wrapper.
    #[must_use]
    pub fn key(self) -> String {
        format!("wrapper {}", self.name())
    }
}

impl Remote {
    /// Returns the name of the server, if there is one.
    #[must_use]
    pub fn server(&self) -> Option<&str> {
        match self {
            Remote::Table { server, .. }
            | Remote::Topic { server, .. }
            | Remote::Schema { server, .. } => Some(server),
            Remote::Files { server, .. } => server.as_deref(),
        }
    }

    /// Returns true for a URL with `http://` or `https://`.
    #[must_use]
    pub fn is_web_address(&self) -> bool {
        let Remote::Files { url, .. } = self else { return false };
        let Some((scheme, _)) = url.split_once("://") else { return false };
        scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https")
    }
}

impl std::fmt::Display for Remote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Remote::Table { schema, table, .. } => write!(f, "{schema}.{table}"),
            Remote::Files { url, .. } => f.write_str(url),
            Remote::Topic { topic, .. } => f.write_str(topic),
            Remote::Schema { schema, .. } => f.write_str(schema),
        }
    }
}

impl Link {
    /// Returns the names of the streams, tables and views at the local end.
    pub fn locals(&self) -> impl Iterator<Item = &String> {
        let (only, tables) = match &self.remote {
            Remote::Schema { tables, .. } => (None, tables.as_slice()),
            Remote::Table { .. } | Remote::Files { .. } | Remote::Topic { .. } => {
                (Some(&self.local), &[][..])
            }
        };
        only.into_iter().chain(tables.iter().map(|table| &table.local))
    }
}

impl Definition {
    /// Returns the kind of object that this defines.
    #[must_use]
    pub fn kind(&self) -> ForeignKind {
        match self {
            Definition::Secret(_) => ForeignKind::Secret,
            Definition::Server(_) => ForeignKind::Server,
            Definition::Table(_) => ForeignKind::Table,
            Definition::Source(_) => ForeignKind::Source,
            Definition::Sink(_) => ForeignKind::Sink,
            Definition::Function(_) => ForeignKind::Function,
        }
    }

    /// Returns the ends of a source or sink.
    #[must_use]
    pub fn link(&self) -> Option<&Link> {
        match self {
            Definition::Source(link) | Definition::Sink(link) => Some(link),
            Definition::Secret(_)
            | Definition::Function(_)
            | Definition::Server(_)
            | Definition::Table(_) => None,
        }
    }

    /// Returns true if only a node that knows Kafka can decode the definition.
    #[must_use]
    pub fn uses_kafka(&self) -> bool {
        let remote = match self {
            Definition::Secret(_) | Definition::Function(_) => return false,
            Definition::Server(server) => return server.wrapper == Wrapper::Kafka,
            Definition::Table(table) => &table.remote,
            Definition::Source(link) | Definition::Sink(link) => &link.remote,
        };
        matches!(remote, Remote::Topic { .. })
    }

    /// Returns true if only a node that replicates whole schemas can decode or run the definition.
    #[must_use]
    pub fn uses_schema_sources(&self) -> bool {
        let is_schema = |remote: &Remote| matches!(remote, Remote::Schema { .. });
        match self {
            Definition::Secret(_) | Definition::Function(_) | Definition::Server(_) => false,
            Definition::Table(table) => is_schema(&table.remote),
            Definition::Source(link) | Definition::Sink(link) => {
                is_schema(&link.remote) || link.options.contains_key("max_retained_wal")
            }
        }
    }

    /// Returns true for a sink into a web address.
    #[must_use]
    pub fn is_webhook(&self) -> bool {
        matches!(self, Definition::Sink(link) if link.remote.is_web_address())
    }

    /// Returns true if only a node that knows webhooks can use the definition.
    #[must_use]
    pub fn uses_webhooks(&self) -> bool {
        let Definition::Server(server) = self else { return self.is_webhook() };
        server.secrets.contains_key(SIGNING_SECRET)
    }

    /// Returns the keys of the objects, and the names of the streams and views, that it needs.
    #[must_use]
    pub fn uses(&self) -> Vec<String> {
        let server = |remote: &Remote| remote.server().map(|name| ForeignKind::Server.key(name));
        match self {
            Definition::Secret(_) | Definition::Function(_) => Vec::new(),
            Definition::Server(server) => {
                server.secrets.values().map(|name| ForeignKind::Secret.key(name)).collect()
            }
            Definition::Table(table) => Vec::from_iter(server(&table.remote)),
            Definition::Source(link) | Definition::Sink(link) => {
                let locals = link.locals().chain(&link.files_table).cloned();
                server(&link.remote).into_iter().chain(locals).collect()
            }
        }
    }
}

impl Status {
    /// Returns the time for which the copy has been behind.
    #[must_use]
    pub fn lag(&self, now: Time) -> Duration {
        self.behind_since.map_or(Duration::ZERO, |since| now.since(since))
    }
}

impl ForeignObject {
    /// Returns the object's key.
    #[must_use]
    pub fn key(&self) -> String {
        self.definition.kind().key(&self.name)
    }

    /// Returns the state of a source or sink, as the system tables name it.
    #[must_use]
    pub fn state(&self) -> &'static str {
        match (self.is_paused, self.status.is_failing, self.status.is_following) {
            (true, _, _) => "paused",
            (false, true, _) => "failing",
            (false, false, false) => "copying",
            (false, false, true) => "running",
        }
    }
}

/// The node that runs a source or sink in place of one that the leader cannot reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StandIn {
    /// The node, if there is one now.
    pub node: Option<NodeId>,
    /// The number of stand-ins so far. It tells a node that one has come and gone unnoticed.
    pub count: u64,
}

impl StandIn {
    /// Names another node, or none.
    pub(crate) fn set(&mut self, node: Option<NodeId>) {
        if node.is_some() && node != self.node {
            self.count = self.count.saturating_add(1);
        }
        self.node = node;
    }
}
