//! Unit tests of `alluvium-dataflow`.

mod feed;
mod fuzz;
mod rates;
mod request;
