//! PostgreSQL as a place to query, to follow and to write to.
//!
//! Values cross the connection as text, in the styles that every [`Connection`] sets, and are
//! parsed like those of `COPY`. Names and values enter SQL only through [`identifier`] and
//! [`literal`], or as parameters.

mod bookmark;
mod comparison;
mod connection;
mod digits;
mod pool;
pub mod replication;
mod rows;
mod table;
mod target;
mod text;
mod tunnel;

pub(crate) use self::connection::check_settings;
pub(crate) use self::pool::Pool;

pub use self::bookmark::{Bookmark, Committed};
pub use self::comparison::Comparison;
pub use self::connection::Connection;
pub use self::pool::Pooled;
pub use self::rows::{Row, TextRows};
pub use self::table::{RemoteColumn, RemoteTable, TextColumn};
pub use self::target::{Storage, Target};
pub use self::text::{identifier, literal, texts, type_name};
