//! The state machine of the screen. It does no I/O: `live` supplies its inputs and `draw` renders
//! it.

use super::rates;
use super::sample::Sample;
use super::table::{Kind, Table, Value};

/// An input to the screen.
#[derive(Debug)]
pub enum Input {
    /// A key was pressed.
    Pressed(Key),
    /// The terminal was resized.
    Resized,
    /// A new sample arrived.
    Read(Box<Sample>),
    /// The first node failed to respond, for this reason.
    Lost(String),
    /// The outcome of a cancellation.
    Notice(String),
}

/// A key press.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    /// Tab or the right arrow.
    Next,
    /// Shift-Tab or the left arrow.
    Previous,
    /// The up arrow.
    Up,
    /// The down arrow.
    Down,
    /// A printable character.
    Char(char),
    /// Ctrl-C.
    Interrupt,
    /// Any other key.
    Other,
}

/// An action for the interactive loop to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Cancel a query.
    Kill {
        /// The id for `KILL QUERY`.
        id: String,
    },
    /// Restore the terminal and exit.
    Quit,
}

/// The dialog that receives the next key.
#[derive(Debug, Default)]
enum Dialog {
    /// No dialog is open.
    #[default]
    None,
    /// The help text.
    Help,
    /// The confirmation of a cancellation. It holds the query's id, because rows may move
    /// meanwhile.
    Kill { id: String, statement: String },
}

/// The state of the screen.
#[derive(Debug)]
pub struct Screen {
    addr: String,
    last: Option<Box<Sample>>,
    lost: Option<String>,
    tables: [Table; 4],
    shown: usize,
    dialog: Dialog,
    notice: Option<String>,
}

/// The main area of the screen.
#[derive(Debug)]
pub enum Body<'a> {
    /// A table.
    Table(&'a Table),
    /// The help text or a placeholder.
    Text(&'a str),
}

const KEYS: &str = "tab table   up, down row   s sort   k kill   ? help   q quit";

const HELP: &str = "\
tab, right, left   switch tables
up, down           select a row
s                  sort by the next column, marked with *
k                  stop the selected query, after confirmation
q, Ctrl-C          quit

Rates compare the last two samples, taken a second apart. A dash means that no
responding node knows the value. A view's lag time is that of its slowest partition.
A group counts as a partial group in each partition that has events for it.";

impl Screen {
    /// Returns the screen before the first sample from the node at `addr`.
    pub fn new(addr: &str) -> Screen {
        Screen {
            addr: addr.into(),
            last: None,
            lost: None,
            tables: Kind::ALL.map(Table::new),
            shown: 0,
            dialog: Dialog::None,
            notice: None,
        }
    }

    /// Applies an input and returns the resulting action, if any.
    pub fn step(&mut self, input: Input) -> Option<Effect> {
        match input {
            Input::Pressed(key) => return self.press(key),
            Input::Resized => {}
            Input::Read(sample) => self.read(sample),
            Input::Lost(reason) => self.lost = Some(reason),
            Input::Notice(outcome) => self.notice = Some(outcome),
        }
        None
    }

    fn read(&mut self, sample: Box<Sample>) {
        for table in &mut self.tables {
            table.arrange(rates::rows(table.kind, self.last.as_deref(), &sample));
        }
        self.last = Some(sample);
        self.lost = None;
    }

    fn press(&mut self, key: Key) -> Option<Effect> {
        self.notice = None;
        if key == Key::Interrupt {
            return Some(Effect::Quit);
        }
        match std::mem::take(&mut self.dialog) {
            Dialog::None => self.command(key),
            Dialog::Help => None,
            Dialog::Kill { id, .. } => (key == Key::Char('y')).then_some(Effect::Kill { id }),
        }
    }

    fn command(&mut self, key: Key) -> Option<Effect> {
        let count = self.tables.len();
        let table = &mut self.tables[self.shown];
        match key {
            Key::Next => self.shown = (self.shown + 1) % count,
            Key::Previous => self.shown = (self.shown + count - 1) % count,
            Key::Up => table.selected = table.selected.saturating_sub(1),
            Key::Down => {
                table.selected = (table.selected + 1).min(table.rows.len().saturating_sub(1));
            }
            Key::Char('s') => table.sort_by_next(),
            Key::Char('k') => self.confirm_kill(),
            Key::Char('?' | 'h') => self.dialog = Dialog::Help,
            Key::Char('q') => return Some(Effect::Quit),
            Key::Char(_) | Key::Interrupt | Key::Other => {}
        }
        None
    }

    fn confirm_kill(&mut self) {
        let table = &self.tables[self.shown];
        match (table.kind, table.selected_row()) {
            (Kind::Queries, Some(row)) => {
                let statement = row.values.last().map(Value::to_string).unwrap_or_default();
                self.dialog = Dialog::Kill { id: row.id.clone(), statement };
            }
            (Kind::Queries, None) => self.notice = Some("no running queries".into()),
            (Kind::Nodes | Kind::Streams | Kind::Views, _) => {
                self.notice = Some("only queries can be killed; press tab to show them".into());
            }
        }
    }

    /// Returns the first line: the cluster summary or the connection error.
    pub fn headline(&self) -> String {
        match (&self.lost, &self.last) {
            (Some(reason), Some(_)) => format!("LOST, reconnecting; showing stale data: {reason}"),
            (Some(reason), None) => format!("LOST, reconnecting: {reason}"),
            (None, Some(sample)) => format!("{}: {}", self.addr, sample.summary()),
            (None, None) => format!("{}: loading", self.addr),
        }
    }

    /// Returns the second line: each table's name and row count, with the current table in
    /// brackets.
    pub fn tabs(&self) -> String {
        let mut line = String::new();
        for (place, table) in self.tables.iter().enumerate() {
            let (before, after) = if place == self.shown { ('[', ']') } else { (' ', ' ') };
            line.push_str(&format!("{before}{} {}{after} ", table.kind.name(), table.rows.len()));
        }
        line
    }

    /// Returns the main area.
    pub fn body(&self) -> Body<'_> {
        if matches!(self.dialog, Dialog::Help) {
            return Body::Text(HELP);
        }
        let table = &self.tables[self.shown];
        match &self.last {
            Some(sample) if table.rows.is_empty() => Body::Text(sample.placeholder(table.kind)),
            Some(_) => Body::Table(table),
            None => Body::Text(""),
        }
    }

    /// Returns the last line: a prompt, a notice or the key bindings.
    pub fn footer(&self) -> String {
        match (&self.dialog, &self.notice) {
            (Dialog::Kill { id, statement }, _) => {
                format!("Stop query {id}? y confirms, any other key cancels: {statement}")
            }
            (Dialog::Help, _) => "press any key to return".into(),
            (Dialog::None, Some(outcome)) => outcome.clone(),
            (Dialog::None, None) => KEYS.into(),
        }
    }
}
