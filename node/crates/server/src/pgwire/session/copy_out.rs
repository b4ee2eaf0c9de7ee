//! `COPY … TO STDOUT`: sends the rows of a query as `CopyData` messages.

use alluvium_query::{CopyOut, ErrorKind, SqlError};
use bytes::BytesMut;

use super::{Session, SessionError, fault, protocol_violation};
use crate::pgwire::values::Columns;

impl Session {
    /// Runs a `COPY` in either direction and writes its command tag.
    pub(super) async fn copy(&mut self, sql: &str) -> Result<(), SessionError> {
        let count = match CopyOut::parse(sql).map_err(|error| fault(sql, &error.into()))? {
            Some(copy) => {
                let start = copy.query_start;
                self.copy_out(copy).await.map_err(|error| match start {
                    Some(start) => error.behind(&sql[..start]),
                    None => error.without_place(),
                })?
            }
            None => self.copy_in(sql).await?,
        };
        Ok(self.complete(&format!("COPY {count}")).await?)
    }

    /// Sends one message for each row, as PostgreSQL does, and returns the number of rows.
    async fn copy_out(&mut self, mut copy: CopyOut) -> Result<u64, SessionError> {
        let mut open = self.open(self.request(&copy.query)).await?;
        let refused = |error: SqlError| fault("", &error.into());
        let schema = open.schema().ok_or_else(|| {
            refused(SqlError::new(ErrorKind::Unsupported, "COPY needs at least one column"))
        })?;
        let formats = [i16::from(copy.is_binary())];
        let columns = Columns::new(&schema, &formats).map_err(protocol_violation)?;
        let mut data = copy.begin(&schema).map_err(refused)?;
        self.wire.out.copy_response(b'H', schema.fields().len(), copy.is_binary());
        // Clients expect a binary header in the same message as what follows it.
        if !copy.is_binary() {
            self.put_copy_data(&mut data);
        }
        let (mut buffer, mut values) = (BytesMut::new(), Vec::new());
        let style = self.settings.current.style;
        while let Some(batch) = self.next_rows(&mut open, u64::MAX).await? {
            for row in 0..batch.num_rows() {
                values.clear();
                for (place, column) in batch.columns().iter().enumerate() {
                    let is_value = columns.put_value(place, column, row, &style, &mut buffer);
                    values.push(is_value.then(|| buffer.split()));
                }
                copy.put_row(&values, &mut data);
                self.put_copy_data(&mut data);
                self.wire.flush_if_long().await?;
            }
        }
        data.extend(copy.trailer());
        self.put_copy_data(&mut data);
        self.wire.out.bare(b'c');
        Ok(open.row_count)
    }

    /// Moves `data`, unless it is empty, into a message.
    fn put_copy_data(&mut self, data: &mut Vec<u8>) {
        if !data.is_empty() {
            self.wire.out.copy_data(data);
            data.clear();
        }
    }
}
