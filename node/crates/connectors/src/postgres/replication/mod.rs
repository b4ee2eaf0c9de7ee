//! The server's side of a source that uses logical replication (ADR 0017).
//!
//! | module | subject |
//! |---|---|
//! | `options`, `slot` | the options, the slot and the publication of a source |
//! | `leftovers` | what a source leaves on the server |
//! | `upstream`, `binding`, `types` | a remote table, and its match with a local one |
//! | `snapshot`, `copy` | reading a whole table |
//! | `stream`, `changes`, `completion` | reading changes, and making whole rows of them |
//! | `columns`, `values` | turning texts into batches |

mod binding;
mod changes;
mod columns;
mod completion;
mod copy;
mod leftovers;
mod options;
mod slot;
mod snapshot;
mod stream;
mod types;
mod upstream;
mod values;

pub use self::binding::Binding;
pub use self::changes::{Changes, Event, KnownRows};
pub use self::columns::{Converted, CopyColumns};
pub use self::leftovers::{LEFTOVER_HARM, remote_name, removal};
pub use self::options::{ReplicateOptions, dead_letters_of};
pub use self::slot::{ServerState, SlotState, lsn_text, parse_lsn};
pub use self::snapshot::Snapshot;
pub use self::stream::{ChangeStream, Message, RowMessage};
pub use self::types::{Mismatch, Shortfall};
pub use self::upstream::Upstream;
