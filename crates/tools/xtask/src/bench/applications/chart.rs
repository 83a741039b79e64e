//! Draws the throughput of the application loads as an SVG bar chart.
//!
//! The rates of the loads span four orders of magnitude, so each load has its own scale. The
//! background is transparent, and all colours are legible on white and on near-black.

use super::loads::Metric;
use super::results::{Results, Row, format_value};

const WIDTH: usize = 820;
/// The left edge of the bars; the names of the loads end just before it.
const BARS_X: usize = 260;
/// The length of the fastest broker's bar, which leaves room for its label.
const BAR_LENGTH: f64 = 470.0;
/// The vertical distance between the bars of one load.
const BAR_STEP: usize = 14;
/// The space between two loads.
const GAP: usize = 12;
/// The height of a load's two lines of text.
const NAME_HEIGHT: usize = 28;
/// The height of the legend and the caption.
const HEAD_HEIGHT: usize = 54;
/// The approximate width of one character of the legend.
const CHARACTER_WIDTH: usize = 8;

const TEXT_COLOUR: &str = "#727c86";
/// The brokers' colours, which stay distinct under red-green colour blindness.
const COLOURS: [&str; 5] = ["#2f81f7", "#d9822b", "#8c959f", "#b06ad9", "#1b9e8f"];

/// Returns the chart. Latency loads are left out.
pub(super) fn svg(results: &Results) -> String {
    let mut elements = legend(&results.brokers);
    let mut y = HEAD_HEIGHT;
    for row in results.rows.iter().filter(|row| row.load.metric == Metric::Throughput) {
        y += draw_row(&mut elements, row, results.brokers.len(), y) + GAP;
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{y}\" \
         viewBox=\"0 0 {WIDTH} {y}\" role=\"img\" font-family=\"Helvetica,Arial,sans-serif\" \
         font-size=\"12\" fill=\"{TEXT_COLOUR}\">\n<title>Throughput of {}</title>\n{}\n</svg>\n",
        escape(&results.brokers.join(", ")),
        elements.join("\n")
    )
}

fn legend(brokers: &[String]) -> Vec<String> {
    let mut elements = Vec::new();
    let mut x = BARS_X;
    for (broker, name) in brokers.iter().enumerate() {
        elements.push(bar(x, 6, 12, broker));
        elements.push(text(x + 18, 17, r#" font-size="14" font-weight="bold""#, name));
        x += 40 + name.chars().count() * CHARACTER_WIDTH;
    }
    let caption = "Messages or round trips per second, scaled to the fastest broker of each load";
    elements.push(text(BARS_X, 38, "", caption));
    elements
}

/// Draws one load with its top at `top`, and returns its height.
fn draw_row(elements: &mut Vec<String>, row: &Row, n_brokers: usize, top: usize) -> usize {
    let rates: Vec<_> = (0..n_brokers).filter_map(|i| Some((i, row.value(i)?))).collect();
    let fastest = rates.iter().map(|(_, rate)| *rate).fold(0.0, f64::max);
    let height = NAME_HEIGHT.max(rates.len() * BAR_STEP);
    let middle = top + height / 2;
    let title = r#" text-anchor="end" font-size="13" font-weight="bold""#;
    elements.push(text(BARS_X - 10, middle - 3, title, row.load.title));
    elements.push(text(BARS_X - 10, middle + 11, r#" text-anchor="end""#, row.load.detail));
    let first = middle - rates.len() * BAR_STEP / 2;
    for (line, (broker, rate)) in rates.into_iter().enumerate() {
        let y = first + line * BAR_STEP;
        let length = (BAR_LENGTH * rate / fastest).round().max(1.0) as usize;
        elements.push(bar(BARS_X, y, length, broker));
        let label = format_value(Metric::Throughput, rate);
        elements.push(text(BARS_X + length + 6, y + 10, "", &label));
    }
    height
}

fn bar(x: usize, y: usize, length: usize, broker: usize) -> String {
    let colour = COLOURS[broker % COLOURS.len()];
    format!(r#"<rect x="{x}" y="{y}" width="{length}" height="12" fill="{colour}"/>"#)
}

fn text(x: usize, y: usize, attributes: &str, content: &str) -> String {
    format!(r#"<text x="{x}" y="{y}"{attributes}>{}</text>"#, escape(content))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::example;
    use super::*;

    #[test]
    fn bars_are_scaled_to_the_fastest_broker_and_labelled_with_the_rate() {
        let svg = svg(&example());
        let bars: Vec<_> = svg.lines().filter(|line| line.starts_with("<rect")).skip(2).collect();
        let expected = [(54, 470, 0), (68, 118, 1), (101, 470, 0)];
        assert_eq!(bars, expected.map(|(y, length, broker)| bar(BARS_X, y, length, broker)));
        assert!(svg.contains(r#"<text x="384" y="78">10,000/s</text>"#), "{svg}");
        assert!(svg.contains(r#"viewBox="0 0 820 134""#), "{svg}");
    }

    #[test]
    fn names_are_escaped_and_latency_is_left_out() {
        let svg = svg(&example());
        assert!(svg.contains(">A&amp;B<") && !svg.contains("A&B"), "{svg}");
        assert!(!svg.contains("Latency"), "{svg}");
    }
}
