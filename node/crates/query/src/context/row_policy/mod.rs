//! Row-level security: applies the conditions that [`alluvium_core::meta::access::policy`] chooses.
//!
//! A statement reads a table under a policy as a filtered plan behind a [`crate::barrier`].
//! `condition` plans conditions, `filter` evaluates them on rows outside a statement, `writes`
//! checks what statements write, and `catalog` creates policies and protects what they refer to.
//! `subscription` keeps the rows of a condition's `subqueries`, and notices when they change.
//! `verdicts` keeps what such a condition has said about the rows of point plans.
//!
//! Invariant: a subquery of a policy reads with the caller's privileges and under the caller's
//! policies, as in PostgreSQL. Of the session's settings, a policy sees only those that it names.

mod condition;
pub(crate) mod filter;
mod subqueries;
pub(crate) mod subscription;
pub(crate) mod verdicts;
pub(crate) mod writes;

use std::sync::Arc;

use alluvium_core::meta::access::RowCommand;
use alluvium_dataflow::maintainer::ends;
use alluvium_dialect::original::hidden_columns;
use alluvium_dialect::planned_table::PlannedTable;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::table_of;
use datafusion::common::TableReference;
use datafusion::datasource::TableProvider;

use self::condition::Condition;
use self::writes::CHANGEABLE;
use super::{Context, Pinned};
use crate::barrier;
use crate::catalog::Tables;
use crate::host::Freshness;
use crate::rights::Rights;
use crate::scan::table::HiddenColumns;

/// The conditions on the tables of one statement.
#[derive(Default)]
pub(crate) struct Policies {
    /// The condition for reading each table, after those of the tables that it reads.
    read: Vec<Condition>,
    /// The condition for changing the table in [`Context::changed`].
    changed: Option<Condition>,
}

impl Context {
    /// Returns the conditions on the referenced tables, and adds the tables that they read to
    /// `references`.
    pub(crate) fn policies(
        &self,
        rights: &Rights,
        references: &mut Vec<TableReference>,
    ) -> Result<Policies, SqlError> {
        let mut policies = Policies::default();
        if let Some((table, command)) = &self.changed {
            references.push(condition::reference(table));
            // The table may have lost its policies since the statement was rewritten.
            let condition = self.condition(table, &rights.existing_rows(table, *command))?;
            references.extend_from_slice(&condition.reads);
            policies.changed = Some(condition);
        }
        if !rights.access().policies().is_empty() {
            self.add_conditions(rights, references, &mut Vec::new(), &mut policies.read)?;
        }
        references.extend(policies.read.iter().flat_map(|condition| condition.reads.clone()));
        Ok(policies)
    }

    /// Searches depth first. `path` has the tables whose conditions lead to `references`.
    fn add_conditions(
        &self,
        rights: &Rights,
        references: &[TableReference],
        path: &mut Vec<String>,
        found: &mut Vec<Condition>,
    ) -> Result<(), SqlError> {
        // A table that the caller may not read is refused later, like one that does not exist.
        for table in references.iter().filter_map(table_of).filter(|table| rights.sees(table)) {
            if rights.sees_all(&table) || found.iter().any(|known| known.table == table) {
                continue;
            }
            if self.settings.session.values().known("row_security") == "off" {
                return Err(SqlError::denied(format!(
                    "permission denied: a policy hides rows of \"{table}\", and row_security is \
                     off; turn it on to read the others"
                )));
            }
            if path.contains(&table) {
                return Err(SqlError::invalid(format!(
                    "infinite recursion detected in policy for \"{table}\": its subqueries lead \
                     back to the table; let them read a view of it instead"
                )));
            }
            let allowed = rights.existing_rows(&table, RowCommand::Select);
            let condition = self.condition(&table, &allowed)?;
            path.push(table);
            self.add_conditions(rights, &condition.reads, path, found)?;
            path.pop();
            found.push(condition);
        }
        Ok(())
    }

    /// Restricts the tables in `public` to the rows that the caller may see, and adds the rows
    /// that the caller may change to `target`. Those in [`Pinned::past`] take their places.
    pub(crate) async fn apply_policies(
        &self,
        pinned: &Pinned,
        hidden: HiddenColumns,
        public: &mut Tables,
        target: &mut Tables,
    ) -> Result<(), SqlError> {
        let Policies { read, changed } = &pinned.policies;
        if read.is_empty() && changed.is_none() {
            public.extend(pinned.past.clone());
            return Ok(());
        }
        self.check_frontiers(pinned).await?;
        let whole = public.clone();
        for condition in read {
            let rows = self.restricted(pinned, hidden, condition, &whole, public).await?;
            public.insert(condition.table.clone(), rows);
        }
        if let Some(condition) = changed {
            let rows = self.restricted(pinned, hidden, condition, &whole, public).await?;
            target.insert(CHANGEABLE.into(), rows);
        }

        // Earlier rows are tested against the present ones of other tables.
        let mut past = pinned.past.clone();
        for condition in read.iter().filter(|it| pinned.past.contains_key(&it.table)) {
            let rows = self.restricted(pinned, hidden, condition, &pinned.past, public).await?;
            past.insert(condition.table.clone(), rows);
        }
        public.extend(past);
        Ok(())
    }

    /// Refuses an earlier frontier of a stream that a policy reads. The caller could otherwise
    /// bring back a permission that has been withdrawn.
    async fn check_frontiers(&self, pinned: &Pinned) -> Result<(), SqlError> {
        let Freshness::AsOf(chosen) = &pinned.freshness else { return Ok(()) };
        let conditions = pinned.policies.read.iter().chain(&pinned.policies.changed);
        let reads = Vec::from_iter(conditions.flat_map(|condition| condition.reads.clone()));
        let current = self.for_policies().pin(&reads, &Freshness::Linearizable).await?;
        for (stream, pins) in &current.pins {
            if chosen.iter().any(|(id, frontier)| *id == stream.id && *frontier != ends(pins)) {
                let reason = format!(
                    "a row policy reads \"{}\", which has changed since that frontier; read it \
                     without a frontier",
                    stream.definition.name
                );
                return Err(SqlError::out_of_range(reason));
            }
        }
        Ok(())
    }

    /// Returns the rows of a table in `whole` that pass its condition, which reads `visible`.
    async fn restricted(
        &self,
        pinned: &Pinned,
        hidden: HiddenColumns,
        condition: &Condition,
        whole: &Tables,
        visible: &Tables,
    ) -> Result<Arc<dyn TableProvider>, SqlError> {
        let Some(rows) = whole.get(&condition.table) else {
            return Err(SqlError::internal("a table with a policy was not pinned"));
        };
        let mut condition = condition.clone();
        if hidden == HiddenColumns::Included {
            hidden_columns::rewrite(&mut condition.query, &|name| pinned.has(name))?;
        }
        let (_, plan) = self.plan_condition(condition, Arc::clone(rows), visible.clone()).await?;
        Ok(Arc::new(PlannedTable::new(barrier::above(plan), None)))
    }
}
