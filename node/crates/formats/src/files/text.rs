//! A window that slides over the text of a file.

use std::io::{ErrorKind, Read};

use super::encoding::{DETECTION_BYTES, Transcoder};
use super::error::FileError;
use super::input::Input;
use super::options::{ReadOptions, Spelling};
use crate::rows::BATCH_BYTES_MAX;

/// The maximum length of a row, an object or a line. With its line end, it fits in one append.
pub(super) const RECORD_BYTES_MAX: usize = BATCH_BYTES_MAX - 1;

/// The length of the text from which a format or a dialect is detected.
const SAMPLE_BYTES: usize = 64 << 10;

/// The size of one read.
const BLOCK_BYTES: usize = 128 << 10;

/// The unread text of a file, converted to UTF-8 but not validated.
pub(super) struct Text {
    path: String,
    /// `None` once the window reaches the end of the file.
    feed: Option<Feed>,
    buffer: Vec<u8>,
    start: usize,
    /// The 1-based number of the line in which the window starts.
    line: u64,
    has_guessed_encoding: bool,
}

struct Feed {
    reader: Box<dyn Read + Send>,
    transcoder: Transcoder,
    /// Bytes that have been read but not converted, followed by room for a read.
    block: Vec<u8>,
    filled: usize,
}

impl Text {
    /// Opens a text after its byte-order mark and the lines that the options skip.
    pub fn open(mut input: Input, options: &ReadOptions) -> Result<Text, FileError> {
        let start = input.peek(DETECTION_BYTES)?;
        let (transcoder, mark_bytes) = Transcoder::detect(&start, options.encoding);
        let mark = input.reader.read_exact(&mut [0; 3][..mark_bytes]);
        mark.map_err(|error| FileError::of_io(&input.path, error))?;
        let feed = Feed { reader: input.reader, transcoder, block: Vec::new(), filled: 0 };
        let mut text = Text { feed: Some(feed), ..Text::of(&input.path, Vec::new()) };
        text.skip_lines(options.skip_rows.unwrap_or(0))?;
        Ok(text)
    }

    /// Returns a text that is wholly in memory.
    pub fn of(path: &str, buffer: Vec<u8>) -> Text {
        let path = path.into();
        Text { path, feed: None, buffer, start: 0, line: 1, has_guessed_encoding: false }
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    pub fn line(&self) -> u64 {
        self.line
    }

    /// Returns the window. It never ends between a CR and its LF.
    #[inline]
    pub fn window(&self) -> &[u8] {
        match &self.buffer[self.start..] {
            [window @ .., b'\r'] if !self.is_whole() => window,
            window => window,
        }
    }

    /// Returns true if the window reaches the end of the file.
    #[inline]
    pub fn is_whole(&self) -> bool {
        self.feed.is_none()
    }

    /// Moves the start of the window past `bytes` bytes, which hold `lines` line ends.
    #[inline]
    pub fn consume(&mut self, bytes: usize, lines: u64) {
        self.start += bytes;
        self.line += lines;
    }

    /// Extends the window. A long one is doubled, so that rescanning a record takes linear time.
    pub fn extend(&mut self) -> Result<(), FileError> {
        let length = self.window().len();
        self.extend_to(if length < BLOCK_BYTES { length + 1 } else { 2 * length })
    }

    /// Returns the next `bytes` bytes, or fewer at the end, without consuming them.
    pub fn peek(&mut self, bytes: usize) -> Result<&[u8], FileError> {
        self.extend_to(bytes)?;
        let window = self.window();
        Ok(&window[..bytes.min(window.len())])
    }

    /// Returns the complete lines among the next `bytes` bytes.
    pub fn peek_lines(&mut self, bytes: usize) -> Result<&[u8], FileError> {
        let start = self.peek(bytes)?;
        if start.len() < bytes {
            return Ok(start);
        }
        let last = memchr::memrchr2(b'\n', b'\r', start);
        Ok(&start[..last.map_or(0, |last| last + 1)])
    }

    /// Returns the first lines, for detection. They do not depend on the sizes of reads.
    pub fn sample(&mut self) -> Result<&[u8], FileError> {
        let has_long_lines = count_lines(self.peek(SAMPLE_BYTES)?) < 2;
        self.peek_lines(if has_long_lines { RECORD_BYTES_MAX } else { SAMPLE_BYTES })
    }

    /// Skips lines of any length.
    pub fn skip_lines(&mut self, count: u64) -> Result<(), FileError> {
        let end = self.line.saturating_add(count);
        while self.line < end {
            let window = self.window();
            match memchr::memchr2(b'\n', b'\r', window) {
                Some(at) => self.consume(at + line_end_bytes(&window[at..]), 1),
                None => {
                    self.consume(window.len(), 0);
                    if self.is_whole() {
                        break;
                    }
                    self.extend()?;
                }
            }
        }
        Ok(())
    }

    /// Returns the notice that the encoding was guessed, if it was.
    pub fn encoding_notice(&self, spelling: Spelling) -> Option<String> {
        self.has_guessed_encoding.then(|| {
            let option = spelling.option("encoding", "NAME");
            format!("the text is not UTF-8 and was read as Windows-1252; {option} names another")
        })
    }

    pub fn invalid(&self, reason: impl std::fmt::Display) -> FileError {
        FileError::invalid(&self.path, reason)
    }

    /// Returns the error for a record at the start of the window that passes the limit.
    pub fn too_long(&self, record: &str) -> FileError {
        let (line, limit) = (self.line, BATCH_BYTES_MAX >> 20);
        self.invalid(format!("the {record} that starts in line {line} is longer than {limit} MiB"))
    }

    fn extend_to(&mut self, length: usize) -> Result<(), FileError> {
        while self.window().len() < length
            && let Some(feed) = &mut self.feed
        {
            self.buffer.drain(..std::mem::take(&mut self.start));
            let is_last =
                feed.read(&mut self.buffer).map_err(|error| FileError::of_io(&self.path, error))?;
            self.has_guessed_encoding = feed.transcoder.has_guessed();
            if is_last {
                self.feed = None;
            }
        }
        Ok(())
    }
}

impl Feed {
    /// Reads once and appends the text to `output`. Returns true at the end of the file.
    fn read(&mut self, output: &mut Vec<u8>) -> std::io::Result<bool> {
        let end = self.filled + BLOCK_BYTES;
        self.block.resize(end.max(self.block.len()), 0);
        let count = match self.reader.read(&mut self.block[self.filled..end]) {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(false),
            read => read?,
        };
        self.filled += count;
        let used = self.transcoder.convert(&self.block[..self.filled], count == 0, output);
        self.block.copy_within(used..self.filled, 0);
        self.filled -= used;
        Ok(count == 0)
    }
}

/// Returns the length of the line end at the start of `bytes`, or 0 if there is none.
#[inline]
pub(super) fn line_end_bytes(bytes: &[u8]) -> usize {
    match bytes {
        [b'\r', b'\n', ..] => 2,
        [b'\r' | b'\n', ..] => 1,
        _ => 0,
    }
}

/// Counts the line ends: CR, LF and CRLF.
pub(super) fn count_lines(bytes: &[u8]) -> u64 {
    let is_last_byte = |&at: &usize| line_end_bytes(&bytes[at..]) == 1;
    memchr::memchr2_iter(b'\n', b'\r', bytes).filter(is_last_byte).count() as u64
}

/// Returns the reason why a row with invalid bytes is bad.
pub(super) fn not_utf8(spelling: Spelling) -> String {
    let option = spelling.option("encoding", "NAME");
    format!("the text is not UTF-8; if the file has another encoding, give {option}")
}
