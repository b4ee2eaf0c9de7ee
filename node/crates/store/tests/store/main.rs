//! Tests the store on a real disk: restarts, crashes, merging, retention, corruption, snapshots and
//! view state.
#![forbid(unsafe_code)]

mod buffered_views;
mod compaction;
mod corruption;
mod crash;
mod encoded_loads;
mod entry_files;
mod erasure;
mod events;
mod fixture;
mod loads;
mod lone_writes;
mod merge;
mod model;
mod restart;
mod restore;
mod snapshot_install;
mod snapshots;
mod versions;
mod view_transfer;
mod views;
