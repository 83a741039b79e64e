//! The definition of an upstream, with RabbitMQ's defaults.
// rabbitmq: rabbit_federation_upstream

mod selection;

use std::sync::Arc;
use std::time::Duration;

use leveret_model::parameter::ParameterValue;

use crate::LinkError;
use crate::endpoint::Endpoints;
use crate::transfer::AckMode;

pub(crate) use selection::Selector;
pub use selection::{Selected, Upstreams, federates, federates_exchange};

const DEFAULT_PREFETCH_COUNT: u16 = 1000;
const DEFAULT_RECONNECT_DELAY: Duration = Duration::from_secs(5);

/// An upstream. The keys `bind-nowait` and `channel-use-mode` have no effect, because bindings are
/// always pipelined on a channel of their own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// The name of the parameter.
    pub name: Arc<str>,
    /// The URIs. One without a vhost means the vhost of the parameter.
    pub endpoints: Endpoints,
    /// The consumer tag of a queue's link.
    pub consumer_tag: Arc<str>,
    /// The most unacknowledged messages of a link.
    pub prefetch_count: u16,
    /// The delay before a link reconnects.
    pub reconnect_delay: Duration,
    /// The most links that a message passes on its way to a federated exchange.
    pub max_hops: u16,
    /// The `x-expires` of the queue that an exchange's link declares.
    pub expires_ms: Option<i64>,
    /// The `x-message-ttl` of that queue.
    pub message_ttl_ms: Option<i64>,
    /// The `x-ha-policy` of that queue.
    pub ha_policy: Option<Arc<str>>,
    /// The `x-queue-type` of that queue.
    pub queue_type: Option<Arc<str>>,
    /// Whether that queue stays when the link is removed.
    pub keeps_resources: bool,
    /// Whether messages keep their `user_id`.
    pub trust_user_id: bool,
    /// The point at which a message is acknowledged at the upstream.
    pub ack_mode: AckMode,
}

impl Upstream {
    /// Reads an upstream of the vhost `local_vhost`.
    ///
    /// # Errors
    /// If a URI is malformed or a number is out of range.
    pub fn new(selected: &Selected, local_vhost: &str) -> Result<Self, LinkError> {
        let Selected { name, value } = selected;
        let text = |key| value.get(key).and_then(ParameterValue::as_str);
        let uri = value.get("uri").ok_or_else(|| LinkError::new("the upstream has no uri"))?;
        let default_tag = || format!("federation-link-{name}").into();
        let prefetch_count = integer(value, "prefetch-count", 0)?;
        let ack_mode = text("ack-mode").map_or_else(|| Some(AckMode::default()), AckMode::parse);
        Ok(Self {
            name: Arc::clone(name),
            endpoints: Endpoints::parse(uri)?.with_default_vhost(local_vhost),
            consumer_tag: text("consumer-tag").map_or_else(default_tag, Arc::from),
            prefetch_count: prefetch_count.map_or(DEFAULT_PREFETCH_COUNT, saturate),
            reconnect_delay: reconnect_delay(value)?,
            max_hops: integer(value, "max-hops", 1)?.map_or(1, saturate),
            expires_ms: integer(value, "expires", 1)?,
            message_ttl_ms: integer(value, "message-ttl", 0)?,
            ha_policy: text("ha-policy").map(Arc::from),
            queue_type: text("queue-type").map(Arc::from),
            keeps_resources: text("resource-cleanup-mode") == Some("never"),
            trust_user_id: value.get("trust-user-id") == Some(&ParameterValue::Bool(true)),
            ack_mode: ack_mode.ok_or_else(|| LinkError::new("ack-mode is not a known mode"))?,
        })
    }

    /// Returns the name of a link's connections.
    #[must_use]
    pub fn connection_name(&self, policy: &str) -> String {
        format!("Federation link (upstream: {}, policy: {policy})", self.name)
    }
}

fn number(value: &ParameterValue, key: &str) -> Option<f64> {
    match value.get(key)? {
        ParameterValue::Integer(number) => Some(*number as f64),
        ParameterValue::Float(number) => Some(*number),
        _ => None,
    }
}

/// Reads an integer of at least `min`. A fraction is rounded down.
fn integer(value: &ParameterValue, key: &str, min: i64) -> Result<Option<i64>, LinkError> {
    match number(value, key).map(|number| number.floor() as i64) {
        Some(number) if number < min => {
            Err(LinkError::new(format!("{key} must be at least {min}, but is {number}")))
        }
        number => Ok(number),
    }
}

fn saturate(number: i64) -> u16 {
    u16::try_from(number).unwrap_or(u16::MAX)
}

fn reconnect_delay(value: &ParameterValue) -> Result<Duration, LinkError> {
    number(value, "reconnect-delay").map_or(Ok(DEFAULT_RECONNECT_DELAY), |seconds| {
        Duration::try_from_secs_f64(seconds.min(f64::from(u32::MAX))).map_err(|_| {
            LinkError::new(format!("reconnect-delay must be at least 0, but is {seconds}"))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upstream(options: &[(&str, ParameterValue)]) -> Result<Upstream, LinkError> {
        let mut fields = vec![("uri".into(), "amqp://me:secret@there".into())];
        fields.extend(options.iter().map(|(key, value)| ((*key).into(), value.clone())));
        Upstream::new(&Selected { name: "u".into(), value: ParameterValue::Object(fields) }, "shop")
    }

    #[test]
    fn upstream_has_the_defaults_of_rabbitmq() {
        let upstream = upstream(&[]).unwrap();
        assert_eq!(upstream.endpoints.first().vhost(), "shop");
        assert_eq!(&*upstream.consumer_tag, "federation-link-u");
        assert_eq!((upstream.prefetch_count, upstream.max_hops), (1000, 1));
        assert_eq!(upstream.reconnect_delay, Duration::from_secs(5));
        assert_eq!(upstream.ack_mode, AckMode::OnConfirm);
        assert!(!upstream.trust_user_id && !upstream.keeps_resources);
        assert!(!format!("{upstream:?}").contains("secret"));
    }

    #[test]
    fn numbers_are_rounded_and_capped() {
        let upstream = upstream(&[
            ("prefetch-count", 100_000.into()),
            ("reconnect-delay", ParameterValue::Float(0.25)),
            ("expires", ParameterValue::Float(3.6e6)),
        ]);
        let upstream = upstream.unwrap();
        assert_eq!((upstream.prefetch_count, upstream.expires_ms), (u16::MAX, Some(3_600_000)));
        assert_eq!(upstream.reconnect_delay, Duration::from_millis(250));
    }

    #[test]
    fn number_below_its_range_names_the_key() {
        for key in ["prefetch-count", "reconnect-delay", "max-hops", "expires", "message-ttl"] {
            let error = upstream(&[(key, (-1).into())]).unwrap_err().to_string();
            assert!(error.starts_with(&format!("{key} must be at least")), "{error}");
        }
    }
}
