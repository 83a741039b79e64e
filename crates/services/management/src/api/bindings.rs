//! `/bindings`, and the bindings of one queue or exchange.
//!
//! A binding is identified by its `properties_key`: the routing key, followed by a hash of the
//! arguments if there are any.

use super::{ApiResult, App, Request, lookup, no_content};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::list::{Key, Rows};
use crate::sort;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use leveret_api as api;
use leveret_model::command::{BindingSpec, Command, Destination};
use leveret_model::topology::{Binding, SharedBinding, Topology, Vhost};
use leveret_model::view::Table;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::sync::Arc;

/// Characters that are percent-encoded in a properties key.
const KEY_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Characters that are percent-encoded in the segments of a binding's location. `~` stays,
/// because tools read the properties key back from there.
// rabbitmq: seen with 3.10 and 4.3
const PATH_ESCAPES: &AsciiSet = &KEY_ESCAPES.remove(b'~');

/// Returns the properties key of a binding, which is `~` if it has no routing key and no arguments.
// rabbitmq: rabbit_mgmt_format pack_binding_props
fn properties_key(binding: &Binding) -> String {
    let key = String::from_utf8_lossy(&binding.key);
    let quoted = utf8_percent_encode(&key, KEY_ESCAPES).to_string().replace("%20", "+");
    match (quoted.as_str(), binding.arguments.is_empty()) {
        ("", true) => "~".to_owned(),
        (_, true) => quoted,
        (_, false) => format!("{quoted}~{}", arguments_hash(&binding.arguments)),
    }
}

/// Returns a stable 32-bit hash of the arguments (FNV-1a over their JSON).
fn arguments_hash(arguments: &Table) -> String {
    let text = api::to_json(&json::table(arguments)).to_string();
    let hash = text
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    URL_SAFE_NO_PAD.encode(hash.to_be_bytes())
}

/// Returns the binding that a path segment identifies. Some tools send the unencoded routing key,
/// which counts only if it is not the properties key of another binding.
fn identified_by<'a>(bindings: &'a [Binding], segment: &str) -> Option<&'a Binding> {
    let has_key = |it: &&Binding| it.arguments.is_empty() && *it.key == *segment.as_bytes();
    let exact = bindings.iter().find(|binding| properties_key(binding) == segment);
    exact.or_else(|| bindings.iter().find(has_key))
}

pub(super) fn to_api(vhost: &str, binding: &Binding) -> api::Binding {
    let kind = match binding.destination {
        Destination::Exchange(_) => "exchange",
        Destination::Queue(_) => "queue",
    };
    api::Binding {
        source: binding.source.to_string(),
        vhost: Some(vhost.to_owned()),
        destination: binding.destination.name().to_string(),
        destination_type: kind.to_owned(),
        routing_key: String::from_utf8_lossy(&binding.key).into_owned(),
        arguments: json::table(&binding.arguments),
        properties_key: Some(properties_key(binding)),
    }
}

/// Returns the bindings of the default exchange.
fn implicit(vhost: &Vhost) -> impl Iterator<Item = SharedBinding> {
    vhost.queues().map(|queue| SharedBinding::implicit(&queue.name))
}

/// Returns all bindings of a vhost, starting with those of the default exchange.
fn of_vhost(vhost: &Vhost) -> Rows {
    rows(vhost, implicit(vhost).chain(vhost.shared_bindings()))
}

/// Returns the bindings to a destination. A queue name always has its implicit binding, even if the
/// queue does not exist.
// rabbitmq: rabbit_binding list_for_destination
fn bindings_to(vhost: &Vhost, destination: &Destination) -> impl Iterator<Item = SharedBinding> {
    let implicit = match destination {
        Destination::Exchange(_) => None,
        Destination::Queue(name) => Some(SharedBinding::implicit(name)),
    };
    implicit.into_iter().chain(vhost.shared_bindings_to(destination))
}

/// Lists the bindings that `pick` selects from a vhost. A vhost that does not exist yields an empty
/// list.
// rabbitmq: seen with 3.10 and 4.3
async fn reply_with(
    request: Request,
    vhost: String,
    pick: impl FnOnce(&Vhost) -> Rows + Send + 'static,
) -> ApiResult {
    let Request { app, caller, query, .. } = request;
    let exists = app.read(|topology| match topology.vhost(&vhost) {
        Some(_) => caller.check_objects_visible(topology, &vhost).map(|()| true),
        None => Ok(false),
    })?;
    let select = move |topology: &Topology| {
        let found = if exists { topology.vhost(&vhost) } else { None };
        found.map(pick).unwrap_or_default()
    };
    query.reply(move |_| app.read(select)).await
}

