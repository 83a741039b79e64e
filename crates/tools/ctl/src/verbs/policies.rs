//! Verbs for policies, runtime parameters and vhost limits.

use super::request::{Request, delete, parse_json, put, send_all};
use super::{Options, path_segment};
use anyhow::bail;
use clap::Subcommand;
use leveret_api::{Name, PolicyRequest, ValueRequest};
use serde_json::Value;

/// The names of a vhost's limits.
pub(super) const VHOST_LIMITS: [&str; 2] = ["max-connections", "max-queues"];

/// Verbs for policies, parameters and limits.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum PolicyVerb {
    /// Set the connection and queue limits of a virtual host.
    SetVhostLimits {
        /// Limits as JSON, such as `{"max-connections": 10, "max-queues": 100}`.
        definition: String,
    },
    /// Remove all limits of a virtual host.
    ClearVhostLimits,
    /// Create or replace a policy.
    SetPolicy(PolicyArgs),
    /// Delete a policy.
    ClearPolicy {
        /// Name of the policy.
        name: String,
    },
    /// Create or replace an operator policy.
    SetOperatorPolicy(PolicyArgs),
    /// Delete an operator policy.
    ClearOperatorPolicy {
        /// Name of the operator policy.
        name: String,
    },
    /// Set a runtime parameter of a virtual host.
    SetParameter {
        /// Component that the parameter belongs to, such as vhost-limits.
        component: String,
        /// Name of the parameter.
        name: String,
        /// Value as JSON.
        value: String,
    },
    /// Delete a runtime parameter of a virtual host.
    ClearParameter {
        /// Component that the parameter belongs to, such as vhost-limits.
        component: String,
        /// Name of the parameter.
        name: String,
    },
    /// Set a global runtime parameter.
    SetGlobalParameter {
        /// Name of the parameter.
        name: String,
        /// Value as JSON.
        value: String,
    },
    /// Delete a global runtime parameter.
    ClearGlobalParameter {
        /// Name of the parameter.
        name: String,
    },
    /// Set the cluster name that is reported to clients.
    SetClusterName {
        /// The new cluster name.
        name: String,
    },
}

/// The arguments of `set_policy` and `set_operator_policy`.
#[derive(Debug, clap::Args)]
pub(super) struct PolicyArgs {
    /// Name of the policy.
    name: String,
    /// Regular expression that selects queues or exchanges by name.
    pattern: String,
    /// Policy keys as JSON, such as `{"max-length": 1000}`.
    definition: String,
    /// Priority of the policy; of several matching policies, the highest applies.
    #[arg(long, default_value_t = 0)]
    priority: i64,
    /// Kind of object to match: `queues`, `classic_queues`, `quorum_queues`, `streams`, `exchanges`
    /// or `all` [default: all for a policy, queues for an operator policy].
    #[arg(long, value_name = "KIND")]
    apply_to: Option<String>,
}

