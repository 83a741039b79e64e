//! The route table. An entry has the path, the handler and the least user tag.
//!
//! `leveret_api::openapi` describes the same routes, in the same sections, with their types.

use super::Object::{Channel, Connection, Node, Redrive};
use super::{
    Route, delete, get, openapi, patch, post, put, redirect_to_reference, target_vhost_exists,
    valid_id, valid_query, vhost_exists, view,
};
use crate::api::links::{federation, shovels};
use crate::api::missing::{drops, route_test, search};
use crate::api::mqtt::{self, retained};
use crate::api::queue_changes::{self, former};
use crate::api::streams::{self, clients as stream_clients, super_streams};
use crate::api::traffic::{flows, publishers, tail};
use crate::api::{
    bindings, connections, definitions, delayed, diagnosis, exchanges, health, holders, limits,
    maintenance, messages, node, parameters, pauses, permissions, permitted, policies,
    queue_actions, queues, redrives, status, stuck, timeline, users, vhosts, workbench,
};
use crate::caller::{NOT_ADMINISTRATOR, NOT_AUTHORISED};
use leveret_api::openapi::Access::{Administrator, Anonymous, Management, Monitoring, Policymaker};
use leveret_api::{
    DeleteParameters, ExportParameters, ImportParameters, NodeParameters, PeekParameters,
    PublisherParameters, TailParameters,
};

/// Returns all routes below `/api`.
pub(crate) fn routes() -> impl Iterator<Item = Route> {
    let sections = [
        nodes,
        clients,
        vhosts,
        exchanges,
        queues,
        stream_routes,
        users,
        policies,
        links,
        health,
        leveret,
        traffic,
        mqtt_routes,
        stream_groups,
    ];
    sections.into_iter().flat_map(|section| section())
}

#[rustfmt::skip]
fn nodes() -> Vec<Route> {
    vec![
        get("/", redirect_to_reference, Anonymous),
        get("/openapi.json", openapi, Anonymous),
        view("/overview", node::overview, Management),
        get("/version", node::version, Anonymous),
        get("/cluster-name", node::cluster_name, Management),
        put("/cluster-name", node::put_cluster_name, Administrator),
        get("/config/effective", node::configuration, Administrator),
        get("/extensions", node::extensions, Management),
        view("/nodes", node::list, Monitoring),
        view("/nodes/{name}", node::one, Monitoring).before_tag(valid_query::<NodeParameters>),
        get("/nodes/{name}/memory", status::memory, Monitoring).on_node_of(Node),
        get("/nodes/{name}/memory/relative", status::memory_relative, Monitoring).on_node_of(Node),
        get("/nodes/{name}/memory/ets", status::tables, Monitoring),
        get("/nodes/{name}/memory/ets/relative", status::tables, Monitoring),
        view("/feature-flags", status::feature_flags, Management),
        put("/feature-flags/{name}/enable", status::enable_feature_flag, Administrator),
        view("/deprecated-features", status::deprecated_features, Management),
        view("/deprecated-features/used", status::deprecated_features_used, Management),
        delete("/reset", status::reset, Administrator),
        delete("/reset/{name}", status::reset_node, Administrator).on_node_of(Node),
        get("/definitions", definitions::export, Administrator)
            .before_login(valid_query::<ExportParameters>),
        post("/definitions", definitions::import, Administrator)
            .before_tag(valid_query::<ImportParameters>),
        get("/definitions/{vhost}", definitions::export_vhost, Administrator)
            .before_login(valid_query::<ExportParameters>),
        post("/definitions/{vhost}", definitions::import_vhost, Administrator)
            .before_tag(valid_query::<ImportParameters>),
        get("/all-configuration", definitions::export, Administrator)
            .before_login(valid_query::<ExportParameters>),
        post("/all-configuration", definitions::import, Administrator)
            .before_tag(valid_query::<ImportParameters>),
    ]
}

#[rustfmt::skip]
fn clients() -> Vec<Route> {
    vec![
        view("/connections", connections::list, Management),
        view("/connections/{name}", connections::one, Management).on_node_of(Connection),
        delete("/connections/{name}", connections::close, Management).on_node_of(Connection),
        view("/connections/{name}/channels", connections::channels_of, Management)
            .on_node_of(Connection),
        get("/connections/{name}/sessions", connections::sessions, Management)
            .on_node_of(Connection),
        view("/connections/username/{user}", connections::of_user, Monitoring)
            .or_own_user(NOT_ADMINISTRATOR),
        delete("/connections/username/{user}", connections::close_of_user, Administrator)
            .or_own_user(NOT_ADMINISTRATOR),
        view("/channels", connections::channels, Management),
        view("/channels/{name}", connections::channel, Management).on_node_of(Channel),
        view("/consumers", connections::consumers, Management),
        view("/consumers/{vhost}", connections::consumers_in, Management),
    ]
}

