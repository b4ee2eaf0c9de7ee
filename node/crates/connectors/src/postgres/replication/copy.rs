//! Reads a whole table with `COPY`. Other threads parse its text while more arrives.

use std::borrow::Cow;
use std::sync::Arc;

use alluvium_base::clock;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use super::columns::{BATCH_BYTES, Cell, VALUE_BYTES};
use super::stream::malformed;
use super::{Binding, Converted};
use crate::postgres::connection::failed;
use crate::postgres::{Connection, identifier};
use crate::{ConnectorError, Result, blocking};

/// The number of batches that are parsed at a time.
const PARSERS: usize = 2;

impl Connection {
    /// Returns the rows of a table as events, with the values that its changes would have.
    pub async fn copy_out(
        &self,
        binding: &Arc<Binding>,
    ) -> Result<BoxStream<'static, Result<Converted>>> {
        let names = Vec::from_iter(binding.remote.iter().map(|column| identifier(&column.name)));
        let relation = binding.upstream.relation();
        let sql = format!("COPY (SELECT {} FROM {relation}) TO STDOUT", names.join(", "));
        let lines =
            self.client.copy_out(sql.as_str()).await.map_err(|error| self.failed(&error))?;
        let settings = self.settings.clone();
        let lines = lines.map_err(move |error| failed(&settings, &error)).boxed().fuse();

        // The server sends each row as one message.
        let row_bytes = VALUE_BYTES * binding.columns.all.len();
        let chunks = stream::try_unfold(lines, move |mut lines| async move {
            let mut chunk: Vec<u8> = Vec::new();
            let mut bytes = 0;
            while bytes < BATCH_BYTES
                && let Some(line) = lines.try_next().await?
            {
                bytes += line.len() + row_bytes;
                chunk.extend_from_slice(&line);
            }
            Ok::<_, ConnectorError>((!chunk.is_empty()).then_some((chunk, lines)))
        });
        let binding = Arc::clone(binding);
        let parsed = chunks.map_ok(move |chunk| {
            let binding = Arc::clone(&binding);
            blocking(move || convert(&binding, &chunk))
        });
        Ok(parsed.try_buffered(PARSERS).boxed())
    }
}

fn convert(binding: &Binding, chunk: &[u8]) -> Result<Converted> {
    let mut cells: Vec<Cell<'_>> = Vec::new();
    for line in str::from_utf8(chunk).map_err(malformed)?.split_terminator('\n') {
        let start = cells.len();
        split_line(line, &mut cells);
        if cells.len() - start != binding.remote.len() {
            return Err(malformed("a row has the wrong number of values"));
        }
        for (cell, column) in cells[start..].iter_mut().zip(&binding.remote) {
            match cell {
                Some(Cow::Borrowed(text)) => *text = column.trimmed(text),
                Some(Cow::Owned(text)) => text.truncate(column.trimmed(text).len()),
                None => {}
            }
        }
        if binding.columns.is_keyless() {
            let hash = binding.row_hash(cells[start..].iter().map(Option::as_deref));
            let id = clock::random_id().cast_signed().to_string();
            cells.extend([Some(Cow::Owned(hash)), Some(Cow::Owned(id))]);
        }
    }
    binding.columns.convert(&cells, None)
}

/// Adds the values of a line in the text format of `COPY TO`.
fn split_line<'a>(line: &'a str, cells: &mut Vec<Cell<'a>>) {
    let has_escapes = line.contains('\\');
    let mut start = 0;
    for bytes in line.as_bytes().split(|byte| *byte == b'\t') {
        let text = &line[start..start + bytes.len()];
        start += bytes.len() + 1;
        cells.push(if has_escapes { unescaped(text) } else { Some(Cow::Borrowed(text)) });
    }
}

fn unescaped(mut text: &str) -> Cell<'_> {
    if text == "\\N" {
        return None;
    }
    let mut value = String::new();
    while let Some((plain, rest)) = text.split_once('\\') {
        let mut letters = rest.chars();
        value.push_str(plain);
        value.push(match letters.next().unwrap_or('\\') {
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            other => other,
        });
        text = letters.as_str();
    }
    Some(if value.is_empty() { Cow::Borrowed(text) } else { Cow::Owned(value + text) })
}

#[cfg(test)]
mod fuzz {
    use cluster_fuzz::Target;

    use super::super::{Snapshot, lsn_text, parse_lsn};
    use super::*;

    #[test]
    fn source_text() {
        let seeds = ["é\t\\N\n\\", "10:20:10,15", "0/16B3748"].map(Vec::from).to_vec();
        let target = Target::new("source_text", env!("CARGO_MANIFEST_DIR")).heap(256, 256 << 10);
        target.run(seeds, |input| {
            let text = String::from_utf8_lossy(input);
            split_line(&text, &mut Vec::new());
            drop(Snapshot::parse(&text));
            assert!(parse_lsn(&text).is_none_or(|lsn| parse_lsn(&lsn_text(lsn)) == Some(lsn)));

            let escaped = text.replace('\\', "\\\\").replace('\t', "\\t").replace('\n', "\\n");
            let line = format!("{escaped}\t\\N\t");
            let mut cells = Vec::new();
            split_line(&line, &mut cells);
            assert_eq!(cells, [Some(text), None, Some(Cow::Borrowed(""))]);
        });
    }
}
