//! `/definitions`: exports the topology as one JSON document. The `import` module applies such a
//! document.

mod former;
mod import;
mod notes;

use super::{
    ApiResult, App, Request, bindings, exchanges, limits, no_content, parameters, permissions,
    policies, users, vhosts,
};
use crate::body::RequestBody;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::list::{JsonObject, Key, LISTING, Rows};
use axum::body::Bytes;
use axum::http::{HeaderValue, header};
use import::{DryRun, Reporting, import_document};
use leveret_api::{self as api, DefinitionNote, ExportParameters, ImportParameters, ImportedLinks};
use leveret_model::QueueMeta;
use leveret_model::auth::User;
use leveret_model::command::Destination;
use leveret_model::topology::{SharedBinding, Topology, Vhost};
use std::sync::Arc;

/// Streams the document that `export` builds on a blocking thread.
// rabbitmq: seen with 3.10 and 4.3
async fn reply_export(
    query: ExportParameters,
    export: impl FnOnce() -> Result<JsonObject, ApiError> + Send + 'static,
) -> ApiResult {
    let mut response = LISTING.run(|| Ok(export()?.finish().begin())).await?;
    let name = query.download.as_ref().map(|name| format!("attachment; filename={name}"));
    if let Some(Ok(name)) = name.map(|name| HeaderValue::from_bytes(name.as_bytes())) {
        response.headers_mut().insert(header::CONTENT_DISPOSITION, name);
    }
    Ok(response)
}

pub(super) async fn export(request: Request) -> ApiResult {
    let download: ExportParameters = request.parse_query()?;
    let app = request.app;
    let export = move || {
        let version = app.admin.product_version();
        let cluster = app.admin.cluster_name();
        Ok(app.read(|topology| export_all(topology, version, &cluster)))
    };
    reply_export(download, export).await
}

pub(super) async fn export_vhost(request: Request) -> ApiResult {
    let [name] = request.path();
    let download: ExportParameters = request.parse_query()?;
    let export = move || {
        let version = request.app.admin.product_version();
        let found = request.app.read(|topology| Some(export_one(topology.vhost(&name)?, version)));
        found.ok_or_else(|| ApiError::bad_request("vhost_not_found"))
    };
    reply_export(download, export).await
}

fn new_document(version: &str, format: &str) -> JsonObject {
    let mut document = JsonObject::default();
    document.field("rabbit_version", version);
    document.field("rabbitmq_version", version);
    document.field("product_name", "RabbitMQ");
    document.field("product_version", version);
    document.field("rabbitmq_definition_format", format);
    document
}

fn export_one(vhost: &Vhost, version: &str) -> JsonObject {
    let mut document = new_document(version, "single_virtual_host");
    document.field("explanation", format!("Definitions of virtual host '{}'", vhost.name()));
    document.field("original_vhost_name", &**vhost.name());
    document.fields_except(&vhost_definition(vhost), "name");
    for (key, rows) in objects(&[vhost]) {
        document.list(key, without_field(rows, "vhost"));
    }
    document
}

fn export_all(topology: &Topology, version: &str, cluster: &str) -> JsonObject {
    let mut document = new_document(version, "cluster");
    document.list("users", topology.users().map(users::to_api).collect());
    document.list("vhosts", topology.vhosts().map(vhost_definition).collect());
    let permissions = topology.permissions().map(|p| permissions::to_api(p));
    document.list("permissions", permissions.collect());
    let topics = topology.vhosts().flat_map(|vhost| vhost.topic_permissions());
    let topics = topics.map(|p| permissions::topic_to_api(&p.spec));
    document.list("topic_permissions", topics.collect());
    // rabbitmq: internal global parameters are not exported
    let globals =
        parameters::all_globals(topology).filter(|global| !global.name.starts_with("internal"));
    document.list("global_parameters", globals.collect());
    document.field("original_cluster_name", cluster);
    document.field("explanation", format!("Definitions of cluster '{cluster}'"));
    for (key, rows) in objects(&topology.vhosts().collect::<Vec<_>>()) {
        document.list(key, rows);
    }
    document
}

/// Returns the exported fields of a vhost.
fn vhost_definition(vhost: &Vhost) -> api::VhostDefinition {
    let mut metadata = vhosts::metadata(vhost);
    metadata.protected_from_deletion.take_if(|is_protected| !*is_protected);
    api::VhostDefinition {
        description: metadata.description.clone(),
        tags: metadata.tags.clone(),
        metadata,
        limits: limits::of_vhost(vhost).unwrap_or_default(),
        name: Some(vhost.name().to_string()),
    }
}

