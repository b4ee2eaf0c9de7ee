//! Unit tests of `alluvium-dataflow`.

mod feed;
mod fuzz;
mod permits;
mod rates;
mod request;
mod rotation;
mod silence;
mod step_size;
mod write_behind;
