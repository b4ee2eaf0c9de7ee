//! Unit tests of `alluvium-dataflow`.

mod feed;
mod fuzz;
mod permits;
mod rates;
mod request;
mod step_size;
