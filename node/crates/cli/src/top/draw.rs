//! Renders the screen. Emphasis uses bold and reverse video, never colour, and is never the only
//! carrier of information.

use alluvium_formats::print::{escaped, escaped_lines};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Text};
use ratatui::widgets::{self, HighlightSpacing, TableState};

use super::screen::{Body, Screen};
use super::table::{Alignment, Table};

/// Spaces between columns.
const SPACING: u16 = 2;

/// Draws one frame. `scroll` holds the scroll position.
pub fn draw(frame: &mut Frame<'_>, screen: &Screen, scroll: &mut TableState) {
    let line = Constraint::Length(1);
    let layout = Layout::vertical([line, line, Constraint::Min(0), line]);
    let [head, tabs, body, foot] = layout.areas(frame.area());
    frame.render_widget(Line::styled(escaped(&screen.headline()), Modifier::BOLD), head);
    frame.render_widget(Line::raw(screen.tabs()), tabs);
    match screen.body() {
        Body::Table(table) => draw_table(frame, body, table, scroll),
        Body::Text(text) => frame.render_widget(Text::raw(escaped_lines(text)), body),
    }
    frame.render_widget(Line::styled(escaped(&screen.footer()), Modifier::BOLD), foot);
}

fn draw_table(frame: &mut Frame<'_>, area: Rect, table: &Table, scroll: &mut TableState) {
    let columns = table.kind.columns();
    let titles = columns.iter().enumerate().map(|(at, column)| {
        let mark = if at == table.sorted_by { "*" } else { "" };
        aligned(format!("{}{mark}", column.title), column.alignment)
    });
    let titles: Vec<Line<'_>> = titles.collect();
    let mut widths: Vec<usize> = titles.iter().map(Line::width).collect();
    let mut rows = Vec::new();
    for row in &table.rows {
        let values = row.values.iter().zip(columns);
        let cells = values.map(|(value, column)| aligned(value.to_string(), column.alignment));
        let cells: Vec<Line<'_>> = cells.collect();
        for (width, cell) in widths.iter_mut().zip(&cells) {
            *width = cell.width().max(*width);
        }
        rows.push(widgets::Row::new(cells));
    }
    let mut widths: Vec<Constraint> = widths.into_iter().map(as_wide_as).collect();
    // A trailing text column, such as a statement, gets the remaining width and does not squeeze
    // the others.
    if let (Some(width), Some(Alignment::Left)) =
        (widths.last_mut(), columns.last().map(|c| c.alignment))
    {
        *width = Constraint::Fill(1);
    }
    let drawn = widgets::Table::new(rows, widths)
        .header(widgets::Row::new(titles).style(Modifier::BOLD))
        .column_spacing(SPACING)
        .highlight_symbol("> ")
        .highlight_spacing(HighlightSpacing::Always)
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    scroll.select(Some(table.selected));
    frame.render_stateful_widget(drawn, area, scroll);
}

fn aligned(text: String, alignment: Alignment) -> Line<'static> {
    match alignment {
        Alignment::Left => Line::raw(text),
        Alignment::Right => Line::raw(text).right_aligned(),
    }
}

fn as_wide_as(columns: usize) -> Constraint {
    Constraint::Length(u16::try_from(columns).unwrap_or(u16::MAX))
}
