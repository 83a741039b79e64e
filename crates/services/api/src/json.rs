//! Converts the types to JSON, and reads them from the JSON of any broker.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// A JSON object with keys that users choose, such as `arguments`.
pub type Object = Map<String, Value>;

/// Converts a request or a response to JSON.
///
/// # Panics
/// Panics on a map whose keys are not strings, which no type of this crate has.
#[expect(clippy::expect_used, reason = "see above")]
pub fn to_json(value: &impl Serialize) -> Value {
    serde_json::to_value(value).expect("the keys are strings")
}

/// Reads a response. Unknown fields are ignored, and a field that is absent or has another type
/// gets its default: RabbitMQ writes `[]` for an empty object, and a word for an unknown number.
pub fn read<T: DeserializeOwned + Default>(response: &Value) -> T {
    if !response.is_object() {
        return T::default();
    }
    let parse = |value: &Value| T::deserialize(value).ok();
    let repaired = || parse(&fitting_part(response, &|part| parse(&part).is_some())?);
    parse(response).or_else(repaired).unwrap_or_default()
}

/// Like [`read`], for each item of a list. Any other value has no items.
pub fn read_list<T: DeserializeOwned + Default>(response: &Value) -> Vec<T> {
    response.as_array().into_iter().flatten().map(read).collect()
}

/// Returns a value without the fields and items that `fits` refuses when each stands alone.
fn fitting_part(value: &Value, fits: &dyn Fn(Value) -> bool) -> Option<Value> {
    match value {
        _ if fits(value.clone()) => Some(value.clone()),
        Value::Object(fields) if fits(Object::new().into()) => {
            let field = |(key, value): (&String, &Value)| {
                let fits_here = |part| fits(Value::from_iter([(key.clone(), part)]));
                Some((key.clone(), fitting_part(value, &fits_here)?))
            };
            Some(fields.iter().filter_map(field).collect())
        }
        Value::Array(items) if fits(Value::Array(Vec::new())) => {
            let fits_here = |part| fits(Value::Array(vec![part]));
            Some(items.iter().filter_map(|item| fitting_part(item, &fits_here)).collect())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Imported, Node, Overview, Queue, User, Words};
    use serde_json::json;

    #[test]
    fn field_of_another_type_costs_only_that_field() {
        let queue: Queue = read(&json!({
            "name": "q", "messages": 3, "messages_ready": "", "arguments": [], "durable": null,
            "unknown": 1, "message_stats": {"publish": 2, "ack": "undefined"},
        }));
        assert_eq!((&*queue.name, queue.messages, queue.messages_ready), ("q", Some(3), None));
        let stats = queue.message_stats.unwrap();
        assert_eq!((stats.publish, stats.ack), (Some(2), None));
    }

    #[test]
    fn list_items_and_flattened_fields_are_repaired_too() {
        let listeners = json!([{"port": 5672, "socket_opts": []}, {"port": 15672}]);
        let overview: Overview = read(&json!({"listeners": listeners}));
        let ports: Vec<_> = overview.listeners.iter().flatten().map(|it| it.port).collect();
        assert_eq!(ports, [5672, 15672]);
        let node: Node = read(&json!({"mem_used": 7, "io_read_avg_time": 0.5, "queue_created": 2}));
        assert_eq!((node.mem_used, node.churn.queue_created), (7, 2));
    }

    #[test]
    fn tags_of_rabbitmq_3_8_are_kept() {
        let user: User = read(&json!({"tags": "administrator,x"}));
        assert_eq!(user.tags.joined(), Words::Text("administrator,x".to_owned()));
    }

    #[test]
    fn response_that_is_no_object_confirms_nothing() {
        for response in [json!([3]), json!("<html>"), Value::Null] {
            assert_eq!(read::<Imported>(&response).put, 0);
        }
    }
}
