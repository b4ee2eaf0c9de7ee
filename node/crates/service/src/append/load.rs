//! Adds a client's rows to a transaction instead of appending them.

use alluvium_formats::rows::Sifted;
use alluvium_query::{ErrorKind, Load, SqlError};

use super::dead_letters::Letters;
use super::{AppendError, AppendService, Input, sql_error};
use crate::client::ClientContext;

impl AppendService {
    /// Fits rows to their stream and adds the good ones to `load`. Returns their number, and
    /// warnings. Bad rows go to the dead-letter table at once, and remain after a rollback.
    pub async fn add_to_load(
        &self,
        by: &ClientContext,
        stream: &str,
        input: Input,
        load: &mut Load,
    ) -> Result<(u64, Vec<String>), SqlError> {
        let preceding = load.row_count();
        let refusal = |error| copy_error(error, preceding);
        let served = self.known_stream(stream).map_err(refusal)?;
        let (served, Sifted { batch, bad, source }) =
            self.fit(by, served, &input).await.map_err(refusal)?;
        let row_count = batch.num_rows() as u64;

        // A batch that is denied must leave no dead letters, so the good rows go first.
        if let Err(error) = load.add(&served.stream, batch).await {
            if error.kind() == ErrorKind::Denied {
                self.source().map_err(sql_error)?.record_denial(by, stream, &error.to_string());
            }
            return Err(error);
        }
        if bad.is_empty() {
            return Ok((row_count, Vec::new()));
        }
        let byte_count = bad.iter().map(|bad| bad.row.len()).sum();
        let permit = self.admit_patiently(&by.user(), byte_count).await.map_err(sql_error)?;
        let source = source.unwrap_or_else(|| input.origin(None));
        let table = input.table(&served);
        let letters = Letters { stream: &served, table, source: &source, stamp: None, rows: &bad };
        let receipt = Box::pin(self.write_dead_letters(letters, &permit)).await;
        Ok((row_count, vec![receipt.map_err(sql_error)?.notice()]))
    }
}

/// Returns the error of a `COPY` whose batch is refused. `preceding` rows came before that batch.
pub(super) fn copy_error(error: AppendError, preceding: u64) -> SqlError {
    if let AppendError::UnknownStream { name } = &error {
        return SqlError::not_found(format!("\"{name}\" was dropped or renamed during the load"));
    }
    match error {
        AppendError::Invalid(rows) => sql_error(rows.with_row_offset(preceding).into()),
        other => sql_error(other),
    }
}
