//! Settles the decimal mark and the order of dates from the values of a table.
//!
//! Each is settled once, when the first value that depends on it is read, and holds for the whole
//! file.

use super::table::Table;
use crate::files::error::FileError;
use crate::files::marks::{GUESSED, MarkBasis, MarkEvidence};
use crate::files::options::ReadOptions;
use crate::rows::{DecimalMark, ValueStyle, date_order_of, decimal_mark_of};

/// The number of values of each column that count as evidence.
const VOTES_MAX: usize = 256;

pub(super) struct Style {
    pub values: ValueStyle,
    notice: Option<String>,
    is_mark_settled: bool,
    is_order_settled: bool,
}

/// The evidence of a chunk for each decimal mark.
#[derive(Default)]
struct Votes {
    points: usize,
    commas: usize,
    /// The first number such as `1.234` or `1,234`, which either mark can explain, with its column.
    ambiguous: Option<(String, usize)>,
}

impl Votes {
    fn count(table: &Table, columns: &[usize]) -> Votes {
        let mut votes = Votes::default();
        for &column in columns {
            let has_mark = |value: &&str| value.bytes().any(|byte| matches!(byte, b'.' | b','));
            let values = table.values(column).flatten().filter(has_mark);
            for value in values.map(str::trim).take(VOTES_MAX) {
                match decimal_mark_of(value) {
                    Some(DecimalMark::Point) => votes.points += 1,
                    Some(DecimalMark::Comma) => votes.commas += 1,
                    None if votes.ambiguous.is_none() && is_ambiguous(value) => {
                        votes.ambiguous = Some((value.into(), column));
                    }
                    None => {}
                }
            }
        }
        votes
    }
}

fn is_ambiguous(value: &str) -> bool {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let parts = value.trim_start_matches(['-', '+']).split_once(['.', ',']);
    parts.is_some_and(|(whole, rest)| is_digits(whole) && is_digits(rest))
}

/// Returns what the numbers in some columns of the chunk say about the decimal mark.
pub(super) fn mark_evidence(
    table: &mut Table,
    numbers: &[usize],
) -> Result<MarkEvidence, FileError> {
    let Votes { points, commas, ambiguous } = Votes::count(table, numbers);
    let mark = match (points, commas) {
        (0, 0) if ambiguous.is_some() => table.search_ahead(numbers, decimal_mark_of)?,
        (1.., 0) => Some(DecimalMark::Point),
        (0, 1..) => Some(DecimalMark::Comma),
        _ => return Ok(MarkEvidence::Absent),
    };
    let delimiter = table.layout.dialect.delimiter;
    // Between commas, a quoted `1,2` may be a list. Only a number such as `1.234,5` proves a comma.
    if delimiter == b',' && mark == Some(DecimalMark::Comma) {
        let mut values = numbers.iter().flat_map(|&column| table.values(column)).flatten();
        if !values.any(|value| value.contains('.') && decimal_mark_of(value) == mark) {
            return Ok(MarkEvidence::Absent);
        }
    }
    Ok(mark.map_or(MarkEvidence::Ambiguous, |mark| MarkEvidence::Proven { delimiter, mark }))
}

impl Style {
    pub fn new(options: &ReadOptions) -> Style {
        let usual = ValueStyle::default();
        let values = ValueStyle {
            decimal_mark: options.decimal_mark.unwrap_or(usual.decimal_mark),
            grouping: options.decimal_mark.is_some(),
            date_order: options.date_order,
            zone: options.time_zone.unwrap_or(usual.zone),
        };
        Style {
            values,
            notice: None,
            is_mark_settled: options.decimal_mark.is_some(),
            is_order_settled: options.date_order.is_some(),
        }
    }

    /// Describes what has been guessed about a table or left out of it so far.
    pub fn notices(&self, table: &Table) -> Vec<String> {
        let spelling = table.options.spelling;
        let header = table.header_line.map(|line| {
            let option = spelling.option("skip_rows", "N");
            format!("took line {line} as the header; {option} chooses another")
        });
        let skipped = table.has_skipped.then(|| {
            let option = spelling.option("empty_rows", "keep");
            format!("skipped rows without values; {option} loads them as rows of nulls")
        });
        let encoding = table.records.text.encoding_notice(spelling);
        [header, encoding, skipped, self.notice.clone()].into_iter().flatten().collect()
    }

