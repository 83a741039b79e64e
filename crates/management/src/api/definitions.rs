//! `/definitions`: exports the topology as one JSON document. The `import` module applies such a
//! document.

mod import;

use super::{ApiResult, App, no_content, reply};
use crate::body::Fields;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderValue, header};
use import::{DryRun, import_document};
use leveret_engine::auth::User;
use leveret_engine::command::Destination;
use leveret_engine::topology::{Binding, Topology, Vhost};
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// The `download` query parameter: the file name that a browser saves the export under.
#[derive(Deserialize)]
pub(super) struct Download {
    download: Option<String>,
}

impl Download {
    // rabbitmq: seen with 3.10 and 4.3
    fn reply(&self, document: Value) -> ApiResult {
        let mut response = reply(document)?;
        let name = self.download.as_ref().map(|name| format!("attachment; filename={name}"));
        if let Some(Ok(name)) = name.map(HeaderValue::try_from) {
            response.headers_mut().insert(header::CONTENT_DISPOSITION, name);
        }
        Ok(response)
    }
}

pub(super) async fn export(
    State(app): State<App>,
    Query(download): Query<Download>,
    caller: Caller,
) -> ApiResult {
    caller.require_administrator()?;
    let version = app.node.product_version();
    let cluster = app.node.cluster_name();
    download.reply(app.read(|topology| export_all(topology, version, &cluster)))
}

pub(super) async fn export_vhost(
    State(app): State<App>,
    Path(name): Path<String>,
    Query(download): Query<Download>,
    caller: Caller,
) -> ApiResult {
    caller.require_administrator()?;
    let version = app.node.product_version();
    let found = app.read(|topology| {
        topology.vhost(&name).map(|vhost| {
            let mut document = header_fields(version, "single_virtual_host");
            let explanation = format!("Definitions of virtual host '{name}'");
            document.insert("explanation".to_owned(), json!(explanation));
            document.insert("original_vhost_name".to_owned(), json!(name));
            document.extend(vhost_fields(vhost));
            insert_objects(topology, &[vhost], &mut document);
            strip_vhost(&mut document);
            document
        })
    });
    let found = found.ok_or_else(|| ApiError::bad_request("vhost_not_found"))?;
    download.reply(Value::Object(found))
}

fn header_fields(version: &str, format: &str) -> Map<String, Value> {
    let Value::Object(header_fields) = json!({
        "rabbit_version": version,
        "rabbitmq_version": version,
        "product_name": "RabbitMQ",
        "product_version": version,
        "rabbitmq_definition_format": format,
    }) else {
        return Map::new();
    };
    header_fields
}

fn export_all(topology: &Topology, version: &str, cluster: &str) -> Value {
    let mut document = header_fields(version, "cluster");
    let mut put = |key: &str, value: Vec<Value>| {
        document.insert(key.to_owned(), Value::Array(value));
    };
    put("users", topology.users().map(super::users::to_json).collect());
    put("vhosts", topology.vhosts().map(vhost_json).collect());
    let permissions = topology.permissions().map(|p| super::permissions::to_json(&p.spec()));
    put("permissions", permissions.collect());
    let topics = topology.vhosts().flat_map(|vhost| vhost.topic_permissions());
    let topics = topics.map(|p| super::permissions::topic_json(&p.spec));
    put("topic_permissions", topics.collect());
    // rabbitmq: internal global parameters are not exported
    let mut globals = super::parameters::all_globals(topology);
    globals.retain(|global| !global["name"].as_str().is_some_and(|n| n.starts_with("internal")));
    put("global_parameters", globals);
    document.insert("original_cluster_name".to_owned(), json!(cluster));
    let explanation = format!("Definitions of cluster '{cluster}'");
    document.insert("explanation".to_owned(), json!(explanation));
    let vhosts: Vec<&Vhost> = topology.vhosts().collect();
    insert_objects(topology, &vhosts, &mut document);
    Value::Object(document)
}

fn vhost_json(vhost: &Vhost) -> Value {
    let mut shown = vhost_fields(vhost);
    shown.insert("name".to_owned(), json!(&**vhost.name()));
    Value::Object(shown)
}

/// Returns the exported fields of a vhost, except its name.
fn vhost_fields(vhost: &Vhost) -> Map<String, Value> {
    let info = vhost.info();
    let tags: Vec<&str> = info.tags.iter().map(|tag| &**tag).collect();
    let kind = info.default_queue_type.unwrap_or_default().name();
    let mut vhost_fields = Map::new();
    // Older importers read the description and tags outside `metadata`.
    let metadata =
        json!({"description": &*info.description, "tags": tags, "default_queue_type": kind});
    vhost_fields.insert("description".to_owned(), json!(&*info.description));
    vhost_fields.insert("tags".to_owned(), json!(tags));
    vhost_fields.insert("metadata".to_owned(), metadata);
    vhost_fields.insert("limits".to_owned(), Value::Object(super::limits::of_vhost(vhost)));
    vhost_fields
}

