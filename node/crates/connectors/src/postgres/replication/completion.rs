//! Asks the server for the values that neither its log nor the local table has.

use std::borrow::Cow;
use std::time::Duration;

use super::columns::{BATCH_BYTES, Cell, VALUE_BYTES};
use super::stream::malformed;
use super::{Binding, Converted, Event};
use crate::Result;
use crate::postgres::table::required;
use crate::postgres::{Connection, identifier, literal};

impl Connection {
    /// Completes events, and converts them into batches. `xids` has their transactions.
    pub async fn complete(
        &self,
        binding: &Binding,
        mut events: Vec<Event>,
        xids: &[u32],
    ) -> Result<Vec<Converted>> {
        if events.iter().any(|event| !event.omitted.is_empty()) {
            self.wait_until_visible(xids).await?;
        }
        let mut batches = Vec::new();
        let mut start = 0;
        let mut bytes = 0;
        for end in 1..=events.len() {
            let event = &mut events[end - 1];
            if !event.omitted.is_empty() {
                self.fetch_omitted(binding, event).await?;
            }
            bytes += VALUE_BYTES * event.row.len();
            bytes += event.row.iter().flatten().map(String::len).sum::<usize>();
            if BATCH_BYTES <= bytes || end == events.len() {
                self.generate(binding, &mut events[start..end]).await?;
                batches.push(convert(binding, &mut events[start..end])?);
                start = end;
                bytes = 0;
            }
        }
        Ok(batches)
    }

    /// Waits until other sessions see some transactions. Each is in the log before they do, for as
    /// long as its commit waits for a synchronous standby.
    async fn wait_until_visible(&self, xids: &[u32]) -> Result<()> {
        loop {
            let snapshot = self.snapshot().await?;
            if xids.iter().all(|xid| snapshot.includes(*xid)) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Reads the omitted values of a row whose former version went to dead letters, from the table
    /// as it is now. If they have changed since, or the row is gone, a later change says so.
    async fn fetch_omitted(&self, binding: &Binding, event: &mut Event) -> Result<()> {
        let sql = {
            let name = |at: &usize| identifier(&binding.remote[*at].name);
            let condition = |at: &usize| format!("{} = {}", name(at), value(event, *at));
            format!(
                "SELECT {} FROM {} WHERE {}",
                Vec::from_iter(event.omitted.iter().map(name)).join(", "),
                binding.upstream.relation(),
                Vec::from_iter(binding.columns.key.iter().map(condition)).join(" AND ")
            )
        };
        let present = self.last_row(&sql).await?;
        event.is_deleted = present.is_empty();
        for (at, text) in std::mem::take(&mut event.omitted).into_iter().zip(present) {
            event.row[at] = text.map(|text| binding.remote[at].unpadded(text));
        }
        Ok(())
    }

    /// Lets the server compute the generated columns. Their expressions are immutable, so this
    /// gives the values that it has stored.
    async fn generate(&self, binding: &Binding, events: &mut [Event]) -> Result<()> {
        let remote = &binding.remote;
        let generated = Vec::from_iter((0..remote.len()).filter(|at| remote[*at].is_generated));
        if generated.is_empty() || events.iter().all(|event| event.is_deleted) {
            return Ok(());
        }
        let fetch = || self.expressions(binding, &generated);
        let expressions = binding.expressions.get_or_try_init(fetch).await?;
        let sql = generating_query(binding, expressions, events);
        for row in self.query(&sql).await? {
            let event = events.get_mut(required::<usize>(&row, 0)?);
            let event = event.ok_or_else(|| malformed("a row was not asked for"))?;
            for (at, text) in generated.iter().zip(row.into_iter().skip(1)) {
                event.row[*at] = text.map(|text| remote[*at].unpadded(text));
            }
        }
        Ok(())
    }

    async fn expressions(&self, binding: &Binding, generated: &[usize]) -> Result<String> {
        let mut expressions = Vec::new();
        for at in generated {
            let column = &binding.remote[*at];
            let sql = format!(
                "SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = {} AND adnum = {}",
                binding.oid(),
                column.number
            );
            let expression: String = required(&self.last_row(&sql).await?, 0)?;
            expressions.push(format!("({expression})::{}", column.shown_type));
        }
        Ok(expressions.join(", "))
    }
}

/// Returns a query of the index of each written row, and of the expressions over its values.
fn generating_query(binding: &Binding, expressions: &str, events: &[Event]) -> String {
    let mut rows = Vec::new();
    for (index, event) in events.iter().enumerate().filter(|(_, event)| !event.is_deleted) {
        let mut values = vec![index.to_string()];
        values.extend(binding.inputs.iter().map(|at| value(event, *at)));
        rows.push(format!("({})", values.join(", ")));
    }
    let mut inputs = Vec::new();
    for (at, number) in binding.inputs.iter().zip(2..) {
        let column = &binding.remote[*at];
        let collate = binding.upstream.facts["columns"][&column.name]["collate"].as_str();
        let collate = collate.unwrap_or_default();
        let name = identifier(&column.name);
        inputs.push(format!("v.column{number}::{} {collate} AS {name}", column.shown_type));
    }
    format!(
        "SET TRANSACTION READ ONLY; SELECT v.column1, g.* FROM (VALUES {}) v, \
         LATERAL (SELECT {expressions} FROM (SELECT {}) i) g",
        rows.join(", "),
        inputs.join(", ")
    )
}

fn value(event: &Event, at: usize) -> String {
    event.row[at].as_deref().map_or_else(|| "NULL".to_owned(), literal)
}

/// Converts events, and frees their texts.
fn convert(binding: &Binding, events: &mut [Event]) -> Result<Converted> {
    let deletions = Vec::from_iter(events.iter().map(|event| event.is_deleted));
    let texts = events.iter_mut().flat_map(|event| std::mem::take(&mut event.row));
    let cells: Vec<Cell<'_>> = texts.map(|text| text.map(Cow::Owned)).collect();
    binding.columns.convert(&cells, Some(&deletions))
}