    pub fn is_mark_settled(&self) -> bool {
        self.is_mark_settled
    }

    /// Settles the decimal mark if a number of the chunk has a point or a comma. `numbers` are the
    /// columns of numbers, and `integers` those among them that have no fractions.
    pub fn settle_mark(
        &mut self,
        table: &mut Table,
        numbers: &[usize],
        integers: &[usize],
    ) -> Result<(), FileError> {
        if self.is_mark_settled {
            return Ok(());
        }
        let Votes { points, commas, ambiguous } = Votes::count(table, numbers);
        if points + commas != 0 {
            let mark = if points < commas { DecimalMark::Comma } else { DecimalMark::Point };
            // If both marks occur, the rarer must not pass for a separator of thousands.
            self.set_mark(mark, points == 0 || commas == 0);
            return self.check_mark(table, MarkBasis::Proof);
        }
        let Some((value, column)) = ambiguous else { return Ok(()) };
        let (delimiter, has_point) = (table.layout.dialect.delimiter, value.contains('.'));
        let shared = table.options.shared_marks.of(delimiter);
        if delimiter == b',' && has_point && shared != Some(DecimalMark::Comma) {
            self.set_mark(DecimalMark::Point, false);
            return self.check_mark(table, MarkBasis::Convention);
        }
        let own = table.search_ahead(numbers, decimal_mark_of)?;
        if let Some(mark) = own.or(shared) {
            self.set_mark(mark, true);
            let basis = if own.is_some() { MarkBasis::Proof } else { MarkBasis::Convention };
            return self.check_mark(table, basis);
        }
        let option = table.options.spelling.option("decimal_mark", "point");
        let remedy = format!("give {option} or comma");
        if integers.contains(&column) || !has_point && delimiter != b';' {
            let name = &table.layout.headers[column];
            return Err(table.records.text.invalid(format!(
                "column \"{name}\": {value} is ambiguous: its mark may separate decimals or \
                 thousands, and no other number settles it; {remedy}"
            )));
        }
        self.set_mark(if has_point { DecimalMark::Point } else { DecimalMark::Comma }, false);
        self.notice = Some(format!("{value} {GUESSED}; if not, {remedy}"));
        self.check_mark(table, MarkBasis::Guess)
    }

    /// Fails if the settled mark shows that a sample of the files was not enough.
    fn check_mark(&self, table: &Table, basis: MarkBasis) -> Result<(), FileError> {
        let options = &table.options;
        let Some(check) = &options.sample_check else { return Ok(()) };
        let delimiter = table.layout.dialect.delimiter;
        let mark = self.values.decimal_mark;
        check.record(&options.shared_marks, delimiter, mark, basis).map_err(|cause| {
            let option = options.spelling.option("decimal_mark", "point");
            table.records.text.invalid(format!("{cause}; give {option} or comma"))
        })
    }

    fn set_mark(&mut self, mark: DecimalMark, grouping: bool) {
        (self.values.decimal_mark, self.values.grouping) = (mark, grouping);
        self.is_mark_settled = true;
    }

    /// Looks for a date in `columns` that can be read in only one order. Returns true if this call
    /// found one.
    pub fn settle_order(
        &mut self,
        table: &mut Table,
        columns: &[usize],
    ) -> Result<bool, FileError> {
        if std::mem::replace(&mut self.is_order_settled, true) {
            return Ok(false);
        }
        let values = columns.iter().flat_map(|&column| table.values(column)).flatten();
        let in_chunk = values.map(str::trim).find_map(date_order_of);
        self.values.date_order = match in_chunk {
            Some(order) => Some(order),
            None => table.search_ahead(columns, date_order_of)?,
        };
        Ok(self.values.date_order.is_some())
    }
}
