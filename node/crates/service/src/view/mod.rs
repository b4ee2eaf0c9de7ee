//! Key lookups and change subscriptions on views and tables, which bypass query planning.
//!
//! The engine reads tables and dataflows (`stored_keys`, `stored_changes`). A fold supports both
//! if its finishing step maps each group to at most one row. [`ViewGroups`]
//! holds the state that is prepared once for each generation of a view. Requests reach the node
//! through a [`ViewReader`].

pub(crate) mod changes;
mod chunks;
pub(crate) mod dataflow_lag;
pub mod dataflow_store;
pub(crate) mod direct;
mod finality;
pub(crate) mod fold_state;
pub mod groups;
pub(crate) mod holds;
mod idleness;
mod keyed_groups;
mod lookup;
pub mod node_reader;
pub mod partitions;
mod policy;
mod reader;
pub(crate) mod replays;
pub(crate) mod row_sender;
pub mod shared_feeds;
mod stored_changes;
mod stored_keys;
pub mod stream_ends;
mod subscribe;
pub mod together;

pub use self::changes::{Begin, CHANGE, CHUNK_BYTES, Parts, Subscribe, SubscriptionMessage};
pub use self::groups::{Finish, KeyError, RawKeys, ReadKeys, ViewGroups};
pub use self::lookup::{Lookup, LookupResult, lookup};
pub use self::policy::VisibleRows;
pub(crate) use self::policy::under_policies;
pub(crate) use self::reader::optional_condition;
pub use self::reader::{GroupsChanged, GroupsRead, ViewAccessError, ViewReader, Wait};
pub use self::subscribe::{subscribe, subscribe_filtered};