/// Adds the parameters, policies, queues, exchanges and bindings of the vhosts to `document`.
fn insert_objects(topology: &Topology, vhosts: &[&Vhost], document: &mut Map<String, Value>) {
    let mut put = |key: &str, value: Vec<Value>| {
        document.insert(key.to_owned(), Value::Array(value));
    };
    let parameters =
        vhosts.iter().flat_map(|vhost| super::parameters::of_vhost(topology, vhost.name()));
    put("parameters", parameters.collect());
    let policies = vhosts.iter().flat_map(|vhost| vhost.policies());
    put("policies", policies.map(|policy| super::policies::to_json(policy)).collect());
    let queues = vhosts.iter().flat_map(|vhost| vhost.queues());
    put(
        "queues",
        queues
            .filter(|queue| queue.exclusive_owner.is_none() && !queue.is_backing_queue())
            .map(|queue| {
                json!({
                    "name": &*queue.name,
                    "vhost": &*queue.vhost,
                    "durable": queue.durable,
                    "auto_delete": queue.auto_delete,
                    "arguments": json::table(&queue.display_arguments()),
                    "type": queue.kind.name(),
                })
            })
            .collect(),
    );
    let exchanges = vhosts.iter().flat_map(|vhost| vhost.exchanges());
    // rabbitmq: as 3.10. 4.3 omits internal exchanges, and then rejects its own export because of
    // the bindings to them.
    let own = exchanges.filter(|exchange| !is_reserved(&exchange.name));
    put(
        "exchanges",
        own.map(|exchange| {
            json!({
                "name": &*exchange.name,
                "vhost": &*exchange.vhost,
                "type": exchange.kind.name(),
                "durable": exchange.durable,
                "auto_delete": exchange.auto_delete,
                "internal": exchange.internal,
                "arguments": json::table(&exchange.arguments),
            })
        })
        .collect(),
    );
    put("bindings", vhosts.iter().flat_map(|vhost| bindings(vhost)).collect());
}

fn bindings(vhost: &Vhost) -> Vec<Value> {
    let exported = vhost.bindings().filter(|binding| !binds_exclusive_queue(vhost, binding));
    let shown = exported.map(|binding| {
        let mut shown = super::bindings::to_json(vhost.name(), &binding);
        if let Some(fields) = shown.as_object_mut() {
            fields.shift_remove("properties_key");
        }
        shown
    });
    shown.collect()
}

fn binds_exclusive_queue(vhost: &Vhost, binding: &Binding) -> bool {
    let Destination::Queue(name) = &binding.destination else { return false };
    vhost.queue(name).is_some_and(|queue| queue.exclusive_owner.is_some())
}

fn is_reserved(name: &str) -> bool {
    name.is_empty() || name.starts_with("amq.")
}

/// Removes the `vhost` field from every entry, as a single-vhost export requires.
fn strip_vhost(document: &mut Map<String, Value>) {
    for entries in document.values_mut().filter_map(Value::as_array_mut) {
        for entry in entries.iter_mut().filter_map(Value::as_object_mut) {
            entry.shift_remove("vhost");
        }
    }
}

pub(super) async fn import(
    State(app): State<App>,
    caller: Caller,
    fields: Result<Fields, ApiError>,
) -> ApiResult {
    caller.require_administrator()?;
    let fields = fields.map_err(map_parse_error)?;
    import_document(&app, caller.user(), None, fields).await?;
    no_content()
}

/// Replaces the `not_json` error with the text that RabbitMQ uses for definitions.
fn map_parse_error(error: ApiError) -> ApiError {
    if error == ApiError::not_json() {
        ApiError::bad_request("failed_to_parse_json")
    } else {
        error
    }
}

/// Imports a definitions document as the broker's built-in operator account.
///
/// # Errors
/// Returns a human-readable description of the problem.
pub(crate) async fn import_bytes(app: &App, document: &[u8]) -> Result<(), String> {
    let document = Fields::parse(document).map_err(|error| error.reason())?;
    let imported = import_document(app, &User::operator().into(), None, document).await;
    imported.map_err(|error| error.reason())
}

/// Applies a definitions document to `topology` without affecting any broker, and returns the
/// result.
///
/// # Errors
/// Returns a human-readable description of the first problem in the document.
pub fn dry_run_definitions(topology: Topology, document: &[u8]) -> Result<Topology, String> {
    let mut dry_run = DryRun::new(topology, User::operator().into(), None, None);
    let sections = Fields::parse(document).and_then(|document| dry_run.run(&document));
    sections.map(|_| dry_run.into_topology()).map_err(|error| error.reason())
}

pub(super) async fn import_vhost(
    State(app): State<App>,
    Path(vhost): Path<String>,
    caller: Caller,
    fields: Result<Fields, ApiError>,
) -> ApiResult {
    caller.require_administrator()?;
    let fields = fields.map_err(map_parse_error)?;
    app.read_vhost(&caller, &vhost, |_| ()).map_err(|error| error.or_missing("vhost_not_found"))?;
    import_document(&app, caller.user(), Some(&vhost), fields).await?;
    no_content()
}
