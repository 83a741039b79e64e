//! The `[new_vhosts]` section.

use super::permissions::Permissions;
use leveret_model::ParameterValue;
use leveret_model::auth::Pattern;
use leveret_model::command::ApplyTo;
use leveret_settings::values;
use leveret_settings::values::Secret;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Limits, operator policies and users to apply to each newly created vhost.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NewVhosts {
    /// Named vhost limits, such as `[new_vhosts.limits.small]`, each with `vhost_pattern`,
    /// `max_connections` and `max_queues`. If several match a vhost, the first by name applies.
    pub limits: BTreeMap<String, NewLimits>,
    /// Operator policies by name, each with `vhost_pattern`, `queue_pattern`, `apply_to` and
    /// `definition`. An omitted pattern matches everything.
    pub operator_policies: BTreeMap<String, NewPolicy>,
    /// Users by name, each with `vhost_pattern`, `password`, `tags` and `permissions`. An existing
    /// user only receives the permissions.
    pub users: BTreeMap<String, NewUser>,
}

/// Limits for new vhosts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NewLimits {
    /// Regular expression that selects the vhosts.
    pub vhost_pattern: String,
    /// Maximum number of concurrent connections.
    pub max_connections: Option<u64>,
    /// Maximum number of queues.
    pub max_queues: Option<u64>,
}

/// An operator policy for new vhosts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NewPolicy {
    /// Regular expression that selects the vhosts.
    pub vhost_pattern: String,
    /// Regular expression that selects the queues.
    pub queue_pattern: String,
    /// `all`, `queues`, `classic_queues`, `quorum_queues` or `streams`.
    pub apply_to: String,
    /// The policy definition, by policy key.
    #[schemars(with = "BTreeMap<String, serde_json::Value>")]
    pub definition: BTreeMap<String, ParameterValue>,
}

/// A user with access to new vhosts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NewUser {
    /// Regular expression that selects the vhosts.
    pub vhost_pattern: String,
    /// The password. Without one, password logins are disabled for the user.
    pub password: Secret,
    /// The user's tags, which determine its access to the management API.
    #[serde(deserialize_with = "values::one_or_many")]
    pub tags: Vec<String>,
    /// The user's permissions in the vhost. Defaults to full access.
    pub permissions: Permissions,
}

impl NewVhosts {
    /// Returns the reason why an entry is invalid, if any is.
    pub(super) fn validation_error(&self) -> Option<&'static str> {
        let limits = self.limits.values().map(|limits| &limits.vhost_pattern);
        let policies = self.operator_policies.values();
        let policies = policies.flat_map(|policy| [&policy.vhost_pattern, &policy.queue_pattern]);
        let users = self.users.values().map(|user| &user.vhost_pattern);
        if limits.chain(policies).chain(users).any(|pattern| Pattern::new(pattern).is_err()) {
            return Some("a pattern is not a valid regular expression");
        }
        let mut policies = self.operator_policies.values();
        policies
            .any(|policy| ApplyTo::parse(&policy.apply_to).is_none())
            .then_some("apply_to must be all, queues, classic_queues, quorum_queues or streams")
    }
}

impl Default for NewLimits {
    fn default() -> Self {
        Self { vhost_pattern: match_all(), max_connections: None, max_queues: None }
    }
}

impl Default for NewPolicy {
    fn default() -> Self {
        Self {
            vhost_pattern: match_all(),
            queue_pattern: match_all(),
            apply_to: "all".to_owned(),
            definition: BTreeMap::new(),
        }
    }
}

impl Default for NewUser {
    fn default() -> Self {
        Self {
            vhost_pattern: match_all(),
            password: Secret::default(),
            tags: Vec::new(),
            permissions: Permissions::default(),
        }
    }
}

fn match_all() -> String {
    ".*".to_owned()
}
