//! Unit tests of `alluvium-dialect`.

mod fuzz;
