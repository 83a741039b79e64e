//! Checks the generated part of `docs/reference/metrics.md`.
//!
//! With `LEVERET_UPDATE_DOCS=1`, the test rewrites that part instead.

use super::cluster::clustered;
use super::expect;
use super::links::link;
use leveret_model::view::{LinkKind, LinkState};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const METRICS_START: &str = "<!-- begin generated metrics -->\n";
const METRICS_END: &str = "<!-- end generated metrics -->";

fn read_page(name: &str) -> (PathBuf, String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference").join(name);
    let text = std::fs::read_to_string(&path).unwrap();
    (path, text)
}

fn check_or_update(path: &Path, current: &str, expected: &str) {
    if std::env::var("LEVERET_UPDATE_DOCS").is_ok_and(|value| value == "1") {
        return std::fs::write(path, expected).unwrap();
    }
    let difference = current.lines().zip(expected.lines()).find(|(old, new)| old != new);
    assert!(
        current == expected,
        "{} is out of date; rerun with LEVERET_UPDATE_DOCS=1\nfirst difference: {difference:#?}",
        path.display()
    );
}

/// One metric family, as parsed from a scrape.
struct Family {
    kind: String,
    help: String,
    labels: Vec<String>,
}

/// Parses the `leveret_*` families of a scrape whose label values contain no commas.
fn leveret_families(text: &str) -> BTreeMap<String, Family> {
    let mut families = BTreeMap::new();
    for block in text.split("# HELP ").filter(|block| block.starts_with("leveret_")) {
        let mut lines = block.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
        let series = lines.next().unwrap_or_else(|| panic!("the fake has no series of {name}"));
        let pairs = series.split_once('{').map_or("", |(_, pairs)| pairs).split(',');
        let labels = pairs.filter_map(|pair| pair.split_once('=')).map(|(label, _)| label);
        let labels = labels.filter(|label| *label != "le").map(|label| format!("`{label}`"));
        let family = Family { kind: kind.into(), help: help.into(), labels: labels.collect() };
        families.insert(name.to_owned(), family);
    }
    families
}

#[tokio::test]
async fn metrics_page_lists_every_leveret_metric() {
    let fake = clustered();
    expect(&fake, "PUT", "/api/queues/%2F/q", None, 201).await;
    fake.links.placed.lock().unwrap().push(link(LinkKind::DynamicShovel, "s", LinkState::Running));
    let aggregated = leveret_families(&fake.scrape("/metrics").await);
    let per_object = leveret_families(&fake.scrape("/metrics/per-object").await);
    assert!(aggregated.keys().eq(per_object.keys()));

    let mut table = String::from("| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n");
    for (name, Family { kind, help, labels }) in &aggregated {
        let labels = match &per_object[name].labels {
            same if same == labels => labels.join(", "),
            other => format!("{} (per object)", other.join(", ")),
        };
        table.push_str(&format!("| `{name}` | {kind} | {labels} | {help} |\n"));
    }
    let (path, page) = read_page("metrics.md");
    let (before, rest) = page.split_once(METRICS_START).unwrap();
    let (_, after) = rest.split_once(METRICS_END).unwrap();
    check_or_update(&path, &page, &format!("{before}{METRICS_START}{table}{METRICS_END}{after}"));
}