impl PolicyVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let vhost = &options.vhost;
        let v = path_segment(&options.vhost);
        let (message, requests) = match self {
            Self::SetVhostLimits { definition } => (
                format!("Setting vhost limits to \"{definition}\" for vhost \"{vhost}\" ..."),
                vhost_limits(definition, &format!("/api/vhost-limits/{v}"))?,
            ),
            Self::ClearVhostLimits => (
                format!("Clearing vhost \"{vhost}\" limits ..."),
                VHOST_LIMITS.map(|limit| delete(format!("/api/vhost-limits/{v}/{limit}"))).into(),
            ),
            Self::SetPolicy(policy) => (
                policy.message("policy", vhost),
                vec![policy.request(&format!("/api/policies/{v}"), "all")?],
            ),
            Self::SetOperatorPolicy(policy) => (
                policy.message("operator policy override", vhost),
                vec![policy.request(&format!("/api/operator-policies/{v}"), "queues")?],
            ),
            Self::ClearPolicy { name } => (
                format!("Clearing policy \"{name}\" on vhost \"{vhost}\" ..."),
                vec![delete(format!("/api/policies/{v}/{}", path_segment(name)))],
            ),
            Self::ClearOperatorPolicy { name } => (
                format!("Clearing operator policy \"{name}\" on vhost \"{vhost}\" ..."),
                vec![delete(format!("/api/operator-policies/{v}/{}", path_segment(name)))],
            ),
            Self::SetParameter { component, name, value } => (
                format!(
                    "Setting runtime parameter \"{name}\" for component \"{component}\" to \"{value}\" in vhost \"{vhost}\" ..."
                ),
                vec![put(parameter(component, &v, name), &value_of(value)?)],
            ),
            Self::ClearParameter { component, name } => (
                format!(
                    "Clearing runtime parameter \"{name}\" for component \"{component}\" on vhost \"{vhost}\" ..."
                ),
                vec![delete(parameter(component, &v, name))],
            ),
            Self::SetGlobalParameter { name, value } => (
                format!("Setting global runtime parameter \"{name}\" to \"{value}\" ..."),
                vec![put(
                    format!("/api/global-parameters/{}", path_segment(name)),
                    &value_of(value)?,
                )],
            ),
            Self::ClearGlobalParameter { name } => (
                format!("Clearing global runtime parameter \"{name}\" ..."),
                vec![delete(format!("/api/global-parameters/{}", path_segment(name)))],
            ),
            Self::SetClusterName { name } => (
                format!("Setting cluster name to {name} ..."),
                vec![put("/api/cluster-name".into(), &Name { name: name.clone() })],
            ),
        };
        let result = send_all(options, &message, requests).await;
        let is_global = matches!(
            self,
            Self::SetGlobalParameter { .. }
                | Self::ClearGlobalParameter { .. }
                | Self::SetClusterName { .. }
        );
        if result.is_err() && !is_global {
            options.require_vhost().await?;
        }
        result
    }
}

fn parameter(component: &str, vhost: &str, name: &str) -> String {
    format!("/api/parameters/{}/{vhost}/{}", path_segment(component), path_segment(name))
}

fn value_of(text: &str) -> anyhow::Result<ValueRequest> {
    Ok(ValueRequest { value: parse_json("value", text)? })
}

impl PolicyArgs {
    fn message(&self, what: &str, vhost: &str) -> String {
        let Self { name, pattern, definition, priority, .. } = self;
        format!(
            "Setting {what} \"{name}\" for pattern \"{pattern}\" to \"{definition}\" with priority \"{priority}\" for vhost \"{vhost}\" ..."
        )
    }

    fn request(&self, base_path: &str, apply_to: &str) -> anyhow::Result<Request> {
        let body = PolicyRequest {
            pattern: self.pattern.clone(),
            definition: parse_json("definition", &self.definition)?,
            priority: Some(self.priority),
            apply_to: Some(self.apply_to.as_deref().unwrap_or(apply_to).to_owned()),
        };
        Ok(put(format!("{base_path}/{}", path_segment(&self.name)), &body))
    }
}

/// Builds the requests that replace all limits of a vhost. Removals come last, so that a refused
/// definition lifts no limit.
fn vhost_limits(definition: &str, base_path: &str) -> anyhow::Result<Vec<Request>> {
    let mut requests = limits(definition, base_path, &VHOST_LIMITS)?;
    let given = parse_json("definition", definition)?;
    let others = VHOST_LIMITS.into_iter().filter(|name| given.get(name).is_none());
    requests.extend(others.map(|name| delete(format!("{base_path}/{name}"))));
    Ok(requests)
}

/// Builds one request per limit in a JSON definition. Those that the broker may refuse come first,
/// so that a refused definition sets no limit.
pub(super) fn limits(
    definition: &str,
    base_path: &str,
    names: &[&str],
) -> anyhow::Result<Vec<Request>> {
    let definition = parse_json("definition", definition)?;
    let Some(limits) = definition.as_object() else {
        bail!("limits must be a JSON object such as {{\"max-connections\": 10}}");
    };
    let request = |(name, value): (&String, &Value)| {
        put(format!("{base_path}/{}", path_segment(name)), &ValueRequest { value: value.clone() })
    };
    let mut limits = Vec::from_iter(limits);
    limits.sort_by_key(|(name, value)| names.contains(&name.as_str()) && value.is_i64());
    Ok(limits.into_iter().map(request).collect())
}
