//! Tests of list filtering, sorting, pagination and merging.

use super::*;
use axum::extract::Query;
use serde_json::json;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

fn items() -> Vec<Value> {
    vec![
        json!({"name": "Orders", "messages": 10, "stats": {"rate": 2.5, "n": 1}}),
        json!({"name": "audit", "messages": 2, "stats": {"rate": 0.5, "n": 2}}),
        json!({"name": "reorder", "messages": 3}),
    ]
}

fn shaped(query: &[(&str, &str)]) -> Result<Value, ApiError> {
    let pairs: Vec<(String, String)> =
        query.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    ListQuery::new(pairs, false)?.shape(items().into_iter().collect(), &[]).map(parsed)
}

/// Writes a text that fits into one chunk.
fn written(mut stream: JsonStream) -> Bytes {
    stream.next_chunk()
}

fn parsed(stream: JsonStream) -> Value {
    serde_json::from_slice(&written(stream)).unwrap()
}

fn names(value: &Value) -> Vec<&str> {
    let items = value.as_array().or_else(|| value["items"].as_array()).unwrap();
    items.iter().map(|item| item["name"].as_str().unwrap()).collect()
}

/// A row that counts its conversions to JSON.
struct Counted(Value, Arc<AtomicUsize>);

impl Row for Counted {
    fn name(&self) -> Option<&str> {
        self.0["name"].as_str()
    }

    fn vhost(&self) -> Option<&str> {
        None
    }

    fn column(&self, column: &str) -> Option<Value> {
        self.0.get(column).cloned()
    }

    fn to_json(&self) -> Value {
        self.1.fetch_add(1, Relaxed);
        self.0.clone()
    }
}

#[tokio::test]
async fn long_list_is_converted_as_it_is_read() {
    let all: Vec<Value> = (0..5000).map(|n| json!({"name": format!("{n:04}"), "n": n})).collect();
    let count = Arc::new(AtomicUsize::new(0));
    let rows = Rows::of(all.iter().map(|item| Counted(item.clone(), Arc::clone(&count))));
    let response = ListQuery::default().reply(|_| rows).await.unwrap();
    assert!(count.load(Relaxed) < all.len() / 2);
    let text = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    assert_eq!(text, Value::Array(all).to_string());
}

#[test]
fn number_of_columns_is_limited() {
    assert!(shaped(&[("columns", &"a,".repeat(499))]).is_ok());
    assert!(shaped(&[("columns", &"a,".repeat(500))]).is_err());
}

#[test]
fn peer_statistics_are_added_by_vhost_and_name() {
    let item = |vhost, n| json!({"name": "x", "vhost": vhost, "stats": {"n": n}});
    let parts = [json!([item("a", 1), item("b", 10)]), item("a", 100)];
    let mut own = json!({"name": "x", "vhost": "a"});
    PeerStats::new(&parts.map(|part| part.to_string().into())).merge_into(&mut own, &["stats"]);
    assert_eq!(own, item("a", 101));
}

#[test]
fn converts_only_the_page_unless_sort_column_needs_json() {
    for (query, wanted, shown) in [
        (&[("page", "1"), ("page_size", "1")][..], "Orders", 1),
        (&[("page", "2"), ("page_size", "1"), ("sort", "messages")], "reorder", 1),
        (&[("page", "1"), ("page_size", "1"), ("name", "AUD")], "audit", 1),
        (&[("page", "3"), ("page_size", "1"), ("sort", "stats.rate")], "Orders", 4),
    ] {
        let pairs: Vec<_> = query.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        let count = Arc::new(AtomicUsize::new(0));
        let rows = Rows::of(items().into_iter().map(|item| Counted(item, Arc::clone(&count))));
        let page = parsed(ListQuery::new(pairs, false).unwrap().shape(rows, &[]).unwrap());
        assert_eq!((names(&page), count.load(Relaxed)), (vec![wanted], shown), "{query:?}");
        assert_eq!(page["total_count"], 3);
    }
}

#[test]
fn unpaginated_list_is_a_plain_array() {
    assert_eq!(shaped(&[]).unwrap(), Value::Array(items()));
}

