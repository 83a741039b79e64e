//! `/queues`: lists, declares, deletes and purges queues.

use super::exchanges::check_node;
use super::{ApiResult, App, Request, connection_names, lookup, no_content, stats};
use crate::body::Fields;
use crate::caller::Caller;
use crate::counters;
use crate::error::ApiError;
use crate::history::Scope;
use crate::json;
use crate::json::write_json;
use crate::list::{ListQuery, Row, Rows};
use crate::samples::Subject;
use leveret_api::{DeleteParameters, Details, NumberOrWord, Object, Queue, QueueListParameters};
use leveret_model::command::{Command, QueueDeclare};
use leveret_model::names::strip;
use leveret_model::policy::effective_definition;
use leveret_model::settings::DeliveryLimitRules;
use leveret_model::{Permission, QueueCounts};

use leveret_model::queue_meta::QueueMeta;
use leveret_model::timeline::Note;
use leveret_model::topology::Topology;
use leveret_model::view::{DeleteConditions, LeaderView, QueueMetrics};
use serde_json::Value;
use std::sync::Arc;

/// Returns a queue as a list item. With `disable_stats`, statistics are omitted.
pub(super) fn to_api(app: &App, queue: &QueueMeta, query: &ListQuery) -> Queue {
    let queue_stats = app.admin.queue_metrics(queue.id);
    let policies = [&queue.policy, &queue.operator_policy].map(Option::as_deref);
    let mut value = Queue {
        name: queue.name.to_string(),
        vhost: queue.vhost.to_string(),
        kind: queue.kind.name().to_owned(),
        node: app.admin.node_name().to_owned(),
        state: if queue_stats.is_some() { "running" } else { "down" }.to_owned(),
        durable: queue.durable,
        auto_delete: queue.auto_delete,
        exclusive: queue.exclusive_owner.is_some(),
        arguments: json::table(&queue.arguments),
        policy: policies[0].map(|policy| policy.name.to_string()),
        operator_policy: policies[1].map(|policy| policy.name.to_string()),
        effective_policy_definition: json::definition(&effective_definition(
            policies[0],
            policies[1],
        )),
        ..Queue::default()
    };
    super::replicas::insert(app, &mut value, queue);
    value.leveret_pause = super::pauses::of_queue(app, queue);
    if value.leveret_pause.is_some() && value.state == "running" {
        "paused".clone_into(&mut value.state);
    }
    if query.without_stats {
        if query.with_totals
            && let Some(queue_stats) = queue_stats
        {
            insert_totals(&mut value, &queue_stats.counts);
        }
        return value;
    }
    insert_constants(&mut value);
    // rabbitmq: 3.x has no such field, and NServiceBus takes that for no default limit
    let rules = DeliveryLimitRules::of_version(app.admin.product_version());
    let is_3_quorum = rules == DeliveryLimitRules::Rabbit3 && queue.settings.quorum_consumers;
    if queue.settings.counts_deliveries && !is_3_quorum {
        let limit = queue.settings.delivery_limit;
        // rabbitmq: quorum queues, seen with 4.3
        value.delivery_limit = Some(NumberOrWord::limit(limit.map(u64::from)));
    }
    if let Some(queue_stats) = queue_stats {
        insert_stats(&mut value, &queue_stats);
        value.messages_deferred = queue.numbers_messages().then(|| app.admin.n_deferred(queue.id));
        insert_residence(app, &mut value, queue, &queue_stats);
        let subject = &Subject::Queue(queue.id);
        value.idle_since = Some(stats::idle_since(app, subject));
        [
            value.messages_details,
            value.messages_ready_details,
            value.messages_unacknowledged_details,
        ] = stats::length_details(app, subject, Scope::Queue(&queue.vhost, &queue.name), query);
        let messages = counters::queue_messages(&queue_stats);
        value.message_stats = stats::of_messages(app, subject, &messages, query);
    }
    value
}

