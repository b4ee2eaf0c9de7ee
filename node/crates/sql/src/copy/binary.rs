//! The parser for the binary `COPY` format.

use alluvium_formats::postgres::binary;

use super::{CopyIn, Parsed};

pub(super) const SIGNATURE: &[u8; 11] = b"PGCOPY\n\xff\r\n\0";

/// Parses the header on the first call, and one row on each later call.
pub(super) fn next(
    copy: &CopyIn,
    input: &[u8],
    has_read_header: &mut bool,
) -> Result<Parsed, String> {
    if !*has_read_header {
        return header(input, has_read_header);
    }
    let Some((count, mut rest)) = input.split_first_chunk::<2>() else {
        return Ok(Parsed::Incomplete);
    };
    let count = i16::from_be_bytes(*count);
    if count == -1 {
        return Ok(Parsed::End);
    }
    if usize::try_from(count) != Ok(copy.column_count()) {
        return Err(format!("a row has {count} values, expected {}", copy.column_count()));
    }
    let mut row = Vec::with_capacity(copy.column_count());
    for index in 0..copy.column_count() {
        let Some((length, after)) = rest.split_first_chunk::<4>() else {
            return Ok(Parsed::Incomplete);
        };
        let length = i32::from_be_bytes(*length);
        if length == -1 {
            row.push(None);
            rest = after;
            continue;
        }
        let length = usize::try_from(length).map_err(|_| "a length is negative")?;
        let Some((bytes, after)) = after.split_at_checked(length) else {
            return Ok(Parsed::Incomplete);
        };
        row.push(Some(binary::text_of(&copy.column(index).column_type, bytes)?.into_bytes()));
        rest = after;
    }
    Ok(Parsed::Row(input.len() - rest.len(), row))
}

fn header(input: &[u8], has_read_header: &mut bool) -> Result<Parsed, String> {
    const FIXED: usize = SIGNATURE.len() + 8;
    let Some(fixed) = input.get(..FIXED) else {
        return Ok(Parsed::Incomplete);
    };
    if !fixed.starts_with(SIGNATURE) {
        return Err("the signature of PostgreSQL's binary format is missing".into());
    }
    let length =
        |at: usize| fixed[at..at + 4].iter().fold(0_u32, |sum, byte| sum << 8 | u32::from(*byte));
    if length(SIGNATURE.len()) & 1 << 16 != 0 {
        return Err("rows with OIDs are not supported".into());
    }
    let extension = usize::try_from(length(SIGNATURE.len() + 4)).unwrap_or(usize::MAX);
    if 1 << 20 < extension {
        return Err("the header is longer than 1 MiB".into());
    }
    if input.len() < FIXED + extension {
        return Ok(Parsed::Incomplete);
    }
    *has_read_header = true;
    Ok(Parsed::Skip(FIXED + extension))
}
