//! Aligned text tables, laid out by comfy-table. Cells are escaped, measured in terminal columns,
//! and never cut or wrapped.

use comfy_table::{CellAlignment, ContentLineStyle, LineStyle, Table, TableStyle, presets};
use leveret_client::escape;
use ratatui::text::Span;
use std::iter::once;

/// The widest cell that widens its column, since comfy-table measures in 16 bits. A wider cell is
/// printed whole, and shifts the rest of its row.
const CELL_WIDTH_MAX: usize = 65_000;

/// Stands in for a cell beyond [`CELL_WIDTH_MAX`]. No escaped text contains it.
const PLACEHOLDER: &str = "\0";

const BOXED: TableStyle = TableStyle::new()
    .top_border(LineStyle::new('┌', '─', '┬', '┐'))
    .header_lines(ContentLineStyle::new('│', '│', '│'))
    .header_separator(LineStyle::new('├', '─', '┼', '┤'))
    .content_lines(ContentLineStyle::new('│', '│', '│'))
    .row_separator(LineStyle::new('├', '─', '┼', '┤'))
    .bottom_border(LineStyle::new('└', '─', '┴', '┘'));

const ASCII: TableStyle = TableStyle::new()
    .top_border(LineStyle::new('+', '-', '+', '+'))
    .header_lines(ContentLineStyle::new('|', '|', '|'))
    .header_separator(LineStyle::new('+', '-', '+', '+'))
    .content_lines(ContentLineStyle::new('|', '|', '|'))
    .bottom_border(LineStyle::new('+', '-', '+', '+'));

/// The spaces between columns without borders.
const GAP: u16 = 2;

/// Lays out rows with a border around every cell.
// rabbitmq: rabbitmqctl --formatter pretty_table
pub(crate) fn boxed(rows: &[Vec<String>]) -> Vec<String> {
    let mut grid = Grid::new(BOXED, rows);
    let widths = grid.table.column_max_content_widths();
    for (at, (column, width)) in grid.table.column_iter_mut().zip(widths).enumerate() {
        // comfy-table makes an empty column one space wide.
        if width <= 1 && rows.iter().all(|row| row[at].is_empty()) {
            column.set_padding((1, 0));
        }
    }
    grid.lines()
}

/// Lays out rows in an ASCII frame, below centred headers.
// rabbitmq: rabbitmqadmin's table format
pub(crate) fn framed(headers: &[&str], rows: &[Vec<&str>]) -> Vec<String> {
    let mut grid = Grid::new(ASCII, rows);
    let widths = grid.table.column_max_content_widths();
    let headers = headers.iter().zip(widths).map(|(header, column_width)| {
        let header = escape::line(header);
        // An odd space belongs on the right, and comfy-table would put it on the left.
        let is_odd = usize::from(column_width).saturating_sub(width(&header)) % 2 == 1;
        let text = if is_odd { format!("{header} ") } else { header.into_owned() };
        comfy_table::Cell::new(text).set_alignment(CellAlignment::Center)
    });
    grid.table.set_header(headers.collect::<Vec<_>>());
    grid.lines()
}

/// Lays out rows without borders. The first `n_left` columns are left-aligned and the others
/// right-aligned. All lines have the same width.
pub(crate) fn columns<R, C>(rows: impl IntoIterator<Item = R>, n_left: usize) -> Vec<String>
where
    R: IntoIterator<Item = C>,
    C: AsRef<str>,
{
    let mut grid = Grid::new(presets::NOTHING, rows);
    for (at, column) in grid.table.column_iter_mut().enumerate() {
        column.set_padding((if at == 0 { 0 } else { GAP }, 0));
        if at >= n_left {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    grid.lines()
}

/// Returns the number of terminal columns that printable text occupies.
pub(crate) fn width(text: &str) -> usize {
    Span::raw(text).width()
}

/// A table, and the cells that are too wide for it.
struct Grid {
    table: Table,
    oversized: Vec<String>,
}

impl Grid {
    fn new<R, C>(style: TableStyle, rows: impl IntoIterator<Item = R>) -> Self
    where
        R: IntoIterator<Item = C>,
        C: AsRef<str>,
    {
        let mut table = Table::new();
        let mut oversized = Vec::new();
        table.load_style(style);
        for row in rows {
            let cells = row.into_iter().map(|cell| {
                let text = escape::line(cell.as_ref()).into_owned();
                if width(&text) <= CELL_WIDTH_MAX {
                    return text;
                }
                oversized.push(text);
                PLACEHOLDER.to_owned()
            });
            table.add_row(cells.collect::<Vec<_>>());
        }
        Self { table, oversized }
    }

    fn lines(self) -> Vec<String> {
        let mut oversized = self.oversized.iter().map(String::as_str);
        let restore = |line: String| {
            let mut parts = line.split(PLACEHOLDER);
            let first = parts.next().unwrap_or_default();
            let rest = parts.flat_map(|part| [oversized.next().unwrap_or_default(), part]);
            once(first).chain(rest).collect::<String>()
        };
        self.table.lines().map(restore).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn framed_table_has_rabbitmqadmins_bytes() {
        let rows = [vec!["amq.topic", "1", "", "abc"], vec!["", "", "", ""]];
        let expected = [
            "+-----------+----------+---+-----+",
            "|   name    | messages | e |  k  |",
            "+-----------+----------+---+-----+",
            "| amq.topic | 1        |   | abc |",
            "|           |          |   |     |",
            "+-----------+----------+---+-----+",
        ];
        assert_eq!(framed(&["name", "messages", "e", "k"], &rows), expected);
    }

    #[test]
    fn empty_column_of_a_boxed_table_has_no_width() {
        let rows = [vec!["a".to_owned(), String::new()]];
        assert_eq!(boxed(&rows), ["┌───┬──┐", "│ a │  │", "└───┴──┘"]);
    }

    #[test]
    fn wide_and_control_characters_keep_columns_aligned() {
        let rows = [["注文", "1"], ["e\u{301}", "22"], ["\u{202e}\n", "3"]];
        let expected = ["注文         1", "e\u{301}           22", "\\u{202e}\\n   3"];
        assert_eq!(columns(rows, 1), expected);
    }

    #[test]
    fn oversized_cells_stay_whole_and_on_their_lines() {
        let [a, b] = ["a ", "b "].map(|word| word.repeat(CELL_WIDTH_MAX));
        let lines = columns([[&*a, "1"], ["c", "2"], [&*b, "3"]], 2);
        assert!(lines == [format!("{a}  1"), "c  2".to_owned(), format!("{b}  3")]);
    }
}
