//! Finds the fields that a response lacks or that differ from the recording. Extra fields are
//! allowed, because tools ignore fields that they do not know.

use serde_json::Value;

use super::mask::type_of;
use super::table::Response;

/// A mismatch at one location in a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    /// The JSON path, such as `[0].message_stats.publish`, or `status`.
    pub(super) location: String,
    pub(super) what: String,
}

/// Returns all differences.
pub(super) fn compare(recorded: &Response, response: &Response) -> Vec<Difference> {
    let mut found = Vec::new();
    // If RabbitMQ returned an internal error, any status below 500 passes.
    if recorded.status == 500 && response.status < 500 {
        return found;
    }
    if recorded.status != response.status {
        let what = format!("{} instead of {}: {}", response.status, recorded.status, response.body);
        found.push(Difference { location: "status".to_owned(), what });
        return found;
    }
    values(&recorded.body, &response.body, String::new(), &mut found);
    found
}

fn values(recorded: &Value, response: &Value, location: String, found: &mut Vec<Difference>) {
    match (recorded, response) {
        (Value::Object(recorded), Value::Object(response)) => {
            for (key, expected) in recorded {
                let location =
                    if location.is_empty() { key.clone() } else { format!("{location}.{key}") };
                match response.get(key) {
                    Some(value) => values(expected, value, location, found),
                    None => found.push(Difference { location, what: "missing".to_owned() }),
                }
            }
        }
        (Value::Array(recorded), Value::Array(response)) => {
            if recorded.len() != response.len() {
                let what = format!("{} elements instead of {}", response.len(), recorded.len());
                found.push(Difference { location, what });
                return;
            }
            for (n, (expected, value)) in recorded.iter().zip(response).enumerate() {
                values(expected, value, format!("{location}[{n}]"), found);
            }
        }
        _ if same(recorded, response) => {}
        _ => found.push(Difference { location, what: format!("{response} instead of {recorded}") }),
    }
}

fn same(recorded: &Value, response: &Value) -> bool {
    let numbers = recorded.as_f64().zip(response.as_f64());
    recorded == response
        || *recorded == type_of(response)
        || numbers.is_some_and(|(a, b)| a.total_cmp(&b).is_eq())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn missing_and_changed_fields_differ_but_extra_fields_do_not() {
        let of = |body: Value| Response { status: 200, body };
        let recorded = of(json!({"a": 1, "b": "<number>", "c": [{"d": 1}], "e": 0}));
        let matching = of(json!({"a": 1, "b": 7, "c": [{"d": 1, "x": 2}], "e": 0.0, "z": 1}));
        assert_eq!(compare(&recorded, &matching), []);
        let differing = of(json!({"a": 2, "b": "7", "c": [{}]}));
        let locations: Vec<_> =
            compare(&recorded, &differing).into_iter().map(|one| one.location).collect();
        assert_eq!(locations, ["a", "b", "c[0].d", "e"]);
        let other = Response { status: 404, body: Value::Null };
        assert_eq!(compare(&recorded, &other).len(), 1);
    }
}
