//! Maintains tables, and the views that run as dataflows ([`alluvium_views::dataflow`]).
//!
//! Each holder of a dataflow has its own copy. The copy reads events as a query does, from local
//! or remote replicas. It advances when it is asked to: the node asks when events arrive, and a
//! statement for whatever it still lacks. A statement can therefore get snapshots of several
//! dataflows at exactly the frontier at which it reads everything else.
//!
//! The crate plans nothing and opens no file. Plans and events come from a [`host::DataflowHost`],
//! and state goes to a [`copies::StateStore`], which may be a [`packed_store`].
//!
//! # Reading order
//!
//! 1. [`plan`] and [`pins`]: the inputs. [`copies`] holds this node's copies until their `removal`.
//! 2. [`maintainer`] locks a copy and chooses its frontier. [`advance`] steps it there, over the
//!    events that [`ranges`] chooses, and `state` writes the steps, in a backlog through
//!    [`write_behind`] and with a `read_ahead`. [`step_size`] keeps them within their memory, and
//!    [`permits`] admits them. `added_columns` keeps the state of a table
//!    through `ADD COLUMN`, and `hot` keeps what steps use in memory. [`temporal`] orders the steps
//!    of a temporal join, and `loads` (with `load_ends`) gives it the commit time of a large
//!    `COPY`.
//! 3. A statement has a [`reading`] of the [`rows`] of a [`snapshot`]. [`cuts`] takes those of
//!    several copies at one frontier, if need be through a [`fork`]. [`feed`] passes changes to
//!    subscribers, whom [`routing`] finds by key.
//! 4. For the copies of other nodes, [`remote`] (with `remote_entries`) sends a
//!    [`snapshot_request`], and `offers` serves it. [`shards`] finds their nodes, of which it asks
//!    those in [`silence`] last, and `serving` takes each [`request`].
//! 5. A view over a stream with a retention has a `history`, and its copies `transfer` their
//!    state. They follow a `DELETE` by an `erasure`, and a replacement can be their [`heir`].
//! 6. [`bound`] says what limits the state of each operator. `closing` lets the time pass for
//!    silent partitions, and `draining` sorts an append-only result once that is needed.
//! 7. Copies share their state. [`layers`] advances a view with the views below it, and `inputs`
//!    (with `aim`, `input_reads` and `sharded_inputs`) passes their changes up.
//!    `seeding` starts a copy from a fold, `borrowing` (with `lender`) spares a view the rows of
//!    its tables, and `trimming` deletes what all readers have had. [`recovery`] gives a view the
//!    rows that its table has lost.
//! 8. `slices` reads a table whose rows are divided among nodes, and `growth` lets a copy follow a
//!    stream that gains partitions.
//! 9. The shards of a view exchange rows in [`staged`], by a [`round_request`] that waits on a
//!    `round_status`. Only those from before cluster version 11 use [`version_10`]. Their
//!    readers choose [`rounds`].
//!
//! # Invariants
//!
//! - A copy that is lost, damaged, overtaken or of another plan is discarded and built again only
//!   if its streams still have all events that the view includes. A table starts at a snapshot.
//! - A copy is read only at a frontier at which its streams were pinned, never in between. The
//!   exception is a single row of a table, whose reader also searches the later events.
//! - An index is read only while the progress of the snapshot says that it is complete.
#![forbid(unsafe_code)]

mod added_columns;
pub mod advance;
mod aim;
mod borrowing;
pub mod bound;
mod closing;
pub mod copies;
pub mod cuts;
mod draining;
mod erasure;
mod erasure_turn;
pub mod feed;
pub mod fork;
mod growth;
pub mod heir;
mod history;
pub mod host;
mod hot;
mod input_reads;
mod inputs;
pub mod layers;
mod lender;
mod load_ends;
mod loads;
pub mod maintainer;
mod offers;
pub mod packed_store;
pub mod permits;
pub mod pins;
pub mod plan;
pub mod ranges;
pub mod rates;
mod read_ahead;
pub mod reading;
pub mod recovery;
pub mod remote;
mod remote_entries;
mod removal;
pub mod request;
pub mod round_request;
mod round_status;
pub mod rounds;
pub mod routing;
pub mod rows;
mod seeding;
mod serving;
mod sharded_inputs;
pub mod shards;
pub mod silence;
pub mod slices;
pub mod snapshot;
pub mod snapshot_request;
pub mod staged;
mod state;
pub mod step_size;
mod store;
pub mod temporal;
mod transfer;
mod trimming;
pub mod version_10;
pub mod write_behind;

pub use self::state::random_token;
