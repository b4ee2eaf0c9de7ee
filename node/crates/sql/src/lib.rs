//! The SQL language: statements, their names and settings, and their errors.
//!
//! This crate turns text into a [`parser::Statement`] and needs no catalog to do so. The crates
//! that plan and run statements build on it.
//!
//! - [`parser`] accepts our own statements, and passes queries to `sqlparser`. [`copy`] parses
//!   `COPY` and the rows that follow it.
//! - [`limits`] bounds the cost of parsing and planning.
//! - [`error`] has the error of every statement, and translates those of the libraries.
//! - [`settings`] has the settings of a session.
//! - [`names`] and [`pg_tables`] have the built-in names.
//! - [`walk`] visits syntax trees, and [`tree`] visits plans.
//! - [`uuid_mark`] recognizes UUID fields, and [`upstream`] has names that DataFusion defines.
#![forbid(unsafe_code)]

pub mod copy;
pub mod error;
pub mod limits;
pub mod names;
pub mod parser;
pub mod pg_tables;
pub mod settings;
pub mod tree;
pub mod upstream;
pub mod uuid_mark;
pub mod walk;