/// Inserts the message counts, which `enable_queue_totals` requests even without other statistics.
fn insert_totals(value: &mut Queue, counts: &QueueCounts) {
    value.messages = Some(n_messages(counts));
    value.messages_ready = Some(counts.ready);
    value.messages_unacknowledged = Some(counts.unacked);
}

/// Returns the number of all messages in a queue, including parked ones.
fn n_messages(counts: &QueueCounts) -> u64 {
    counts.ready + counts.unacked + counts.dead + counts.delayed
}

/// Inserts constant values for RabbitMQ-specific fields that tools read.
fn insert_constants(value: &mut Queue) {
    value.reductions = Some(0);
    value.reductions_details = Some(Details::default());
    value.storage_version = Some(2);
}

fn insert_stats(value: &mut Queue, queue_stats: &QueueMetrics) {
    let counts = &queue_stats.counts;
    insert_totals(value, counts);
    value.message_bytes =
        Some(counts.ready_bytes + counts.unacked_bytes + counts.dead_bytes + counts.delayed_bytes);
    value.message_bytes_ready = Some(counts.ready_bytes);
    value.message_bytes_unacknowledged = Some(counts.unacked_bytes);
    value.messages_dlx = Some(counts.dead);
    value.message_bytes_dlx = Some(counts.dead_bytes);
    value.messages_delayed = Some(counts.delayed);
    value.message_bytes_delayed = Some(counts.delayed_bytes);
    value.consumers = Some(u64::from(counts.consumers));
    value.memory = Some(queue_stats.memory);
    value.exclusive_consumer_tag =
        Some(queue_stats.exclusive_consumer.as_deref().map(str::to_owned));
    value.single_active_consumer_tag =
        Some(queue_stats.single_active_consumer.as_deref().map(str::to_owned));
}

/// Inserts the in-memory and persistent message counts, and the consumer capacity.
fn insert_residence(app: &App, value: &mut Queue, queue: &QueueMeta, queue_stats: &QueueMetrics) {
    let residence = app.admin.queue_residence(queue.id).unwrap_or_default();
    // A non-durable queue loses its messages on restart, whatever their delivery mode.
    let persistent = |n: u64| if queue.durable { n } else { 0 };
    value.messages_ram = Some(residence.resident);
    value.messages_ready_ram = Some(residence.ready_resident);
    value.messages_unacknowledged_ram =
        Some(residence.resident.saturating_sub(residence.ready_resident));
    value.message_bytes_ram = Some(residence.resident_bytes);
    value.messages_persistent = Some(persistent(residence.persistent));
    value.message_bytes_persistent = Some(persistent(residence.persistent_bytes));
    value.head_message_timestamp = Some(residence.head_timestamp);
    let capacity = app.samples.capacity(queue.id, queue_stats);
    (value.consumer_capacity, value.consumer_utilisation) = (Some(capacity), Some(capacity));
}

/// Inserts the connection that owns an exclusive queue.
fn insert_owner(app: &App, value: &mut Queue, queue: &QueueMeta) {
    let Some(owner) = queue.exclusive_owner else { return };
    if let Some(connection) = app.admin.connections().into_iter().find(|c| c.id == owner) {
        value.owner_pid_details = Some(connection_names::details(&connection));
    }
}

/// A queue in a list. It is converted to JSON only if it is on the requested page.
struct QueueRow {
    queue: Arc<QueueMeta>,
    list: Arc<(App, ListQuery)>,
}

impl Row for QueueRow {
    fn name(&self) -> Option<&str> {
        Some(&self.queue.name)
    }

    fn vhost(&self) -> Option<&str> {
        Some(&self.queue.vhost)
    }

