//! Runs `PREPARE` and `EXECUTE`, which share their statements with the extended query protocol.

use alluvium_query::Parameter;

use super::portals::{self, Portal};
use super::{Session, SessionError};
use crate::pgwire::command::{Execute, Prepare};
use crate::pgwire::message::Fault;

impl Session {
    pub(super) async fn run_prepare(
        &mut self,
        prepare: &Prepare,
        sql: &str,
    ) -> Result<(), SessionError> {
        let Prepare { name, types, query_start } = prepare;
        if self.statements.contains_key(name) {
            let message = format!("prepared statement \"{name}\" exists already; DEALLOCATE it");
            return Err(Fault::error("42P05", message).into());
        }
        let (head, query) = sql.split_at(*query_start);
        self.prepare(name.clone(), query.into(), types).await.map_err(|error| error.behind(head))
    }

    pub(super) async fn run_execute(
        &mut self,
        execute: &Execute,
        formats: &[i16],
    ) -> Result<(), SessionError> {
        let mut portal = self.portal_for(execute)?;
        let columns = portals::columns(portal.schema(), formats)?;
        let open = self.started(&mut portal).await.map_err(SessionError::without_place)?;
        let count = self.rows(open, columns.as_ref(), u64::MAX).await?;
        let tag = open.tag(count);
        Ok(self.complete(&tag).await?)
    }

    pub(super) fn portal_for(&self, execute: &Execute) -> Result<Portal, Fault> {
        let Execute { name, values } = execute;
        let prepared = self.prepared(name)?;
        let types = &prepared.parameters;
        if types.len() != values.len() {
            let message = format!("{} values for {} parameters", values.len(), types.len());
            return Err(Fault::error("42601", message));
        }
        let parameters = types.iter().zip(values).map(|((column_type, _), text)| Parameter {
            column_type: column_type.clone(),
            text: text.clone(),
        });
        let parameters = parameters.collect();
        Ok(Portal::new(prepared, parameters, Vec::new()))
    }
}
