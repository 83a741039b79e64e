//! Draws a snapshot with ratatui. Nothing is cut: a name that is too long continues on the next
//! line, and a narrow screen omits whole columns from the right.

use super::snapshot::Snapshot;
use crate::layout::width;
use leveret_client::escape;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Style;
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Row, Table};

/// Columns are omitted to leave names at least this many terminal columns.
const NAME_WIDTH_MIN: usize = 12;

/// The content of the screen.
pub(super) struct View {
    pub(super) snapshot: Snapshot,
    /// The reason why the snapshot is out of date.
    pub(super) problem: Option<String>,
}

impl View {
    /// Takes the result of a refresh. After an error, the last snapshot stays, marked as stale.
    pub(super) fn update(&mut self, fetched: anyhow::Result<Snapshot>) {
        match fetched {
            Ok(snapshot) => *self = Self { snapshot, problem: None },
            Err(error) => self.problem = Some(escape::line(&error.to_string()).into_owned()),
        }
    }

    pub(super) fn render(&self, frame: &mut Frame<'_>) {
        let snapshot = &self.snapshot;
        let area = frame.area();
        let paragraph = |text: &str, style: Style| {
            let lines = wrap_words(text, area.width.into());
            lines.into_iter().map(|line| Line::styled(line, style)).collect::<Vec<_>>()
        };
        let bold = Style::new().bold();
        let alert = Style::new().bold().red();
        let figures = if self.problem.is_some() { Style::new().dim() } else { Style::new() };
        let problem = self.problem.as_ref().map(|it| format!("NOT CURRENT, retrying: {it}"));
        let mut summary = paragraph(&snapshot.title(), bold);
        let alerts = problem.into_iter().chain(snapshot.missing.clone()).chain(snapshot.alarm());
        summary.extend(alerts.flat_map(|text| paragraph(&text, alert)));
        summary.extend(snapshot.totals().iter().flat_map(|text| paragraph(text, figures)));
        summary.push(Line::default());
        let footer = |n_shown| paragraph(&snapshot.footer(n_shown), Style::new());
        let [above, list, below] = Layout::vertical([
            Constraint::Length(to_u16(summary.len())),
            Constraint::Fill(1),
            Constraint::Length(to_u16(footer(snapshot.rows.len()).len())),
        ])
        .areas(area);
        let (table, n_shown) = table(snapshot, list);
        frame.render_widget(Text::from(summary), above);
        frame.render_widget(table.style(figures), list);
        frame.render_widget(Text::from(footer(n_shown)), below);
    }
}

/// Builds the table of the rows that fit in `area`, and returns it with their number.
fn table(snapshot: &Snapshot, area: Rect) -> (Table<'static>, usize) {
    let mut room = usize::from(area.height.saturating_sub(1));
    let candidates = &snapshot.rows[..snapshot.rows.len().min(room)];
    let headers = snapshot.list.headers();
    let n_text = snapshot.list.n_text_columns();
    let (widths, gap) = column_widths(&headers, candidates, n_text, area.width.into());
    let row = |cells: [&str; 6]| {
        let cell = |(at, (text, width)): (usize, (&str, &usize))| {
            let text: Text<'static> = wrap(text, *width).into_iter().map(Line::from).collect();
            if at < n_text { text } else { text.right_aligned() }
        };
        let cells: Vec<_> = cells.into_iter().zip(&widths).enumerate().map(cell).collect();
        let height = cells.iter().map(Text::height).max().unwrap_or(1);
        (Row::new(cells), height)
    };
    let mut rows = Vec::new();
    for cells in candidates {
        let (row, height) = row(cells.each_ref().map(String::as_str));
        // The first row is shown even if only its beginning fits.
        if height > room && !rows.is_empty() {
            break;
        }
        rows.push(row.height(to_u16(height.min(room))));
        room = room.saturating_sub(height);
    }
    let n_shown = rows.len();
    let table = Table::new(rows, widths.iter().map(|width| Constraint::Length(to_u16(*width))))
        .header(row(headers).0.style(Style::new().reversed()))
        .column_spacing(to_u16(gap));
    (table, n_shown)
}

/// Returns the widths of the columns that fit in `total`, and the gap between them. Numbers get
/// their full width, and text columns share the rest.
fn column_widths(
    headers: &[&str; 6],
    rows: &[[String; 6]],
    n_text: usize,
    total: usize,
) -> (Vec<usize>, usize) {
    let widest = |at: usize| rows.iter().map(|row| width(&row[at])).max().unwrap_or(0);
    let wanted: Vec<_> = (0..headers.len()).map(|at| widest(at).max(width(headers[at]))).collect();
    let needed = |widths: &[usize], gap| widths.iter().sum::<usize>() + gap * (widths.len() - 1);
    if needed(&wanted, 2) <= total {
        return (wanted, 2);
    }
    let narrowed = |(at, wanted): (usize, &usize)| {
        if at < n_text { NAME_WIDTH_MIN.min(*wanted) } else { *wanted }
    };
    let mut widths: Vec<_> = wanted.iter().enumerate().map(narrowed).collect();
    while widths.len() > 1 && needed(&widths, 1) > total {
        widths.pop();
    }
    widths[0] = widths[0].min(total);
    for _ in needed(&widths, 1)..total {
        let growing = (0..widths.len()).filter(|at| widths[*at] < wanted[*at]);
        let Some(narrowest) = growing.min_by_key(|at| widths[*at]) else { break };
        widths[narrowest] += 1;
    }
    (widths, 1)
}