    fn column(&self, column: &str) -> Option<Value> {
        let count = |of: fn(&QueueCounts) -> u64| {
            let queue_stats = self.list.0.admin.queue_metrics(self.queue.id);
            Value::from(queue_stats.map(|queue_stats| of(&queue_stats.counts)))
        };
        Some(match column {
            "name" => Value::from(&*self.queue.name),
            "vhost" => Value::from(&*self.queue.vhost),
            "type" => Value::from(self.queue.kind.name()),
            "durable" => Value::from(self.queue.durable),
            "messages" => count(n_messages),
            "messages_ready" => count(|counts| counts.ready),
            "messages_unacknowledged" => count(|counts| counts.unacked),
            "consumers" => count(|counts| counts.consumers.into()),
            _ => return None,
        })
    }

    fn to_json(&self) -> Value {
        let (app, query) = &*self.list;
        leveret_api::to_json(&to_api(app, &self.queue, query))
    }

    fn write(&self, out: &mut Vec<u8>) {
        let (app, query) = &*self.list;
        write_json(&to_api(app, &self.queue, query), out);
    }
}

/// Lists queues across the cluster. Each node reports the queues that it leads; this node adds
/// those with no leader or an unreachable one.
async fn reply_list(
    request: Request,
    select: impl FnOnce(&Topology, &Caller) -> Vec<Arc<QueueMeta>> + Send + 'static,
) -> ApiResult {
    let QueueListParameters { leveret_without_mqtt } = request.parse_query()?;
    let Request { app, caller, head, query, .. } = request;
    let peers = app.gather(&caller, &head.with_query(query.peer_query())).await;
    let missing = peers.missing.clone();
    let rows = move |query: &ListQuery| {
        let mut queues = app.read(|topology| select(topology, &caller));
        if leveret_without_mqtt.as_deref() == Some("true") {
            queues.retain(|queue| !crate::mqtt::owns(queue));
        }
        queues.retain(|queue| match app.admin.leader(queue.id) {
            LeaderView::Here => true,
            LeaderView::There(node) => missing.contains(&node),
            LeaderView::Nobody => !head.local_only,
        });
        let list = Arc::new((app, query.clone()));
        Rows::of(queues.into_iter().map(|queue| QueueRow { queue, list: Arc::clone(&list) }))
    };
    query.reply_with(peers, rows).await
}

pub(super) async fn list(request: Request) -> ApiResult {
    reply_list(request, |topology, caller| {
        let visible =
            topology.vhosts().filter(|vhost| caller.can_list_objects(topology, vhost.name()));
        visible.flat_map(|vhost| vhost.queues()).cloned().collect()
    })
    .await
}

pub(super) async fn list_in(request: Request) -> ApiResult {
    let [vhost] = request.path();
    request.app.check_vhost_access(&request.caller, &vhost)?;
    reply_list(request, move |topology, _| {
        let Some(vhost) = topology.vhost(&vhost) else { return Vec::new() };
        vhost.queues().cloned().collect()
    })
    .await
}

/// Lists the queues that a user declared.
pub(super) async fn of_user(request: Request) -> ApiResult {
    let [user] = request.path();
    reply_list(request, move |topology, _| {
        let all = topology.vhosts().flat_map(|vhost| vhost.queues());
        all.filter(|queue| *queue.created_by == *user).cloned().collect()
    })
    .await
}

pub(super) async fn one(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, query, .. } = &request;
    let queue = lookup::queue(app, caller, &vhost, &name)?;
    if let Some(node) = lookup::remote_leader(app, &queue)
        && let Ok(response) = app.forward(&node, caller, head, Vec::new()).await
    {
        return Ok(response);
    }
    let mut value = to_api(app, &queue, query);
    value.leveret_former_arguments = super::queue_changes::former::count(app, &queue);
    if query.without_stats {
        return query.reply_one(&value);
    }
    insert_owner(app, &mut value, &queue);
    let flows = super::traffic::flows::of_queue(app, caller, (head, query), &queue).await;
    (value.incoming, value.deliveries) = (Some(flows.incoming), Some(flows.deliveries));
    value.garbage_collection = Some(Object::new());
    value.consumer_details = Some(super::connections::of_queue(app, caller, head, queue.id).await);
    query.reply_one(&value)
}

