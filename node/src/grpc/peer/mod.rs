//! Node to node: the peer port and its other side.
//!
//! [`service`] answers other nodes, [`sender`] says which of them, [`standing`] is what this one is
//! to them, [`calls`] asks them, [`link`] carries Raft's messages. Only [`convert`] knows both the
//! wire's forms and ours.

mod calls;
mod convert;
mod errand;
mod export;
mod link;
mod queries;
mod scan;
mod sender;
mod service;
mod snapshots;
mod standing;
mod syncs;
mod views;
mod whole;

pub use calls::{
    Answered, ChunkAnswers, PEER_MESSAGE_BYTES_MAX, PartAnswers, PartSender, PeerError, Peers,
};
pub(crate) use calls::{begin, hello, join};
pub use convert::{Fetched, Greeting, Joining, Welcome};
pub use errand::{ErrandError, ErrandWorker, RemoteEnds};
pub use export::ExportedView;
pub use link::run_links;
pub use scan::RemoteRows;
pub use service::PeerService;
pub use snapshots::Snapshots;
pub use standing::{Order, PeerDoor, Standing};
pub use views::{RemoteAudit, RemoteView, ViewAsk, ViewQuestion};
pub use whole::{Keep, RemoteSnapshot};