#[rustfmt::skip]
fn vhosts() -> Vec<Route> {
    vec![
        view("/vhosts", vhosts::list, Management),
        view("/vhosts/{vhost}", vhosts::one, Administrator),
        put("/vhosts/{vhost}", vhosts::put, Administrator),
        delete("/vhosts/{vhost}", vhosts::delete, Administrator),
        view("/vhosts/{vhost}/connections", connections::list_in, Management),
        view("/vhosts/{vhost}/channels", connections::channels_in, Management),
        view("/vhosts/{vhost}/permissions", permissions::of_vhost, Administrator),
        view("/vhosts/{vhost}/topic-permissions", permissions::topics_of_vhost, Administrator),
        post("/vhosts/{vhost}/deletion/protection", vhosts::protect, Administrator),
        delete("/vhosts/{vhost}/deletion/protection", vhosts::unprotect, Administrator),
        post("/vhosts/{vhost}/start/{node}", status::start_vhost, Administrator),
        view("/vhost-limits", limits::vhosts, Management),
        view("/vhost-limits/{vhost}", limits::vhost, Management),
        put("/vhost-limits/{vhost}/{limit}", limits::put_vhost, Administrator),
        delete("/vhost-limits/{vhost}/{limit}", limits::clear_vhost, Administrator),
    ]
}

#[rustfmt::skip]
fn exchanges() -> Vec<Route> {
    vec![
        view("/exchanges", exchanges::list, Management),
        view("/exchanges/{vhost}", exchanges::list_in, Management),
        view("/exchanges/{vhost}/{name}", exchanges::one, Management),
        put("/exchanges/{vhost}/{name}", exchanges::put, Management),
        delete("/exchanges/{vhost}/{name}", exchanges::delete, Management)
            .before_login(valid_query::<DeleteParameters>),
        post("/exchanges/{vhost}/{name}/publish", messages::publish, Management),
        view("/exchanges/{vhost}/{name}/bindings/source", bindings::from_exchange, Management),
        view("/exchanges/{vhost}/{name}/bindings/destination", bindings::to_exchange, Management),
        view("/bindings", bindings::list, Management),
        view("/bindings/{vhost}", bindings::list_in, Management),
        view("/bindings/{vhost}/e/{source}/{kind}/{destination}", bindings::between, Management),
        post("/bindings/{vhost}/e/{source}/{kind}/{destination}", bindings::post, Management),
        view("/bindings/{vhost}/e/{source}/{kind}/{destination}/{properties}",
            bindings::one, Management),
        delete("/bindings/{vhost}/e/{source}/{kind}/{destination}/{properties}",
            bindings::delete, Management),
    ]
}

#[rustfmt::skip]
fn queues() -> Vec<Route> {
    vec![
        view("/queues", queues::list, Management),
        view("/queues/detailed", queues::list, Management),
        view("/queues/{vhost}", queues::list_in, Management),
        view("/queues/{vhost}/{name}", queues::one, Management),
        put("/queues/{vhost}/{name}", queues::put, Management),
        patch("/queues/{vhost}/{name}", queue_changes::patch, Management),
        delete("/queues/{vhost}/{name}", queues::delete, Management)
            .before_login(valid_query::<DeleteParameters>),
        view("/queues/{vhost}/{name}/bindings", bindings::to_queue, Management),
        get("/queues/{vhost}/{name}/former-arguments", former::list, Management),
        delete("/queues/{vhost}/{name}/former-arguments", former::end, Management),
        post("/queues/{vhost}/{name}/get", messages::get, Management),
        delete("/queues/{vhost}/{name}/contents", queues::purge, Management),
        post("/queues/{vhost}/{name}/actions", queue_actions::act, Administrator),
        get("/queues/quorum/{vhost}/{name}/status", diagnosis::quorum_status, Management),
        post("/queues/quorum/{vhost}/{name}/replicas/add",
            queue_actions::add_replica, Administrator),
        delete("/queues/quorum/{vhost}/{name}/replicas/delete",
            queue_actions::delete_replica, Administrator),
        post("/queues/quorum/replicas/on/{node}/grow", queue_actions::grow, Administrator),
        delete("/queues/quorum/replicas/on/{node}/shrink", queue_actions::shrink, Administrator),
        post("/rebalance/queues", status::rebalance, Administrator),
    ]
}

