//! Unit tests of `alluvium_functions::text::patterns`.

mod fuzz;
