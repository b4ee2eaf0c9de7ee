//! Converts the objects of a JSON file to a stream's rows.

use alluvium_core::schema::{InputPolicy, StreamSchema, UnknownFields};
use arrow::datatypes::SchemaRef;

use super::chunks::{CHUNK_BYTES, ChunkRows, Decoder, Draft, Step};
use super::error::FileError;
use super::objects::Objects;
use super::options::{ExtraColumns, ReadOptions, Spelling};
use super::text::{Text, not_utf8};
use crate::columns::log_schema;
use crate::rows::{self, BadRow, Intake};

pub(super) struct JsonDecoder {
    objects: Objects,
    schema: StreamSchema,
    log: SchemaRef,
    spelling: Spelling,
    /// The gathered objects, one per line.
    lines: Vec<u8>,
}

impl JsonDecoder {
    pub fn new(
        text: Text,
        schema: &StreamSchema,
        options: &ReadOptions,
    ) -> Result<JsonDecoder, FileError> {
        let mut schema = schema.clone();
        if options.extra_columns == Some(ExtraColumns::Ignore) && rows::is_direct(&schema) {
            let input = InputPolicy { unknown_fields: UnknownFields::Ignore, dead_letters: None };
            schema = schema.with_input(input).map_err(|error| text.invalid(error))?;
        }
        let (objects, log) = (Objects::new(text)?, log_schema(&schema));
        Ok(JsonDecoder { objects, schema, log, spelling: options.spelling, lines: Vec::new() })
    }

    fn each_line(&self) -> impl Iterator<Item = (u64, &[u8])> {
        (1..).zip(self.lines.split_inclusive(|&byte| byte == b'\n'))
    }

    /// Returns the gathered objects that do not fit the stream, numbered from 1.
    fn find_bad_rows(&self, count: usize) -> Vec<BadRow> {
        if let Ok(sifted) = Intake::new(&self.schema).keep_going().json(&self.lines)
            && sifted.batch.num_rows() + sifted.bad.len() == count
        {
            return sifted.bad;
        }
        // A broken line was taken for several rows, so each line is checked by itself.
        let bad_rows = self.each_line().filter_map(|(number, line)| {
            let error = Intake::new(&self.schema).json(line).err()?;
            Some(BadRow::new(number, &error, String::from_utf8_lossy(line.trim_ascii_end())))
        });
        bad_rows.collect()
    }

    /// Removes the gathered objects that do not fit the stream.
    fn sift(&mut self, draft: &mut Draft) {
        let bad_rows = self.find_bad_rows(draft.positions.len());
        if bad_rows.is_empty() {
            return;
        }
        let is_good = |number| bad_rows.binary_search_by_key(&number, |bad| bad.position).is_err();
        let good = self.each_line().filter(|&(number, _)| is_good(number));
        self.lines = good.map(|(_, line)| line).collect::<Vec<_>>().concat();
        draft.retract(bad_rows);
    }
}

impl Decoder for JsonDecoder {
    fn gather(&mut self, draft: &mut Draft) -> Result<Step, FileError> {
        let Some(record) = self.objects.peek()? else { return Ok(Step::End) };
        if !self.lines.is_empty() && CHUNK_BYTES < self.lines.len() + record.length {
            return Ok(Step::Full);
        }
        let (position, bytes) = (self.objects.position(), self.objects.bytes(record));
        let is_utf8 = bytes.is_ascii() || str::from_utf8(bytes).is_ok();
        if record.fault.is_some() || !is_utf8 {
            let reason = record.fault.map_or_else(|| not_utf8(self.spelling), String::from);
            draft.refuse(position, reason, String::from_utf8_lossy(bytes).into());
        } else {
            if record.lines == 0 {
                self.lines.extend_from_slice(bytes);
            } else {
                // Line breaks occur only between tokens, where a space is equivalent.
                let flat = |&byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { byte };
                self.lines.extend(bytes.iter().map(flat));
            }
            self.lines.push(b'\n');
            draft.accept(position, record.length);
        }
        self.objects.consume(record);
        Ok(Step::More)
    }

    fn finish(&mut self, draft: &mut Draft) -> Result<ChunkRows, FileError> {
        if !rows::is_direct(&self.schema) {
            self.sift(draft);
            return Ok(ChunkRows::Json(std::mem::take(&mut self.lines)));
        }
        let decoded = rows::decode_json(&self.schema, &self.log, &self.lines);
        let decoded = decoded.or_else(|_| {
            self.sift(draft);
            rows::decode_json(&self.schema, &self.log, &self.lines)
        });
        self.lines.clear();
        decoded.map(ChunkRows::Batch).map_err(|error| self.objects.text.invalid(error))
    }

    fn counts_lines(&self) -> bool {
        self.objects.is_line_delimited
    }

    fn notices(&self) -> Vec<String> {
        self.objects.text.encoding_notice(self.spelling).into_iter().collect()
    }
}
