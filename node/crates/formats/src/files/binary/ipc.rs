//! Opens an Arrow IPC file or stream, and checks the size of each message before Arrow allocates
//! it.

use std::io::{BufReader, Cursor, Read, Seek, SeekFrom};
use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchIterator};
use arrow::buffer::Buffer;
use arrow::error::ArrowError;
use arrow::ipc::convert::fb_to_schema;
use arrow::ipc::reader::{FileDecoder, read_footer_length};
use arrow::ipc::{self, Block, MessageHeader};

use super::{Decoder, invalid, random_access};
use crate::files::{Counted, Input};

/// The first bytes of the file format. The streaming format has none.
const MAGIC: &[u8] = b"ARROW1";

/// The marker before the length of a message, which old writers omit.
const CONTINUATION: [u8; 4] = [0xff; 4];

/// The maximum size of a record batch, packed or unpacked. A batch can only be decoded whole.
const MESSAGE_BYTES_MAX: u64 = 1 << 30;

/// Returns a decoder of the format that the input has.
pub(super) fn open(input: &mut Input) -> Result<Decoder, ArrowError> {
    let bytes_max = input.unpacked_bytes_max.unwrap_or(u64::MAX).min(MESSAGE_BYTES_MAX);
    let mut start = Vec::new();
    input.reader.by_ref().take(MAGIC.len() as u64).read_to_end(&mut start)?;
    if start == MAGIC {
        return open_file(input, bytes_max);
    }
    let rest = std::mem::replace(&mut input.reader, Box::new(std::io::empty()));
    open_stream(BufReader::new(Cursor::new(start).chain(rest)), bytes_max)
}

fn open_stream(
    mut stream: impl Read + Send + 'static,
    bytes_max: u64,
) -> Result<Decoder, ArrowError> {
    let first = Message::read(&mut stream, bytes_max)?.ok_or_else(not_arrow)?;
    let header = first.header()?;
    let schema = Arc::new(fb_to_schema(header.header_as_schema().ok_or_else(not_arrow)?));
    let decoder = FileDecoder::new(Arc::clone(&schema), header.version());
    let messages = std::iter::from_fn(move || Message::read(&mut stream, bytes_max).transpose());
    Ok(Box::new(RecordBatchIterator::new(decode(decoder, messages), schema)))
}

fn open_file(input: &mut Input, bytes_max: u64) -> Result<Decoder, ArrowError> {
    let (mut file, read_bytes) = random_access(input, MAGIC)?;
    let mut end = [0; 10];
    let footer_end = file.seek(SeekFrom::End(-10)).map_err(|_| cut_off())?;
    file.read_exact(&mut end)?;
    let footer_bytes = read_footer_length(end).map_err(|_| cut_off())? as u64;
    file.seek(SeekFrom::Start(footer_end.checked_sub(footer_bytes).ok_or_else(cut_off)?))?;
    let mut footer = Vec::new();
    append(&mut footer, &mut file, footer_bytes, bytes_max)?;
    let footer = ipc::root_as_footer(&footer).map_err(|_| not_arrow())?;
    let schema = Arc::new(fb_to_schema(footer.schema().ok_or_else(not_arrow)?));
    let blocks = [footer.dictionaries(), footer.recordBatches()].into_iter().flatten().flatten();
    let starts: Vec<u64> = blocks.map(|block| block.offset().unsigned_abs()).collect();
    let mut file = Counted { inner: file, read_bytes };
    let messages = starts.into_iter().map(move |start| {
        file.inner.seek(SeekFrom::Start(start))?;
        Message::read(&mut file, bytes_max)?.ok_or_else(cut_off)
    });
    let decoder = FileDecoder::new(Arc::clone(&schema), footer.version());
    Ok(Box::new(RecordBatchIterator::new(decode(decoder, messages), schema)))
}