#[rustfmt::skip]
fn users() -> Vec<Route> {
    vec![
        view("/whoami", users::whoami, Management),
        post("/login", status::login, Anonymous),
        delete("/login", status::logout, Anonymous),
        view("/users", users::list, Administrator),
        view("/users/without-permissions", users::without_permissions, Administrator),
        post("/users/bulk-delete", users::bulk_delete, Administrator),
        view("/users/{user}", users::one, Administrator),
        put("/users/{user}", users::put, Administrator),
        delete("/users/{user}", users::delete, Administrator),
        view("/users/{user}/queues", queues::of_user, Administrator),
        view("/users/{user}/permissions", permissions::of_user, Administrator),
        view("/users/{user}/topic-permissions", permissions::topics_of_user, Administrator),
        view("/user-limits", limits::users, Administrator),
        view("/user-limits/{user}", limits::user, Monitoring).or_own_user(NOT_AUTHORISED),
        put("/user-limits/{user}/{limit}", limits::put_user, Administrator),
        delete("/user-limits/{user}/{limit}", limits::clear_user, Administrator),
        view("/permissions", permissions::list, Administrator),
        view("/permissions/{vhost}/{user}", permissions::one, Administrator),
        put("/permissions/{vhost}/{user}", permissions::put, Administrator),
        delete("/permissions/{vhost}/{user}", permissions::delete, Administrator),
        view("/topic-permissions", permissions::topics, Administrator),
        view("/topic-permissions/{vhost}/{user}", permissions::topics_of, Administrator),
        put("/topic-permissions/{vhost}/{user}", permissions::put_topic, Administrator),
        delete("/topic-permissions/{vhost}/{user}", permissions::delete_topics, Administrator),
        view("/topic-permissions/{vhost}/{user}/{exchange}", permissions::topics_of, Administrator),
        delete("/topic-permissions/{vhost}/{user}/{exchange}",
            permissions::delete_topic, Administrator),
        view("/auth/hash_password/{password}", users::hash_password, Administrator),
        view("/auth/attempts/{node}", status::login_attempts, Monitoring),
        delete("/auth/attempts/{node}", status::reset_login_attempts, Administrator),
        get("/auth/attempts/{node}/source", status::login_sources, Monitoring),
        delete("/auth/attempts/{node}/source", status::reset_login_attempts, Administrator),
    ]
}

// rabbitmq: the tags of policies were seen with 3.10 and 4.3
#[rustfmt::skip]
fn policies() -> Vec<Route> {
    vec![
        view("/policies", policies::list, Management),
        view("/policies/{vhost}", policies::list_in, Management),
        view("/policies/{vhost}/{name}", policies::one, Policymaker),
        put("/policies/{vhost}/{name}", policies::put, Policymaker),
        delete("/policies/{vhost}/{name}", policies::delete, Policymaker),
        view("/operator-policies", policies::operator_list, Management),
        view("/operator-policies/{vhost}", policies::operator_list_in, Management),
        view("/operator-policies/{vhost}/{name}", policies::operator_one, Administrator),
        put("/operator-policies/{vhost}/{name}", policies::operator_put, Administrator),
        delete("/operator-policies/{vhost}/{name}", policies::operator_delete, Administrator),
        view("/parameters", parameters::list, Policymaker),
        view("/parameters/{component}", parameters::list_of, Policymaker),
        view("/parameters/{component}/{vhost}", parameters::list_in, Policymaker)
            .before_tag(vhost_exists),
        view("/parameters/{component}/{vhost}/{name}", parameters::one, Policymaker)
            .before_tag(vhost_exists),
        put("/parameters/{component}/{vhost}/{name}", parameters::put, Policymaker)
            .before_tag(target_vhost_exists),
        delete("/parameters/{component}/{vhost}/{name}", parameters::delete, Policymaker)
            .before_tag(vhost_exists),
        view("/global-parameters", parameters::globals, Policymaker),
        view("/global-parameters/{name}", parameters::global, Policymaker),
        put("/global-parameters/{name}", parameters::put_global, Policymaker)
            .before_tag(parameters::check_global),
        delete("/global-parameters/{name}", parameters::delete_global, Policymaker)
            .before_tag(parameters::check_global),
    ]
}

