//! `/leveret/mqtt`: the overview and the live view of a filter, and the permission checks that
//! `clients` and `retained` share. A caller needs the permissions that an MQTT client would need.

pub(super) mod clients;
pub(super) mod retained;

use super::traffic::tail;
use super::{ApiResult, App, Request, reply};
use crate::admin::{Feature, MqttStore};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::mqtt;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_api::{
    MqttMessage, MqttOverview, MqttProperty, MqttTailParameters, MqttVhost, TailParameters,
};
use leveret_model::auth::Resource;
use leveret_model::names::MQTT_STORE;
use leveret_model::topology::Vhost;
use leveret_model::view::session_store::KeptMessage;
use leveret_model::{BrokerError, Permission};
use std::sync::Arc;
use std::time::Duration;

/// The filter of a request without one.
const ALL_TOPICS: &str = "#";

const PAGE_SIZE_DEFAULT: usize = 100;
const PAGE_SIZE_MAX: usize = 500;

/// How long a request waits for the store's stream.
const STORE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn overview(request: Request) -> ApiResult {
    let Request { app, caller, .. } = &request;
    if !app.admin.supports(Feature::Mqtt) {
        return reply(MqttOverview::default());
    }
    let mut vhosts: Vec<_> = app.read(|topology| {
        let all = topology.vhosts().filter(|vhost| caller.can_list_vhost(topology, vhost.name()));
        all.map(count_queues).filter(|vhost| vhost.has_store || vhost.session_queues > 0).collect()
    });
    for vhost in &mut vhosts {
        let totals =
            app.admin.mqtt_store(&vhost.vhost).map(|store| store.totals()).unwrap_or_default();
        vhost.retained = totals.n_retained;
        vhost.retained_bytes = totals.retained_bytes;
        vhost.wills = totals.n_wills;
    }
    reply(MqttOverview { enabled: true, exchange: app.admin.mqtt_exchange().to_owned(), vhosts })
}

fn count_queues(vhost: &Vhost) -> MqttVhost {
    let of_sessions = vhost.queues().filter(|queue| mqtt::client_of_queue(&queue.name).is_some());
    MqttVhost {
        vhost: vhost.name().to_string(),
        session_queues: of_sessions.count() as u64,
        has_store: vhost.queue(MQTT_STORE).is_some(),
        ..MqttVhost::default()
    }
}

pub(super) async fn tail(request: Request) -> ApiResult {
    let [vhost] = request.path();
    let MqttTailParameters { filter } = request.parse_query()?;
    let query: TailParameters = request.parse_query()?;
    let filter = filter.as_deref().unwrap_or(ALL_TOPICS);
    let Request { app, caller, head, .. } = &request;
    app.check_vhost_access(caller, &vhost)?;
    // Only the node that has authenticated the user can ask an external backend.
    if !head.local_only {
        check_subscribe(app, caller, &vhost, filter).await?;
    }
    // A peer takes part even if it has no MQTT listener.
    let admin = app.admin_for(Feature::MqttTail)?;
    reply(
        tail::poll(app, caller, head, &query, |from| admin.mqtt_tail(&vhost, filter, from)).await?,
    )
}

/// Returns the store of a vhost that the caller may see, once this node has read it.
async fn open_store(
    app: &App,
    caller: &Caller,
    vhost: &str,
) -> Result<Arc<dyn MqttStore>, ApiError> {
    app.check_vhost_access(caller, vhost)?;
    let store = app.admin_for(Feature::Mqtt)?.mqtt_store(vhost).ok_or_else(ApiError::not_found)?;
    if !store.is_loaded() {
        synchronise(&*store).await?;
    }
    Ok(store)
}

/// Waits until the store is current, and its changes are durable.
async fn synchronise(store: &dyn MqttStore) -> Result<(), ApiError> {
    match tokio::time::timeout(STORE_TIMEOUT, store.synchronise()).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(ApiError::unavailable(format!(
            "the stream {MQTT_STORE} is unavailable; retry, or check `leveret ctl cluster_status`"
        ))),
    }
}

/// Checks the read permissions that a subscription to a filter needs.
async fn check_subscribe(
    app: &App,
    caller: &Caller,
    vhost: &str,
    filter: &str,
) -> Result<(), ApiError> {
    let keys =
        app.admin_for(Feature::Mqtt)?.mqtt_filter_keys(filter).map_err(ApiError::bad_request)?;
    check_keys(app, caller, vhost, Permission::Read, &keys).await
}

/// Checks a permission on the MQTT exchange, and the topic permission for each key.
async fn check_keys(
    app: &App,
    caller: &Caller,
    vhost: &str,
    permission: Permission,
    keys: &[Vec<u8>],
) -> Result<(), ApiError> {
    let user = caller.user();
    let exchange = app.admin_for(Feature::Mqtt)?.mqtt_exchange();
    let check = || {
        app.read(|topology| {
            topology.check(user, vhost, permission, Resource::Exchange(exchange))?;
            let check_key =
                |key: &Vec<u8>| topology.check_topic(user, vhost, permission, exchange, key);
            keys.iter().try_for_each(check_key)
        })
    };
    caller.authorize(check).await.map_err(|error| refused(&error))
}

fn refused(error: &BrokerError) -> ApiError {
    ApiError::not_allowed(error.explain())
}

fn page_size(requested: Option<usize>) -> Result<usize, ApiError> {
    match requested.unwrap_or(PAGE_SIZE_DEFAULT) {
        size @ 1..=PAGE_SIZE_MAX => Ok(size),
        _ => Err(ApiError::bad_request(format!("page_size must be from 1 to {PAGE_SIZE_MAX}"))),
    }
}

/// A text that names must contain, in any case.
#[derive(Clone)]
struct Search(String);

impl Search {
    fn new(text: Option<&str>) -> Self {
        Self(text.unwrap_or_default().to_lowercase())
    }

    fn matches(&self, name: &str) -> bool {
        self.0.is_empty() || name.to_lowercase().contains(&self.0)
    }
}

/// How much of an object a response has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    /// It is one of many.
    Listed,
    Whole,
}

impl Detail {
    fn payload_bytes_max(self) -> usize {
        match self {
            Self::Listed => 1024,
            Self::Whole => 1024 * 1024,
        }
    }
}

fn message_to_api(message: KeptMessage, detail: Detail) -> MqttMessage {
    let whole = &*message.payload;
    let bytes_max = detail.payload_bytes_max();
    let kept = whole.get(..bytes_max).unwrap_or(whole);
    let text = match str::from_utf8(kept) {
        // The cut has split a character.
        Err(error) if error.error_len().is_none() && kept.len() < whole.len() => {
            str::from_utf8(&kept[..error.valid_up_to()])
        }
        text => text,
    };
    let properties =
        message.properties.into_iter().map(|(name, value)| MqttProperty { name, value });
    MqttMessage {
        topic: message.topic.to_string(),
        qos: message.qos,
        payload: text.map_or_else(|_| STANDARD.encode(kept), str::to_owned),
        payload_encoding: if text.is_ok() { "string" } else { "base64" }.to_owned(),
        payload_bytes: whole.len() as u64,
        stored_at: message.stored_at.0,
        expires_at: message.expires_at.map(|at| at.0),
        properties: if detail == Detail::Whole { properties.collect() } else { Vec::new() },
    }
}