/// Parses a queue declaration from a request body. `durable` is the default for that field.
pub(super) fn spec(
    vhost: &str,
    name: &str,
    fields: &Fields,
    durable: bool,
    user: &Arc<str>,
) -> Result<QueueDeclare, ApiError> {
    let durable = match fields.get("durable") {
        None => durable,
        Some(_) => fields.flag("durable")?,
    };
    Ok(QueueDeclare {
        vhost: vhost.into(),
        name: strip(name).into(),
        server_named: false,
        durable,
        exclusive_owner: None,
        auto_delete: fields.flag("auto_delete")?,
        arguments: fields.arguments()?,
        user: user.clone(),
        id: None,
    })
}

pub(super) async fn put(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, body, parts, .. } = request;
    app.read(|topology| caller.check_target_vhost(topology, &vhost))?;
    let permitted =
        || lookup::check_permission(&app, &caller, &vhost, &strip(&name), Permission::Configure);
    caller.authorize(permitted).await?;
    let fields = body.fields().await?;
    fields.reject_null_arguments()?;
    // rabbitmq: the HTTP API uses the defaults of the AMQP method
    let declare = spec(&vhost, &name, &fields, false, caller.name())?;
    if declare.name.is_empty() {
        return Err(ApiError::bad_request("the queue name must not consist only of line breaks"));
    }
    let user = caller.user();
    caller.authorize(|| app.read(|it| it.authorise_queue_declare(user, &declare))).await?;
    check_node(&app, &fields)?;
    super::queue_changes::former::note_declare(&app, parts.extensions.get(), &declare);
    // rabbitmq: the queue is declared on the node named in the body
    if let Some(node) = fields.text("node")?.filter(|node| *node != app.admin.node_name()) {
        return app.forward(node, &caller, &head, fields.to_bytes()).await;
    }
    app.put(&caller, Command::DeclareQueue(declare)).await
}

pub(super) async fn delete(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let only: DeleteParameters = request.parse_query()?;
    let Request { app, caller, head, .. } = &request;
    let queue = lookup::queue(app, caller, &vhost, &name)?;
    caller
        .authorize(|| lookup::check_permission(app, caller, &vhost, &name, Permission::Configure))
        .await?;
    lookup::check_not_exclusive(&queue)?;
    let only = DeleteConditions { if_unused: only.if_unused, if_empty: only.if_empty };
    if queue.is_purged_by_delete(only) {
        return purge_at_leader(request, &queue).await;
    }
    let only = queue.check_delete(only)?;
    if let Some(node) = lookup::remote_leader(app, &queue) {
        return app.forward(&node, caller, head, Vec::new()).await;
    }
    if only != DeleteConditions::default() {
        lookup::check_leader(app, &queue)?;
    }
    app.admin.delete_queue(&vhost, &name, only, caller.name()).await?;
    no_content()
}

pub(super) async fn purge(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, .. } = &request;
    let queue = lookup::queue(app, caller, &vhost, &name)?;
    caller
        .authorize(|| lookup::check_permission(app, caller, &vhost, &name, Permission::Read))
        .await?;
    lookup::check_not_exclusive(&queue)?;
    purge_at_leader(request, &queue).await
}

async fn purge_at_leader(request: Request, queue: &Arc<QueueMeta>) -> ApiResult {
    let Request { app, caller, head, .. } = &request;
    lookup::check_leader(app, queue)?;
    if let Some(node) = lookup::remote_leader(app, queue) {
        return app.forward(&node, caller, head, Vec::new()).await;
    }
    let n_purged = app.admin.purge_queue(&queue.vhost, &queue.name).await?;
    app.note(caller, queue, Note::purged(n_purged, app.admin.now()));
    no_content()
}