/// Splits text into lines of at most `columns`, between any two graphemes. Unlike ratatui's
/// paragraphs, this keeps every space of a name and tells the height in advance.
fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    let mut used = 0;
    for grapheme in Span::raw(text).styled_graphemes(Style::new()) {
        let needed = width(grapheme.symbol);
        if used + needed > columns && used > 0 {
            lines.push(std::mem::take(&mut line));
            used = 0;
        }
        line.push_str(grapheme.symbol);
        used += needed;
    }
    lines.push(line);
    lines
}

/// Like [`wrap`], but breaks after spaces where possible.
fn wrap_words(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_inclusive(' ') {
        match lines.last_mut() {
            Some(line) if word == " " || width(line) + width(word.trim_end()) <= columns => {
                line.push_str(word);
            }
            _ if width(word.trim_end()) <= columns => lines.push(word.to_owned()),
            _ => lines.extend(wrap(word, columns)),
        }
    }
    lines
}

fn to_u16(n: usize) -> u16 {
    n.try_into().unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::list::{List, Sort};
    use super::*;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use serde_json::{Value, json};

    const LONG: &str = "billing.invoices.eu-west-1.retry.with-backoff.priority-high";

    fn view_of(list: List, items: &[Value]) -> View {
        let overview = json!({"cluster_name": "c"});
        let node = json!({"uptime": 61_000, "mem_alarm": true});
        let page = json!({"filtered_count": items.len(), "items": items});
        let snapshot = Snapshot::new(&overview, &node, (list, Sort::Messages), &page);
        View { snapshot, problem: None }
    }

    fn queues(names: &[&str]) -> View {
        let queue = |name: &&str| json!({"name": name, "messages_ready": 1_234_567});
        view_of(List::Queues, &names.iter().map(queue).collect::<Vec<_>>())
    }

    /// Returns the lines of the screen. The second cell of a wide character is a space.
    fn screen(view: &View, columns: u16, lines: u16) -> Vec<String> {
        let mut terminal = Terminal::new(TestBackend::new(columns, lines)).unwrap();
        terminal.draw(|frame| view.render(frame)).unwrap();
        let buffer = terminal.backend().buffer();
        let line = |y| (0..columns).map(|x| buffer[(x, y)].symbol()).collect::<String>();
        (0..lines).map(|y| line(y).trim_end().to_owned()).collect()
    }

    #[test]
    fn screen_has_the_summary_the_list_and_the_keys() {
        let expected = [
            "leveret top   c up 61 s",
            "ALARM: memory",
            "0 connections, 0 channels, 0 consumers, 0 queues",
            "0 ready, 0 unacknowledged   in 0.0/s, out 0.0/s, acknowledged 0.0/s",
            "memory 0 bytes of 0 bytes, disk free 0 bytes",
            "",
            "queue         ready  unacked  in /s  out /s  consumers",
            "注 文         1234567        0    0.0     0.0          0",
            "a\\u{1b}[2J  1234567        0    0.0     0.0          0",
            "",
            "2 of 2 queues, by messages; m r n c sort, v connections, q quits",
        ];
        assert_eq!(screen(&queues(&["注文", "a\u{1b}[2J"]), 80, 11), expected);
    }

    #[test]
    fn names_and_numbers_are_whole_at_every_width() {
        for columns in [30, 60, 80, 200] {
            let lines = screen(&queues(&[LONG]), columns, 30);
            let rows = lines.iter().skip_while(|line| !line.starts_with("queue ")).skip(1);
            let name: String = rows.map_while(|line| line.split_whitespace().next()).collect();
            assert_eq!(name, LONG, "{lines:#?}");
            let has = |text| lines.iter().any(|line| line.contains(text));
            assert!(has(" 1234567") && has("quits"), "{lines:#?}");
        }
    }

    #[test]
    fn long_client_and_user_names_share_the_width() {
        let item = json!({"name": "c".repeat(50), "user": "U".repeat(50), "state": "running"});
        let text = screen(&view_of(List::Connections, &[item]), 80, 20).concat();
        assert_eq!(text.matches('U').count(), 50, "{text}");
        assert!(text.contains("running") && text.contains("out /s channels"), "{text}");
    }

    #[test]
    fn footer_counts_only_the_rows_that_fit() {
        let lines = screen(&queues(&[LONG; 10]), 80, 15);
        assert!(lines[14].starts_with("3 of 10 queues"), "{lines:#?}");
    }

    #[test]
    fn failed_refresh_marks_the_figures_until_the_next_success() {
        let mut view = queues(&["jobs"]);
        view.update(Err(anyhow::anyhow!("no\nbroker")));
        assert_eq!(screen(&view, 80, 24)[1], "NOT CURRENT, retrying: no\\nbroker");
        view.update(Ok(queues(&["jobs"]).snapshot));
        assert_eq!(screen(&view, 80, 24)[1], "ALARM: memory");
    }

    #[test]
    fn tiny_screens_are_drawn() {
        for (columns, lines) in [(0, 0), (1, 1), (1, 50), (5, 3), (200, 2)] {
            assert_eq!(screen(&queues(&["注文", LONG]), columns, lines).len(), usize::from(lines));
        }
    }
}