/// Returns bindings of a vhost as list items.
fn rows(vhost: &Vhost, bindings: impl Iterator<Item = SharedBinding>) -> Rows {
    let vhost = Arc::clone(vhost.name());
    Rows::lazy(bindings, |_| Key::default(), move |it| to_api(&vhost, &it.clone().decode()))
}

pub(super) async fn list(request: Request) -> ApiResult {
    let Request { app, caller, query, .. } = request;
    let select = move |topology: &Topology| {
        let mut all = Rows::default();
        for vhost in
            topology.vhosts().filter(|vhost| caller.can_list_objects(topology, vhost.name()))
        {
            all.append(of_vhost(vhost));
        }
        all
    };
    query.reply(move |_| app.read(select)).await
}

pub(super) async fn list_in(request: Request) -> ApiResult {
    let [vhost] = request.path();
    request.app.check_vhost_access(&request.caller, &vhost)?;
    reply_with(request, vhost, of_vhost).await
}

pub(super) async fn from_exchange(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    reply_with(request, vhost, move |vhost| match super::exchange_name(&name) {
        "" => rows(vhost, implicit(vhost)),
        name => rows(vhost, vhost.shared_bindings_from(name)),
    })
    .await
}

pub(super) async fn to_exchange(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let destination = Destination::Exchange(super::exchange_name(&name).into());
    reply_with(request, vhost, move |vhost| rows(vhost, bindings_to(vhost, &destination))).await
}

pub(super) async fn to_queue(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let destination = Destination::Queue(name.into());
    reply_with(request, vhost, move |vhost| rows(vhost, bindings_to(vhost, &destination))).await
}

/// Parses the source and destination of `/bindings/V/e/S/q|e/D` without checking that they exist.
fn ends(source: &str, kind: &str, destination: &str) -> Result<(String, Destination), ApiError> {
    let destination = match kind {
        "q" => Destination::Queue(destination.into()),
        "e" => Destination::Exchange(super::exchange_name(destination).into()),
        _ => return Err(ApiError::not_found()),
    };
    Ok((super::exchange_name(source).to_owned(), destination))
}

pub(super) async fn between(request: Request) -> ApiResult {
    let [vhost, source, kind, destination] = request.path();
    let (source, destination) = ends(&source, &kind, &destination)?;
    reply_with(request, vhost, move |vhost| {
        rows(vhost, bindings_to(vhost, &destination).filter(|it| *it.source == *source))
    })
    .await
}

pub(super) async fn post(request: Request) -> ApiResult {
    let [vhost, source, kind, destination] = request.path();
    let Request { app, caller, body, .. } = request;
    let last_segment = utf8_percent_encode(&destination, PATH_ESCAPES).to_string();
    let (source, destination) = ends(&source, &kind, &destination)?;
    // The permission for the routing key is checked once the body is read.
    app.read(|topology| caller.check_target_vhost(topology, &vhost))?;
    let user = caller.user();
    let permitted = || app.read(|it| it.authorise_bind_ends(user, &vhost, &source, &destination));
    caller.authorize(permitted).await?;
    let fields = body.fields().await?;
    fields.reject_null_arguments()?;
    let binding = Binding {
        source: source.into(),
        destination,
        key: fields.text("routing_key")?.unwrap_or_default().as_bytes().into(),
        arguments: sorted(fields.arguments()?),
        durable: false,
    };
    let key = properties_key(&binding);
    let spec = spec(&vhost, binding);
    caller.authorize(|| authorise(&app, &caller, &spec)).await?;
    app.propose(&caller, Command::Bind(spec)).await?;
    // rabbitmq: the location is relative to the request, and tools take its second segment
    let location = format!("{last_segment}/{}", utf8_percent_encode(&key, PATH_ESCAPES));
    Ok((StatusCode::CREATED, [(header::LOCATION, location.into_bytes())]).into_response())
}

/// Sorts arguments by key, as the topology stores them, so that the hash matches.
fn sorted(mut arguments: Table) -> Table {
    sort::by(&mut arguments.0, |(a, _), (b, _)| a.cmp(b));
    arguments
}

fn spec(vhost: &str, binding: Binding) -> BindingSpec {
    BindingSpec {
        vhost: vhost.into(),
        source: binding.source,
        destination: binding.destination,
        key: binding.key,
        arguments: binding.arguments,
    }
}