/// Returns the lists of the parameters, policies, queues, exchanges and bindings of the vhosts.
fn objects(vhosts: &[&Vhost]) -> [(&'static str, Rows); 5] {
    let parameters = vhosts.iter().flat_map(|vhost| parameters::of_vhost(vhost));
    let policies = vhosts.iter().flat_map(|vhost| vhost.policies());
    let queues = vhosts.iter().flat_map(|vhost| vhost.queues());
    let queues = queues.filter(|queue| {
        queue.exclusive_owner.is_none() && !queue.is_backing_queue() && !queue.is_state_stream()
    });
    let former = former::of_vhosts(vhosts);
    let exchanges = vhosts.iter().flat_map(|vhost| vhost.exchanges());
    // rabbitmq: as 3.10. 4.3 omits internal exchanges, and then rejects its own export because of
    // the bindings to them.
    let exchanges = exchanges.filter(|exchange| !is_reserved(&exchange.name));
    let mut bindings = Rows::default();
    for vhost in vhosts {
        let exported = vhost.shared_bindings().filter(|it| !binds_exclusive_queue(vhost, it));
        let name = Arc::clone(vhost.name());
        let convert = move |it: &SharedBinding| api::Binding {
            properties_key: None,
            ..bindings::to_api(&name, &it.clone().decode())
        };
        bindings.append(Rows::lazy(exported, |_| Key::default(), convert));
    }
    [
        ("parameters", parameters.collect()),
        ("policies", policies.map(|policy| policies::to_api(policy)).collect()),
        (
            "queues",
            Rows::lazy(
                queues.cloned(),
                |_| Key::default(),
                move |it| queue_definition(it, &former),
            ),
        ),
        (
            "exchanges",
            Rows::lazy(exchanges.cloned(), |_| Key::default(), |it| exchanges::definition(it)),
        ),
        ("bindings", bindings),
    ]
}

fn queue_definition(queue: &QueueMeta, former: &former::ByQueue) -> api::QueueDefinition {
    api::QueueDefinition {
        name: queue.name.to_string(),
        vhost: Some(queue.vhost.to_string()),
        durable: queue.durable,
        auto_delete: queue.auto_delete,
        arguments: json::table(&queue.display_arguments()),
        kind: queue.kind.name().to_owned(),
        leveret_former_arguments: former.get(&queue.id).cloned().unwrap_or_default(),
    }
}

fn binds_exclusive_queue(vhost: &Vhost, binding: &SharedBinding) -> bool {
    let Destination::Queue(name) = &binding.destination else { return false };
    vhost.queue(name).is_some_and(|queue| queue.exclusive_owner.is_some())
}

fn is_reserved(name: &str) -> bool {
    name.is_empty() || name.starts_with("amq.")
}

/// Removes a field from every entry.
fn without_field(rows: Rows, key: &'static str) -> Rows {
    rows.map(move |entry| {
        if let Some(fields) = entry.as_object_mut() {
            fields.shift_remove(key);
        }
    })
}

pub(super) async fn import(request: Request) -> ApiResult {
    let query: ImportParameters = request.parse_query()?;
    import_body(&request.app, &request.caller, None, query.links, request.body).await
}

async fn import_body(
    app: &App,
    caller: &Caller,
    vhost: Option<Arc<str>>,
    links: ImportedLinks,
    body: RequestBody,
) -> ApiResult {
    // The reservation of the text stands for the commands until they are committed.
    let text = body.bytes().await.map_err(map_parse_error)?;
    let document = Bytes::clone(&text);
    let imported =
        import_document(app, caller.user(), vhost, document, Reporting::Api, links).await;
    imported.map_err(map_parse_error)?;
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
    let document = Bytes::copy_from_slice(document);
    let operator = User::operator().into();
    let imported =
        import_document(app, &operator, None, document, Reporting::File, ImportedLinks::Started)
            .await;
    imported.map_err(|error| error.reason())
}

/// Applies a definitions document to `topology` without affecting any broker, and returns the
/// result.
///
/// # Errors
/// Returns a human-readable description of the first problem in the document.
pub fn dry_run_definitions(topology: Topology, document: &[u8]) -> Result<Topology, String> {
    let mut dry_run = DryRun::new(topology, User::operator().into(), None, None);
    let validated = dry_run.run(document, Reporting::File);
    validated.map(|_| dry_run.into_topology()).map_err(|error| error.reason())
}

/// Like [`dry_run_definitions`], but continues after an invalid entry. Returns the topology with
/// the valid entries, and a note for each of the others in import order.
///
/// # Errors
/// Fails if the document is not a JSON object with lists of objects.
pub fn examine_definitions(
    topology: Topology,
    document: &[u8],
) -> Result<(Topology, Vec<DefinitionNote>), String> {
    let mut dry_run = DryRun::new(topology, User::operator().into(), None, None);
    let (_, notes) = dry_run.run(document, Reporting::All).map_err(|error| error.reason())?;
    Ok((dry_run.into_topology(), notes))
}

pub(super) async fn import_vhost(request: Request) -> ApiResult {
    let [vhost] = request.path();
    let query: ImportParameters = request.parse_query()?;
    let Request { app, caller, body, .. } = request;
    app.check_vhost_access(&caller, &vhost).map_err(|error| error.or_missing("vhost_not_found"))?;
    import_body(&app, &caller, Some(vhost.into()), query.links, body).await
}