#[test]
fn page_includes_counts_and_position() {
    let page = shaped(&[("page", "2"), ("page_size", "2"), ("pagination", "true")]).unwrap();
    assert_eq!(names(&page), ["reorder"]);
    for (key, n) in [
        ("total_count", 3),
        ("item_count", 1),
        ("filtered_count", 3),
        ("page", 2),
        ("page_size", 2),
        ("page_count", 2),
    ] {
        assert_eq!(page[key], n, "{key}");
    }
}

#[test]
fn name_filter_is_case_insensitive_substring_or_regex() {
    let filtered =
        |name, regex| shaped(&[("page", "1"), ("name", name), ("use_regex", regex)]).unwrap();
    assert_eq!(names(&filtered("ORDER", "false")), ["Orders", "reorder"]);
    assert_eq!(names(&filtered("^order", "true")), ["Orders"]);
    let none = filtered("nothing", "false");
    assert_eq!([&none["page_count"], &none["filtered_count"]], [0, 0]);
    let none = shaped(&[("page", "1"), ("name", "("), ("use_regex", "true")]).unwrap();
    assert_eq!(none["filtered_count"], 0);
}

#[test]
fn invalid_pages_are_rejected() {
    let error = shaped(&[("page", "9")]).unwrap_err();
    let reason = "Page out of range, page: 9 page size: 100, len: 3";
    assert_eq!(error, ApiError::bad("page_out_of_range", reason));
    for query in [
        [("page", "0"), ("x", "")],
        [("page", "x"), ("x", "")],
        [("page", "1"), ("page_size", "501")],
    ] {
        assert!(shaped(&query).is_err(), "{query:?}");
    }
}

#[test]
fn lists_are_sorted_by_dotted_columns() {
    let sorted = |column, reverse| shaped(&[("sort", column), ("sort_reverse", reverse)]).unwrap();
    assert_eq!(names(&sorted("messages", "false")), ["audit", "reorder", "Orders"]);
    assert_eq!(names(&sorted("stats.rate", "true")), ["Orders", "audit", "reorder"]);
}

#[test]
fn columns_keep_their_nesting() {
    let reduced = shaped(&[("columns", "name,stats.n,absent.x")]).unwrap();
    assert_eq!(reduced[1], json!({"name": "audit", "stats": {"n": 2}}));
    assert_eq!(reduced[2], json!({"name": "reorder"}));
}

#[test]
fn columns_project_arrays_and_keep_arguments_whole() {
    let item = json!({"details": [{"tag": "a", "n": 1}, {"tag": "b"}], "arguments": {"x": 1}});
    let pairs = vec![("columns".to_owned(), "details.tag,arguments.y".to_owned())];
    let reduced = ListQuery::new(pairs, false).unwrap().columns.project(item);
    assert_eq!(reduced, json!({"details": [{"tag": "a"}, {"tag": "b"}], "arguments": {"x": 1}}));
}

#[test]
fn merged_page_equals_single_node_page() {
    let all: Vec<Value> = (0..40)
        .map(|n| json!({"name": format!("q{:02}", n * 7 % 40), "vhost": "/", "messages": n % 9}))
        .collect();
    for query in [
        &[("page", "2"), ("page_size", "5")][..],
        &[("page", "3"), ("page_size", "7"), ("sort", "messages"), ("sort_reverse", "true")],
        &[("page", "1"), ("page_size", "5"), ("name", "q1"), ("columns", "name")],
        &[("sort", "name"), ("columns", "messages")],
    ] {
        let parse = |text: &str| -> Vec<(String, String)> {
            let uri = format!("/x?{text}").parse().unwrap();
            let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(&uri).unwrap();
            pairs
        };
        let pairs: Vec<_> = query.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        let query = ListQuery::new(pairs, false).unwrap();
        let part_of = |items: &[Value]| {
            let part = ListQuery::new(parse(&query.peer_query()), true).unwrap();
            written(part.shape(items.iter().cloned().collect(), &[]).unwrap())
        };
        let parts = [part_of(&all[10..25]), part_of(&all[25..])];
        let joined = parsed(query.shape(all[..10].iter().cloned().collect(), &parts).unwrap());
        let one = parsed(query.shape(all.iter().cloned().collect(), &[]).unwrap());
        assert_eq!(joined, one, "{query:?}");
    }
}
