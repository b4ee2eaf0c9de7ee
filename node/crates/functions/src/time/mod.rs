//! PostgreSQL's functions on dates, times, zones and intervals.

mod call;
mod civil;
pub mod clock;
pub mod functions;
pub mod input;
pub mod interval_times;
pub mod overload;
pub mod pattern;
pub mod types;
