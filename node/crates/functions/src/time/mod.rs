//! PostgreSQL's functions on dates, times, zones and intervals.

mod civil;
pub mod clock;
pub mod functions;
pub mod input;
pub mod interval_times;
pub mod pattern;
