//! Detects the encoding of text and converts it to UTF-8.
//!
//! Bytes that cannot be converted reach the output as invalid UTF-8, so that the row that holds
//! them is reported.

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

/// The number of leading bytes that [`Transcoder::detect`] needs.
pub(super) const DETECTION_BYTES: usize = 256;

/// The length from which a line is converted in pieces.
const PIECE_BYTES: usize = 1 << 20;

/// A byte that never occurs in UTF-8.
const INVALID: u8 = 0xff;

/// A streaming conversion to UTF-8.
pub(super) enum Transcoder {
    /// The text is declared to be UTF-8.
    Utf8,
    /// The text has another known encoding.
    Other(Decoder),
    /// The text is UTF-8 or Windows-1252, which differ only outside ASCII.
    Unlabelled(Guess),
}

/// What the lines so far have shown of unlabelled text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guess {
    Ascii,
    Utf8,
    Windows1252,
}

impl Transcoder {
    /// Chooses a conversion from the start of a text. Also returns the length of its byte-order
    /// mark, which takes precedence over `given`.
    pub fn detect(start: &[u8], given: Option<&'static Encoding>) -> (Transcoder, usize) {
        let marked = Encoding::for_bom(start);
        let encoding = marked.map(|(encoding, _)| encoding).or(given).or_else(|| utf16(start));
        let transcoder = match encoding {
            None => Transcoder::Unlabelled(Guess::Ascii),
            Some(encoding) if encoding == UTF_8 => Transcoder::Utf8,
            Some(encoding) => Transcoder::Other(encoding.new_decoder_without_bom_handling()),
        };
        (transcoder, marked.map_or(0, |(_, length)| length))
    }

    /// Returns true if text without a declared encoding was read as Windows-1252.
    pub fn has_guessed(&self) -> bool {
        matches!(self, Transcoder::Unlabelled(Guess::Windows1252))
    }

    /// Converts a prefix of `input`, all of it if `is_last`. Returns the length of the prefix.
    pub fn convert(&mut self, input: &[u8], is_last: bool, output: &mut Vec<u8>) -> usize {
        match self {
            Transcoder::Utf8 => output.extend_from_slice(input),
            Transcoder::Other(decoder) => decode(decoder, input, is_last, output),
            Transcoder::Unlabelled(guess) => {
                let length = if is_last { input.len() } else { whole_lines(input) };
                guess.convert(&input[..length], output);
                return length;
            }
        }
        input.len()
    }
}

/// Recognizes UTF-16 by the zero bytes of its ASCII characters.
fn utf16(start: &[u8]) -> Option<&'static Encoding> {
    let zeros = |first| start.iter().skip(first).step_by(2).filter(|&&byte| byte == 0).count();
    let (even, odd) = (zeros(0), zeros(1));
    let prevails = |many: usize, few: usize| start.len() / 8 < many && few * 4 < many;
    if prevails(odd, even) { Some(UTF_16LE) } else { prevails(even, odd).then_some(UTF_16BE) }
}

fn decode(decoder: &mut Decoder, mut input: &[u8], is_last: bool, output: &mut Vec<u8>) {
    let mut piece = [0; 4_096];
    loop {
        let (result, read, written) =
            decoder.decode_to_utf8_without_replacement(input, &mut piece, is_last);
        output.extend_from_slice(&piece[..written]);
        input = &input[read..];
        match result {
            DecoderResult::InputEmpty => return,
            DecoderResult::OutputFull => {}
            DecoderResult::Malformed(..) => output.push(INVALID),
        }
    }
}

/// Returns the length of the complete lines. A very long line is cut between two characters.
fn whole_lines(input: &[u8]) -> usize {
    match memchr::memrchr2(b'\n', b'\r', input) {
        Some(last) => last + 1,
        None if input.len() < PIECE_BYTES => 0,
        None => {
            let starts_character = |&at: &usize| input[at] & 0xc0 != 0x80;
            (input.len() - 4..input.len()).rfind(starts_character).unwrap_or(input.len())
        }
    }
}

impl Guess {
    /// Converts whole lines. A line that is valid UTF-8 is never changed.
    fn convert(&mut self, lines: &[u8], output: &mut Vec<u8>) {
        if *self == Guess::Utf8 || lines.is_ascii() {
            return output.extend_from_slice(lines);
        }
        for line in lines.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
            if *self == Guess::Ascii && !line.is_ascii() {
                *self = if is_mostly_utf8(line) { Guess::Utf8 } else { Guess::Windows1252 };
            }
            if *self == Guess::Windows1252 && str::from_utf8(line).is_err() {
                let (text, _) = WINDOWS_1252.decode_without_bom_handling(line);
                output.extend_from_slice(text.as_bytes());
            } else {
                output.extend_from_slice(line);
            }
        }
    }
}

/// Tells UTF-8, even if it is damaged, from Windows-1252, in which valid sequences are accidents.
fn is_mostly_utf8(line: &[u8]) -> bool {
    let (mut valid, mut invalid) = (0, 0);
    for chunk in line.utf8_chunks() {
        valid += chunk.valid().chars().filter(|letter| !letter.is_ascii()).count();
        invalid += usize::from(!chunk.invalid().is_empty());
    }
    invalid <= valid
}