fn decode(
    mut decoder: FileDecoder,
    messages: impl Iterator<Item = Result<Message, ArrowError>>,
) -> impl Iterator<Item = Result<RecordBatch, ArrowError>> {
    let mut batch_of = move |message: Message| {
        let is_dictionary = message.header()?.header_type() == MessageHeader::DictionaryBatch;
        let header_end = i32::try_from(message.header.end).map_err(|_| not_arrow())?;
        let block = Block::new(0, header_end, (message.bytes.len() - message.header.end) as i64);
        let bytes = Buffer::from_vec(message.bytes);
        match is_dictionary {
            true => decoder.read_dictionary(&block, &bytes).map(|()| None),
            false => decoder.read_record_batch(&block, &bytes),
        }
    };
    messages.filter_map(move |message| message.and_then(&mut batch_of).transpose())
}

/// A message as it is framed: its length, its header and its body.
struct Message {
    bytes: Vec<u8>,
    header: std::ops::Range<usize>,
}

impl Message {
    /// Reads the next message. Returns `None` at the end of the stream.
    fn read(stream: &mut impl Read, bytes_max: u64) -> Result<Option<Message>, ArrowError> {
        let mut bytes = Vec::new();
        if stream.by_ref().take(4).read_to_end(&mut bytes)? == 0 {
            return Ok(None);
        }
        if bytes == CONTINUATION {
            append(&mut bytes, stream, 4, bytes_max)?;
        }
        let length = u32::from_le_bytes(*bytes.last_chunk().ok_or_else(cut_off)?);
        if length == 0 {
            return Ok(None);
        }
        let start = bytes.len();
        append(&mut bytes, stream, length.into(), bytes_max).map_err(|error| match error {
            ArrowError::IoError(..) => error,
            _ => not_arrow(),
        })?;
        let mut message = Message { header: start..bytes.len(), bytes };
        let body_bytes = message.header()?.bodyLength().unsigned_abs();
        append(&mut message.bytes, stream, body_bytes, bytes_max)?;
        if bytes_max < message.unpacked_bytes()? {
            return Err(too_large(bytes_max));
        }
        Ok(Some(message))
    }

    fn header(&self) -> Result<ipc::Message<'_>, ArrowError> {
        ipc::root_as_message(&self.bytes[self.header.clone()]).map_err(|_| not_arrow())
    }

    /// Returns the size that the compressed buffers declare in their first eight bytes.
    fn unpacked_bytes(&self) -> Result<u64, ArrowError> {
        let (header, body) = (self.header()?, &self.bytes[self.header.end..]);
        let batch =
            header.header_as_record_batch().or_else(|| header.header_as_dictionary_batch()?.data());
        let buffers = batch.filter(|it| it.compression().is_some()).and_then(|it| it.buffers());
        let declared = |buffer: &ipc::Buffer| {
            let prefix = body.get(usize::try_from(buffer.offset()).ok()?..)?.first_chunk()?;
            u64::try_from(i64::from_le_bytes(*prefix)).ok().filter(|_| buffer.length() != 0)
        };
        Ok(buffers.into_iter().flatten().filter_map(declared).fold(0, u64::saturating_add))
    }
}

/// Appends exactly `count` bytes. The buffer grows only with the bytes that really follow.
fn append(
    bytes: &mut Vec<u8>,
    stream: &mut impl Read,
    count: u64,
    bytes_max: u64,
) -> Result<(), ArrowError> {
    if bytes_max < count {
        return Err(too_large(bytes_max));
    }
    let read = stream.take(count).read_to_end(bytes)?;
    if read as u64 == count { Ok(()) } else { Err(cut_off()) }
}

fn too_large(bytes_max: u64) -> ArrowError {
    invalid(format!(
        "a record batch has more than {bytes_max} bytes; write the file in smaller batches"
    ))
}

fn cut_off() -> ArrowError {
    invalid("the Arrow file is cut off")
}

fn not_arrow() -> ArrowError {
    invalid("the file is not in the Arrow IPC format, or is damaged")
}