#[rustfmt::skip]
fn links() -> Vec<Route> {
    vec![
        view("/shovels", shovels::list, Monitoring),
        view("/shovels/{vhost}", shovels::list, Monitoring),
        view("/shovels/vhost/{vhost}/{name}", shovels::one, Monitoring),
        delete("/shovels/vhost/{vhost}/{name}", shovels::delete, Policymaker)
            .before_tag(vhost_exists),
        delete("/shovels/vhost/{vhost}/{name}/restart", shovels::restart, Policymaker)
            .before_tag(vhost_exists),
        view("/federation-links", federation::list, Monitoring),
        view("/federation-links/{vhost}", federation::list, Monitoring),
        view("/federation-links/state/down", federation::list_down, Monitoring),
        view("/federation-links/{vhost}/state/down", federation::list_down, Monitoring),
        delete("/federation-links/vhost/{vhost}/{id}/{node}/restart",
            federation::restart, Policymaker).before_tag(vhost_exists),
    ]
}

#[rustfmt::skip]
fn traffic() -> Vec<Route> {
    vec![
        get("/leveret/queues/{vhost}/{name}/publishers", publishers::of_queue, Management)
            .before_login(valid_query::<PublisherParameters>),
        get("/leveret/exchanges/{vhost}/{name}/publishers", publishers::of_exchange, Management)
            .before_login(valid_query::<PublisherParameters>),
        get("/leveret/queues/{vhost}/{name}/tail", tail::of_queue, Management)
            .before_login(valid_query::<TailParameters>),
        get("/leveret/exchanges/{vhost}/{name}/tail", tail::of_exchange, Management)
            .before_login(valid_query::<TailParameters>),
        get("/leveret/queues/{vhost}/{name}/flows", flows::queue_only, Management),
    ]
}

#[rustfmt::skip]
fn health() -> Vec<Route> {
    vec![
        get("/health/checks/is-in-service", health::in_service, Anonymous),
        get("/health/checks/ready-to-serve-clients", health::ready, Anonymous),
        get("/health/checks/below-node-connection-limit", health::below_limit, Anonymous),
        get("/health/checks/alarms", health::alarms, Management),
        get("/health/checks/local-alarms", health::local_alarms, Management),
        get("/health/checks/port-listener/{port}", health::port, Management),
        get("/health/checks/protocol-listener/{protocol}", health::protocol, Management),
        get("/health/checks/certificate-expiration/{within}/{unit}",
            health::certificates, Management),
        get("/health/checks/node-is-quorum-critical",
            health::replicas::quorum_critical, Management),
        get("/health/checks/node-is-mirror-sync-critical",
            health::replicas::mirror_sync_critical, Management),
        get("/health/checks/quorum-queues-without-elected-leaders/all-vhosts",
            health::replicas::leaderless, Management),
        get("/health/checks/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern}",
            health::replicas::leaderless, Management),
        get("/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}",
            health::replicas::leaderless, Management),
        get("/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}",
            health::replicas::leaderless, Management),
        get("/health/checks/virtual-hosts", health::always_ok, Management),
        get("/health/checks/metadata-store/initialized", health::always_ok, Management),
        get("/health/checks/metadata-store/initialized/with-data", health::always_ok, Management),
        get("/health/checks/reached-target-cluster-size", health::reached_target_size, Anonymous),
        get("/healthchecks/node", health::node, Management),
        get("/healthchecks/node/{name}", health::node_named, Management),
        get("/aliveness-test/{vhost}", health::alive, Management),
    ]
}