/// Checks the permissions that AMQP requires to bind or unbind, and that both ends are usable.
fn authorise(app: &App, caller: &Caller, spec: &BindingSpec) -> Result<(), ApiError> {
    app.read(|topology| {
        caller.check_target_vhost(topology, &spec.vhost)?;
        topology.authorise_bind(caller.user(), spec)?;
        check_ends(topology, spec)
    })
}

/// Fails with RabbitMQ's 404 text if the source or the destination does not exist, and with 400 if
/// the destination is an exclusive queue.
fn check_ends(topology: &Topology, spec: &BindingSpec) -> Result<(), ApiError> {
    let vhost = &spec.vhost;
    let exchange = |name: &str| match topology.vhost(vhost).and_then(|vhost| vhost.exchange(name)) {
        Some(_) => Ok(()),
        None => Err(ApiError::missing(format!("no exchange '{name}' in vhost '{vhost}'"))),
    };
    exchange(&spec.source)?;
    match &spec.destination {
        Destination::Exchange(name) => exchange(name),
        Destination::Queue(name) => match topology.queue(vhost, name) {
            Some(queue) => lookup::check_not_exclusive(queue),
            None => Err(ApiError::missing(format!("no queue '{name}' in vhost '{vhost}'"))),
        },
    }
}

/// Returns the vhost and the binding of `/bindings/V/e/S/q|e/D/PROPERTIES`.
fn find(request: &Request) -> Result<(String, Binding), ApiError> {
    let [vhost, source, kind, destination, properties] = request.path();
    let (source, destination) = ends(&source, &kind, &destination)?;
    let found = request.app.read_vhost(&request.caller, &vhost, |topology| {
        let incoming = bindings_to(topology.vhost(&vhost)?, &destination);
        let between = incoming.filter(|binding| *binding.source == *source);
        let all = Vec::from_iter(between.map(SharedBinding::decode));
        identified_by(&all, &properties).cloned()
    })?;
    Ok((vhost, found.ok_or_else(ApiError::not_found)?))
}

pub(super) async fn one(request: Request) -> ApiResult {
    let (vhost, binding) = find(&request)?;
    request.query.reply_one(&to_api(&vhost, &binding))
}

pub(super) async fn delete(request: Request) -> ApiResult {
    let Request { app, caller, .. } = &request;
    let (vhost, binding) = find(&request)?;
    let spec = spec(&vhost, binding);
    caller.authorize(|| authorise(app, caller, &spec)).await?;
    app.propose(caller, Command::Unbind(spec)).await?;
    no_content()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn binding(key: &str, arguments: Value) -> Binding {
        let Value::Object(fields) = &arguments else { unreachable!() };
        Binding {
            source: "x".into(),
            destination: Destination::Queue("q".into()),
            key: key.as_bytes().into(),
            arguments: json::to_table(fields),
            durable: true,
        }
    }

    #[test]
    fn properties_keys_match_rabbitmq() {
        for (key, shown) in [
            ("", "~"),
            ("a.b", "a.b"),
            ("a.#", "a.%23"),
            ("a b/c", "a+b%2Fc"),
            ("til~de", "til%7Ede"),
        ] {
            assert_eq!(properties_key(&binding(key, json!({}))), shown);
        }
    }

    #[test]
    fn properties_key_has_stable_hash_of_arguments() {
        let one = properties_key(&binding("k", json!({"x-match": "all"})));
        assert!(one.starts_with("k~") && one.len() == 8, "{one}");
        assert_eq!(one, properties_key(&binding("k", json!({"x-match": "all"}))));
        assert_ne!(one, properties_key(&binding("k", json!({"x-match": "any"}))));
    }

    #[test]
    fn unencoded_key_identifies_binding_without_arguments() {
        assert!(identified_by(&[binding("a.#", json!({}))], "a.#").is_some());
        assert!(identified_by(&[binding("a.#", json!({}))], "a.%23").is_some());
        assert!(identified_by(&[binding("a.#", json!({"n": 1}))], "a.#").is_none());
    }

    #[test]
    fn properties_key_takes_precedence_over_another_bindings_routing_key() {
        let all = ["a+b", "a b", "~", ""].map(|key| binding(key, json!({})));
        for wanted in &all {
            assert_eq!(identified_by(&all, &properties_key(wanted)).unwrap().key, wanted.key);
        }
    }
}
