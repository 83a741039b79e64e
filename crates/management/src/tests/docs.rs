//! Checks the generated parts of `docs/reference/metrics.md` and `docs/reference/http-api.md`.
//!
//! With `LEVERET_UPDATE_DOCS=1`, the tests rewrite those parts instead.

use super::cluster::clustered;
use super::links::link;
use super::{add_user, expect, permit};
use crate::fake::{Fake, send};
use crate::router;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use leveret_engine::view::{LinkKind, LinkState};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The user tags, in the order in which a route is probed.
const TAGS: [&str; 4] = ["management", "policymaker", "monitoring", "administrator"];

/// The source files that register routes. axum cannot list a router's paths.
const ROUTE_SOURCES: [&str; 2] = [include_str!("../api.rs"), include_str!("../api/health.rs")];

const METRICS_START: &str = "<!-- begin generated metrics -->\n";
const METRICS_END: &str = "<!-- end generated metrics -->";

fn read_page(name: &str) -> (PathBuf, String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(name);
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

pub(super) fn registered_routes() -> BTreeSet<String> {
    let calls = ROUTE_SOURCES.iter().flat_map(|source| source.split(".route(").skip(1));
    let paths = calls.map(|call| call.split('"').nth(1).unwrap());
    paths.map(|path| format!("/api{}", path.trim_end_matches('/'))).collect()
}

/// Fills the parameters of a route with the names of objects that [`required_tag`] creates.
pub(super) fn example_path(route: &str) -> String {
    let segments = route.split('/').map(|segment| match segment {
        "{vhost}" => "%2F",
        "{user}" => "guest",
        "{node}" => "rabbit@test",
        "{id}" => "1",
        parameter if parameter.starts_with('{') => "q",
        literal => literal,
    });
    segments.collect::<Vec<_>>().join("/")
}

/// Returns the first tag that the router accepts for a request, or `None` if the route does not
/// support the method.
async fn required_tag(method: &str, path: &str) -> Option<&'static str> {
    let fake = Fake::new();
    let anonymous = Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
    match send(router(fake.state()), anonymous).await.status {
        StatusCode::METHOD_NOT_ALLOWED => return None,
        StatusCode::UNAUTHORIZED => {}
        _ => return Some("no login"),
    }
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({"durable": true})), 201).await;
    expect(&fake, "PUT", "/api/exchanges/%2F/q", None, 201).await;
    for tag in TAGS {
        add_user(&fake, tag, tag).await;
        permit(&fake, tag, ".*").await;
        let reply = fake.call_as(&format!("{tag}:pw"), method, path, None).await;
        if reply.status != StatusCode::UNAUTHORIZED {
            return Some(tag);
        }
    }
    panic!("no tag is accepted for {method} {path}");
}

/// Describes a route's methods and tags, for example `GET: management; PUT: administrator`.
async fn access(route: &str) -> String {
    let mut groups: Vec<(Vec<&str>, &str)> = Vec::new();
    for method in ["GET", "PUT", "POST", "DELETE"] {
        let Some(tag) = required_tag(method, &example_path(route)).await else { continue };
        match groups.last_mut() {
            Some((methods, last)) if *last == tag => methods.push(method),
            _ => groups.push((vec![method], tag)),
        }
    }
    let groups = groups.iter().map(|(methods, tag)| format!("{}: {tag}", methods.join(", ")));
    groups.collect::<Vec<_>>().join("; ")
}

#[tokio::test]
async fn http_api_page_lists_every_route_with_its_methods_and_tags() {
    let (path, page) = read_page("http-api.md");
    let (mut expected, mut documented) = (String::new(), BTreeSet::new());
    for line in page.split_inclusive('\n') {
        match line.splitn(3, " | ").collect::<Vec<_>>()[..] {
            [first, _, purpose] if first.starts_with("| `/api") => {
                let route = first.trim_matches(['|', ' ', '`']);
                assert!(documented.insert(route.to_owned()), "{route} is listed twice");
                expected.push_str(&format!("{first} | {} | {purpose}", access(route).await));
            }
            _ => expected.push_str(line),
        }
    }
    let registered = registered_routes();
    let mismatched: Vec<_> = registered.symmetric_difference(&documented).collect();
    assert!(mismatched.is_empty(), "add or remove these rows in http-api.md: {mismatched:#?}");
    check_or_update(&path, &page, &expected);
}
