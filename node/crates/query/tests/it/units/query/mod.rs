//! Unit tests of `alluvium-query`.

mod dictionary_like;
mod distributed;
mod draw_queue;
mod exact_sum;
mod fuzz;
mod lookup;
mod memory_quota;
mod session;
mod system_tables;
mod view_history;
