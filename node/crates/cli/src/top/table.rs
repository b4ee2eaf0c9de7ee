//! The tables of `top`, shared by the interactive, text and JSON output.

use std::fmt;
use std::time::Duration;

use alluvium_base::config::size::format_bytes;
use alluvium_formats::print::escaped;
use serde_json::json;

use crate::status::{format_count, format_duration};

/// The subject of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Nodes of the cluster.
    Nodes,
    /// Streams.
    Streams,
    /// Views.
    Views,
    /// Running statements.
    Queries,
}

/// A column.
#[derive(Debug)]
pub struct Column {
    /// The column header.
    pub title: &'static str,
    /// The JSON key.
    pub key: &'static str,
    /// The alignment.
    pub alignment: Alignment,
}

/// The alignment of a column, which also determines its sort order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alignment {
    /// Text, sorted in ascending order.
    Left,
    /// Numbers, sorted in descending order.
    Right,
}

/// A cell. All cells of a column have the same variant or are `Unknown`, which compares lowest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// No responding node knows the value, or it needs a second sample.
    Unknown,
    /// Text.
    Text(String),
    /// A count or a rate per second.
    Count(u64),
    /// A size in bytes.
    Bytes(u64),
    /// A duration.
    Duration(Duration),
}

/// A row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// An identifier that is stable across samples.
    pub id: String,
    /// One value per column.
    pub values: Vec<Value>,
}

/// A sorted table with a selected row.
#[derive(Debug)]
pub struct Table {
    /// The table's subject.
    pub kind: Kind,
    /// The sorted rows.
    pub rows: Vec<Row>,
    /// Index of the sort column.
    pub sorted_by: usize,
    /// Index of the selected row, or 0 if the table is empty.
    pub selected: usize,
}

static NODES: [Column; 6] = [
    text("node", "name"),
    text("zone", "zone"),
    text("state", "state"),
    number("owns", "owned"),
    number("disk", "disk_bytes"),
    number("events/s", "events_per_second"),
];

static STREAMS: [Column; 6] = [
    text("stream", "name"),
    number("partitions", "partitions"),
    number("events", "event_count"),
    number("events/s", "events_per_second"),
    number("on disk", "segment_bytes"),
    number("in memory", "tail_bytes"),
];

static VIEWS: [Column; 6] = [
    text("view", "name"),
    text("state", "state"),
    number("lag events", "lag_events"),
    number("lag time", "lag_ms"),
    // Each partition keeps its own part of a group, so the sum may exceed the view's rows.
    number("partial groups", "groups"),
    number("events/s", "events_per_second"),
];

static QUERIES: [Column; 7] = [
    text("query", "id"),
    text("state", "state"),
    number("duration", "elapsed_ms"),
    number("rows", "rows"),
    text("role", "role"),
    text("client", "client"),
    text("statement", "statement"),
];

const fn text(title: &'static str, key: &'static str) -> Column {
    Column { title, key, alignment: Alignment::Left }
}

const fn number(title: &'static str, key: &'static str) -> Column {
    Column { title, key, alignment: Alignment::Right }
}

impl Kind {
    /// All tables, in tab order.
    pub const ALL: [Kind; 4] = [Kind::Nodes, Kind::Streams, Kind::Views, Kind::Queries];

    /// Returns the table's name, which is also its JSON key.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Nodes => "nodes",
            Kind::Streams => "streams",
            Kind::Views => "views",
            Kind::Queries => "queries",
        }
    }

    /// Returns the table's columns.
    pub fn columns(self) -> &'static [Column] {
        match self {
            Kind::Nodes => &NODES,
            Kind::Streams => &STREAMS,
            Kind::Views => &VIEWS,
            Kind::Queries => &QUERIES,
        }
    }
}

impl Table {
    /// Returns an empty table, sorted by name or, for queries, by elapsed time.
    pub fn new(kind: Kind) -> Table {
        let sorted_by = match kind {
            Kind::Nodes | Kind::Streams | Kind::Views => 0,
            Kind::Queries => 2,
        };
        Table { kind, rows: Vec::new(), sorted_by, selected: 0 }
    }

    /// Replaces and sorts the rows. The selection follows its row.
    pub fn arrange(&mut self, mut rows: Vec<Row>) {
        let (place, alignment) = (self.sorted_by, self.kind.columns()[self.sorted_by].alignment);
        rows.sort_by(|a, b| {
            let order = a.values[place].cmp(&b.values[place]);
            let order = match alignment {
                Alignment::Left => order,
                Alignment::Right => order.reverse(),
            };
            order.then_with(|| a.id.cmp(&b.id))
        });
        let selected = self.selected_row().map(|row| &row.id);
        let found = rows.iter().position(|row| Some(&row.id) == selected);
        self.selected = found.unwrap_or(self.selected.min(rows.len().saturating_sub(1)));
        self.rows = rows;
    }

    /// Sorts by the next column.
    pub fn sort_by_next(&mut self) {
        self.sorted_by = (self.sorted_by + 1) % self.kind.columns().len();
        self.arrange(self.rows.clone());
    }

    /// Returns the selected row, if any.
    pub fn selected_row(&self) -> Option<&Row> {
        self.rows.get(self.selected)
    }
}

impl Value {
    /// Returns the value as JSON, with durations in milliseconds and unknown values as null.
    pub fn as_json(&self) -> serde_json::Value {
        match self {
            Value::Unknown => serde_json::Value::Null,
            Value::Text(text) => json!(text),
            Value::Count(number) | Value::Bytes(number) => json!(number),
            Value::Duration(time) => json!(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        }
    }
}

/// Formats the value on one line.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Unknown => f.write_str("-"),
            Value::Text(text) => f.write_str(&one_line(text)),
            Value::Count(count) => f.write_str(&format_count(*count)),
            Value::Bytes(bytes) => f.write_str(&format_bytes(*bytes)),
            Value::Duration(time) if time.as_secs() < 60 => write!(f, "{:.1}s", time.as_secs_f64()),
            Value::Duration(time) => f.write_str(&format_duration(*time)),
        }
    }
}

/// Joins the lines of a text, such as a statement, and escapes its other control characters.
fn one_line(text: &str) -> String {
    let lines = text.lines().map(|line| line.trim_matches([' ', '\t']));
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    escaped(&lines.join(" ")).into_owned()
}
