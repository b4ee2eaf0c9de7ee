//! The store against a real disk: restarts, crashes between two steps, merging, retention, damage,
//! snapshots from node to node, and what views keep.
#![forbid(unsafe_code)]

mod crash;
mod damage;
mod events;
mod installing;
mod merging;
mod model;
mod restart;
mod restoring;
mod rig;
mod snapshots;
mod transfer;
mod views;