#[rustfmt::skip]
fn leveret() -> Vec<Route> {
    vec![
        get("/leveret/queues/{vhost}/{name}/messages", messages::peek, Management)
            .before_login(valid_query::<PeekParameters>),
        post("/leveret/queues/{vhost}/{name}/messages", redrives::put, Administrator),
        get("/leveret/queues/{vhost}/{name}/browse", workbench::browse, Management),
        get("/leveret/queues/{vhost}/{name}/summary", workbench::summary, Management),
        get("/leveret/queues/{vhost}/{name}/export", workbench::export::get, Management),
        get("/leveret/queues/{vhost}/{name}/messages/{id}", workbench::one, Management),
        post("/leveret/queues/{vhost}/{name}/messages/{id}/replay",
            workbench::replay::post, Policymaker),
        get("/leveret/messages/{vhost}/{message_id}", search::get, Management),
        get("/leveret/drops", drops::list, Management),
        get("/leveret/drops/{vhost}", drops::list_in, Management),
        get("/leveret/exchanges/{vhost}/{name}/route", route_test::get, Management),
        get("/leveret/redrives", redrives::list, Policymaker),
        post("/leveret/redrives", redrives::start, Policymaker),
        get("/leveret/redrives/{id}", redrives::one, Policymaker)
            .before_login(valid_id).on_node_of(Redrive),
        delete("/leveret/redrives/{id}", redrives::cancel, Policymaker)
            .before_login(valid_id).on_node_of(Redrive),
        view("/leveret/exchanges/{vhost}/{name}/delayed", delayed::list, Management),
        delete("/leveret/exchanges/{vhost}/{name}/delayed/{id}", delayed::cancel, Management)
            .before_login(valid_id),
        get("/leveret/timeline", timeline::entries, Management),
        get("/leveret/history", timeline::history, Management),
        put("/leveret/maintenance", maintenance::drain, Administrator),
        delete("/leveret/maintenance", maintenance::revive, Administrator),
        get("/leveret/queues/{vhost}/{name}/explanation", diagnosis::explanation, Management),
        get("/leveret/stuck-queues", stuck::list, Management),
        get("/leveret/queues/{vhost}/{name}/consumers", holders::list, Management),
        get("/leveret/queues/{vhost}/{name}/unacked", holders::unacked, Management),
        post("/leveret/queues/{vhost}/{name}/consumers/{id}/release", holders::release, Management),
        put("/leveret/queues/{vhost}/{name}/pause", pauses::pause, Management),
        delete("/leveret/queues/{vhost}/{name}/pause", pauses::resume, Management),
        post("/leveret/queues/{vhost}/{name}/leader",
            queue_actions::transfer_leadership, Administrator),
        post("/leveret/queues/{vhost}/{name}/promote", queue_actions::promote, Administrator),
        post("/leveret/replicas/on/{node}", queue_actions::grow_with_results, Administrator),
        delete("/leveret/replicas/on/{node}", queue_actions::shrink_with_results, Administrator),
        get("/leveret/permitted", permitted::list, Management),
        get("/leveret/permitted/{vhost}/{kind}/{name}", permitted::one, Management),
        post("/leveret/authenticate", users::authenticate, Administrator),
    ]
}

#[rustfmt::skip]
fn mqtt_routes() -> Vec<Route> {
    vec![
        get("/leveret/mqtt", mqtt::overview, Management),
        get("/leveret/mqtt/{vhost}/clients", mqtt::clients::list, Management),
        get("/leveret/mqtt/{vhost}/clients/{client_id}", mqtt::clients::one, Management),
        delete("/leveret/mqtt/{vhost}/clients/{client_id}", mqtt::clients::delete, Management),
        get("/leveret/mqtt/{vhost}/retained", retained::list, Management),
        delete("/leveret/mqtt/{vhost}/retained/{filter}", retained::delete, Management),
        get("/leveret/mqtt/{vhost}/topics", retained::tree, Management),
        get("/leveret/mqtt/{vhost}/tail", mqtt::tail, Management),
    ]
}

#[rustfmt::skip]
fn stream_routes() -> Vec<Route> {
    vec![
        view("/stream/connections", stream_clients::list, Management),
        view("/stream/connections/{vhost}", stream_clients::list, Management),
        view("/stream/connections/{vhost}/{name}", stream_clients::one, Management)
            .on_node_of(Connection),
        delete("/stream/connections/{vhost}/{name}", stream_clients::close, Management)
            .on_node_of(Connection),
        view("/stream/connections/{vhost}/{name}/publishers",
            stream_clients::publishers_of, Management).on_node_of(Connection),
        view("/stream/connections/{vhost}/{name}/consumers",
            stream_clients::consumers_of, Management).on_node_of(Connection),
        view("/stream/publishers", stream_clients::publishers, Management),
        view("/stream/publishers/{vhost}", stream_clients::publishers, Management),
        view("/stream/publishers/{vhost}/{name}", stream_clients::publishers, Management),
        view("/stream/consumers", stream_clients::consumers, Management),
        view("/stream/consumers/{vhost}", stream_clients::consumers, Management),
        get("/stream/{vhost}/{name}/tracking", streams::tracking, Management),
        put("/stream/super-streams/{vhost}/{name}", super_streams::put, Management),
    ]
}

#[rustfmt::skip]
fn stream_groups() -> Vec<Route> {
    vec![
        view("/leveret/stream-groups", streams::groups, Management),
        view("/leveret/stream-groups/{vhost}", streams::groups, Management),
        get("/leveret/streams/{vhost}/{name}", streams::one, Management),
        put("/leveret/streams/{vhost}/{name}/offsets/{reference}",
            streams::reset_offset, Management),
        delete("/leveret/streams/{vhost}/{name}/offsets/{reference}",
            streams::delete_offset, Management),
        delete("/leveret/streams/{vhost}/{name}/writers/{reference}",
            streams::delete_writer, Management),
        post("/leveret/streams/{vhost}/{name}/truncate", streams::truncate, Management),
        get("/leveret/super-streams/{vhost}/{name}", super_streams::one, Management),
        delete("/leveret/super-streams/{vhost}/{name}", super_streams::delete, Management),
    ]
}
