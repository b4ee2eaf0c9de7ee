//! Unit tests of `alluvium_functions::time`.

mod fuzz;
