//! Tests of list filtering, sorting, pagination and merging.

use super::*;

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
    ListQuery::new(pairs, PAGE_SIZE_MAX)?.shape(items())
}

fn names(value: &Value) -> Vec<&str> {
    let items = value.as_array().or_else(|| value["items"].as_array()).unwrap();
    items.iter().map(|item| item["name"].as_str().unwrap()).collect()
}

/// A row that counts its conversions to JSON.
struct Counted<'a>(Value, &'a std::cell::Cell<usize>);

impl Row for Counted<'_> {
    fn name(&self) -> Option<&str> {
        self.0.name()
    }

    fn vhost(&self) -> Option<&str> {
        self.0.vhost()
    }

    fn column(&self, column: &str) -> Option<Value> {
        (column != "stats.rate").then(|| self.0.column(column)).flatten()
    }

    fn to_json(&self) -> Value {
        self.1.set(self.1.get() + 1);
        self.0.clone()
    }
}

#[test]
fn converts_only_the_page_unless_sort_column_needs_json() {
    for (query, wanted, shown) in [
        (&[("page", "1"), ("page_size", "1")][..], "Orders", 1),
        (&[("page", "2"), ("page_size", "1"), ("sort", "messages")], "reorder", 1),
        (&[("page", "1"), ("page_size", "1"), ("name", "AUD")], "audit", 1),
        (&[("page", "3"), ("page_size", "1"), ("sort", "stats.rate")], "Orders", 3),
    ] {
        let pairs: Vec<_> = query.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        let count = std::cell::Cell::new(0);
        let rows = items().into_iter().map(|item| Counted(item, &count)).collect();
        let page = ListQuery::new(pairs, PAGE_SIZE_MAX).unwrap().shape(rows).unwrap();
        assert_eq!((names(&page), count.get()), (vec![wanted], shown), "{query:?}");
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
    let reduced = ListQuery::new(pairs, PAGE_SIZE_MAX).unwrap().project_one(&item);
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
        let query = ListQuery::new(pairs, PAGE_SIZE_MAX).unwrap();
        let part_of = |items: &[Value]| {
            let part = ListQuery::new(parse(&query.peer_query()), usize::MAX).unwrap();
            part.shape(items.to_vec()).unwrap()
        };
        let parts = vec![part_of(&all[10..25]), part_of(&all[25..])];
        let joined = query.join(all[..10].to_vec(), parts).unwrap();
        let mut one = query.shape(all.clone()).unwrap();
        if query.sort.is_none() {
            let mut sorted = all.clone();
            sorted.sort_by_key(|item| item["name"].as_str().map(str::to_owned));
            one = query.shape(sorted).unwrap();
        }
        let order = |value: &Value| -> Vec<Value> {
            let items = value.as_array().or_else(|| value["items"].as_array()).unwrap();
            items.iter().map(|item| item.get("messages").unwrap_or(item).clone()).collect()
        };
        // Compare the sort keys, because ties can be in any order.
        assert_eq!(order(&joined), order(&one), "{query:?}");
        assert_eq!(joined.get("filtered_count"), one.get("filtered_count"));
        assert_eq!(joined.get("total_count"), one.get("total_count"));
    }
}
