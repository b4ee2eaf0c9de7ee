//! `pg_rewrite` and `pg_depend`, from which tools such as dbt learn what each view reads.
//!
//! In PostgreSQL, a view has one rule, and it is the rule that depends on other relations. Here a
//! rule has the OID of its view.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::pg_tables::{PG_CLASS, PG_REWRITE};
use arrow::array::{ArrayRef, Int32Array, RecordBatch};

use super::relations::{Kind, Relation};
use crate::catalog::system::{Rows, flag, text};

pub(super) fn rewrite(relations: &[Relation]) -> Result<RecordBatch, SqlError> {
    let each = |value: &'static str| text(views(relations).map(|_| value.into()));
    Rows::default()
        .add("oid", ids(views(relations).map(|view| view.oid)))
        .add("rulename", each("_RETURN"))
        .add("ev_class", ids(views(relations).map(|view| view.oid)))
        .add("ev_type", each("1"))
        .add("ev_enabled", each("O"))
        .add("is_instead", flag(views(relations).map(|_| true)))
        .build()
}

pub(super) fn depend(relations: &[Relation]) -> Result<RecordBatch, SqlError> {
    // A rule has an internal dependency on its view, and a normal one on each input.
    let mut rows = Vec::new();
    for view in views(relations) {
        rows.push((view.oid, view.oid, "i"));
        rows.extend(view.reads.iter().map(|read| (view.oid, *read, "n")));
    }
    let each = |value: i32| ids(rows.iter().map(|_| value));
    Rows::default()
        .add("classid", each(PG_REWRITE))
        .add("objid", ids(rows.iter().map(|(rule, ..)| *rule)))
        .add("objsubid", each(0))
        .add("refclassid", each(PG_CLASS))
        .add("refobjid", ids(rows.iter().map(|(_, read, _)| *read)))
        .add("refobjsubid", each(0))
        .add("deptype", text(rows.iter().map(|(.., kind)| (*kind).into())))
        .build()
}

fn views(relations: &[Relation]) -> impl Iterator<Item = &Relation> {
    relations.iter().filter(|relation| matches!(relation.kind, Kind::View | Kind::MaterializedView))
}

fn ids(values: impl Iterator<Item = i32>) -> ArrayRef {
    Arc::new(Int32Array::from_iter_values(values))
}
