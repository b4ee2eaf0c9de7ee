//! `COPY … FROM STDIN`: bulk ingestion into a stream.

use std::collections::BTreeSet;

use alluvium_base::trace;
use alluvium_core::meta::access::Privilege;
use alluvium_core::stream::Stream;
use alluvium_query::{CopyBatch, CopyRows, ErrorKind, SqlError};
use alluvium_service::append::{Input, sql_error};
use alluvium_service::client::Protocol;
use alluvium_service::statement::StatementError;
use tracing::Instrument;

use super::{Session, SessionError, fault};
use crate::pgwire::message::{Fault, Frontend};

impl Session {
    /// Appends rows until `CopyDone` and returns their number. Rows appended before a failure
    /// remain, and the error reports their count.
    pub(super) async fn copy_in(&mut self, sql: &str) -> Result<u64, SessionError> {
        self.check_current_role().await?;
        let engine = self.node.statements.engine_for(&self.request(sql));
        let mut copy = engine.copy_in(sql);
        let failure = copy.as_ref().err().map(SqlError::kind);
        if matches!(failure, Some(ErrorKind::NotFound | ErrorKind::Denied)) {
            let caught_up = engine.host().catch_up().await.map_err(SqlError::from);
            copy = caught_up.and_then(|()| engine.copy_in(sql));
        }
        let copy = copy.map_err(|error| {
            self.node.guard.audit().statement(
                &self.requester(),
                Protocol::Postgres,
                sql,
                Err(&error),
            );
            fault(sql, &StatementError::from(error))
        })?;
        let place = self.node.statements.admit(sql, Protocol::Postgres, &self.requester());
        let place = place.map_err(|error| fault(sql, &error))?;
        self.transaction.has_queried = true;
        self.wire.out.copy_response(b'G', copy.column_count(), copy.is_binary());
        self.wire.flush().await?;
        let stream = copy.stream().clone();
        let mut rows = CopyRows::new(copy).in_style(self.settings.current.style.of_input());
        let (mut count, mut warned) = (0, BTreeSet::new());
        loop {
            let message = tokio::select! {
                biased;
                () = place.stopped() => None,
                _ = self.cancelled.changed() => None,
                message = self.wire.next() => Some(message?),
            };
            let Some(message) = message else {
                let mut fault = fault(sql, &StatementError::Cancelled);
                fault.message.push_str(&appended_suffix(count));
                return Err(fault.into());
            };
            let Some(message) = message else {
                return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
            };
            let (batches, is_over) = match message {
                Frontend::CopyData(bytes) => (rows.push(&bytes), false),
                Frontend::CopyDone => (rows.finish(), true),
                Frontend::CopyFail(reason) => {
                    let message =
                        format!("COPY from stdin failed: {reason}{}", appended_suffix(count));
                    return Err(Fault::error("57014", message).into());
                }
                // A client may pipeline these.
                Frontend::Flush | Frontend::Sync => continue,
                _ => {
                    let message = "unexpected message type during COPY";
                    return Err(Fault::error("08P01", message).into());
                }
            };
            let appended = match batches {
                Ok(batches) => self.append(&stream, batches, &mut count, &mut warned).await,
                Err(error) => Err(error),
            };
            if let Err(error) = appended {
                let error = StatementError::from(error.after_rows(count));
                return Err(fault(sql, &error).into());
            }
            if is_over {
                return Ok(count);
            }
        }
    }

    /// Appends batches, waiting for capacity. The socket is not read meanwhile, which applies
    /// backpressure to the client. Each notice is sent once; `warned` holds those already sent.
    async fn append(
        &mut self,
        stream: &Stream,
        batches: Vec<CopyBatch>,
        count: &mut u64,
        warned: &mut BTreeSet<String>,
    ) -> Result<(), SqlError> {
        let name = &stream.definition.name;
        for CopyBatch { rows, bad } in batches {
            // Checked for each batch, so that a revocation takes effect during the `COPY`.
            let requester = self.requester();
            self.node.allowed(&requester, Privilege::Insert, name).await?;
            let input = Input { bad, source: "COPY".into(), ..Input::from(rows) };
            let appended = self.node.appends.append_waiting(&requester, name, None, input);
            let span = trace::call("PostgreSQL COPY", || None);
            let ack = appended.instrument(span).await.map_err(sql_error)?;
            for notice in ack.notices {
                if warned.insert(notice.clone()) {
                    self.notify(&Fault::warning(notice));
                }
            }
            *count += ack.event_count;
            self.transaction.write_count += 1;
        }
        Ok(())
    }
}

/// Returns the error suffix that reports how many rows a failed `COPY` appended.
fn appended_suffix(count: u64) -> String {
    match count {
        0 => String::new(),
        _ => format!(" ({count} earlier rows were already appended and remain)"),
    }
}
