//! Front doors that speak SQL protocols other than our own gRPC. They translate; nothing is planned
//! here.
//!
//! [`run`] is the one way of their statements: admitted, bounded in time, stopped when nobody waits
//! for the answer any more, and listed while they run; [`describe`] plans one within the same
//! bounds. [`append`] and [`producers`] are the way of rows, exactly once where the client says who
//! it is. [`errors`] says what went wrong in the codes of SQL. [`throttle`] keeps long
//! statements from taking all cores.

mod again;
pub mod append;
pub mod describe;
mod ending;
pub mod errors;
pub mod pgwire;
pub mod producers;
pub mod run;
pub mod throttle;
