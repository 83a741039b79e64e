//! `/leveret/exchanges/VHOST/NAME/route`: shows where a message would go, without publishing it.
//!
//! Every node has the whole topology, so none is asked. The result shows no more than the list of
//! bindings does, and needs the same access.

use crate::api::messages::properties;
use crate::api::workbench::SCANNING;
use crate::api::{ApiResult, Request, lookup, reply};
use crate::error::ApiError;
use crate::json;
use leveret_api::{self as api, RouteParameters};
use leveret_model::limits::NAME_BYTES_MAX;
use leveret_model::topology::route_test::{Hop, NearMiss, RouteReport, RouteTest, TestedBinding};
use leveret_model::view::{Properties, TableView, ValueView};
use leveret_model::{Destination, Routable};
use serde_json::Value;

/// The most queues that a response names.
const QUEUES_MAX: usize = 1000;

/// The most routing keys of a tested message, with those of `CC` and `BCC`.
const KEYS_MAX: usize = 100;

pub(in crate::api) async fn get(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let exchange = lookup::exchange(&request.app, &request.caller, &vhost, &name)?;
    let query = request.parse_query()?;
    let work = move || {
        let properties = encode_properties(&query)?;
        let headers = Properties::new(&properties).headers();
        let keys = routing_keys(&query.routing_key, headers)?;
        let message = Routable { routing_keys: &keys, headers, properties: &properties };
        let test =
            request.app.read(|it| RouteTest::start(it.vhost(&vhost)?, &exchange.name, &message));
        Ok(to_api(&test.ok_or_else(ApiError::not_found)?.explain(&message)))
    };
    reply(SCANNING.run(work).await?)
}

fn encode_properties(query: &RouteParameters) -> Result<Vec<u8>, ApiError> {
    let parse = |key: &str, text: Option<&str>| {
        let invalid = |_| ApiError::bad_request(format!("{key} is not a JSON object"));
        text.map(serde_json::from_str::<api::Object>).transpose().map_err(invalid)
    };
    let mut all = parse("properties", query.properties.as_deref())?.unwrap_or_default();
    if let Some(headers) = parse("headers", query.headers.as_deref())? {
        all.insert("headers".to_owned(), headers.into());
    }
    // The two bytes are the flags of a message without properties.
    Ok(properties::edit(&[0, 0], &Value::Object(all))?)
}

/// Returns the routing key, followed by the keys of `CC` and `BCC`.
fn routing_keys<'a>(
    first: &'a str,
    headers: Option<TableView<'a>>,
) -> Result<Vec<&'a [u8]>, ApiError> {
    let mut keys = vec![first.as_bytes()];
    for name in ["CC", "BCC"] {
        match headers.and_then(|headers| headers.get(name)) {
            None => {}
            Some(ValueView::Array(items)) => {
                keys.extend(items.iter().flatten().filter_map(ValueView::as_bytes));
            }
            Some(_) => return Err(ApiError::bad_request(format!("{name} is not an array"))),
        }
    }
    if keys.len() > KEYS_MAX || keys.iter().any(|key| key.len() > NAME_BYTES_MAX) {
        let reason =
            format!("a test takes {KEYS_MAX} routing keys of {NAME_BYTES_MAX} bytes at most");
        return Err(ApiError::bad_request(reason));
    }
    Ok(keys)
}

fn to_api(report: &RouteReport) -> api::RouteTest {
    api::RouteTest {
        queues: json::strings(report.queues.iter().take(QUEUES_MAX)),
        queue_count: report.queues.len() as u64,
        exchanges: report.hops.iter().map(hop_to_api).collect(),
        exchange_count: report.n_exchanges as u64,
    }
}

fn hop_to_api(hop: &Hop) -> api::RouteHop {
    let near_misses = hop.near_misses.iter().map(|(it, miss)| binding_to_api(it, Some(miss)));
    api::RouteHop {
        name: hop.exchange.name.to_string(),
        kind: hop.exchange.type_name().to_owned(),
        notes: hop.notes.clone(),
        alternate: hop.alternate.as_deref().map(str::to_owned),
        matches: hop.matches.iter().map(|binding| binding_to_api(binding, None)).collect(),
        match_count: hop.n_matches as u64,
        near_misses: near_misses.collect(),
        binding_count: hop.n_bindings as u64,
        compared_count: hop.n_compared as u64,
    }
}

fn binding_to_api(binding: &TestedBinding, miss: Option<&NearMiss>) -> api::TestedBinding {
    let (kind, name) = match &binding.destination {
        Destination::Exchange(name) => ("exchange", name),
        Destination::Queue(name) => ("queue", name),
    };
    api::TestedBinding {
        destination: name.to_string(),
        destination_type: kind.to_owned(),
        routing_key: String::from_utf8_lossy(&binding.key).into_owned(),
        arguments: json::table(&binding.arguments()),
        reason: miss.map(|miss| miss.cause.as_str().to_owned()),
        explanation: miss.map(|miss| miss.text.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn n_keys(routing_key: &str, headers: &Value) -> Result<usize, String> {
        let headers = Some(headers.to_string());
        let given = RouteParameters { routing_key: routing_key.into(), headers, properties: None };
        let properties = encode_properties(&given).map_err(|error| error.reason())?;
        let keys = routing_keys(routing_key, Properties::new(&properties).headers());
        keys.map(|keys| keys.len()).map_err(|error| error.reason())
    }

    #[test]
    fn keys_come_from_cc_and_bcc_and_are_limited() {
        assert_eq!(n_keys("a", &json!({"CC": ["b", 1], "BCC": ["c"]})), Ok(3));
        assert_eq!(n_keys("a", &json!({"CC": "b"})), Err("CC is not an array".into()));
        assert_eq!(n_keys("a", &json!([])), Err("headers is not a JSON object".into()));
        assert!(n_keys("a", &json!({"CC": vec!["b"; KEYS_MAX]})).is_err());
        assert!(n_keys(&"a".repeat(NAME_BYTES_MAX + 1), &json!({})).is_err());
    }
}
