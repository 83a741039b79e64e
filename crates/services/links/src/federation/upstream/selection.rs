//! Selects the upstreams that a policy names.
// rabbitmq: rabbit_federation_upstream

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use leveret_model::Exchange;
use leveret_model::auth::Pattern;
use leveret_model::parameter::ParameterValue;
use leveret_model::policy::Policy;
use leveret_model::policy::federation::{KEYS, UPSTREAM, UPSTREAM_PATTERN, UPSTREAM_SET};

/// The implicit set of all upstreams. It hides a defined set of this name.
const ALL: &str = "all";

/// Returns whether a policy has a key that selects upstreams.
#[must_use]
pub fn federates(policy: &Policy) -> bool {
    KEYS.iter().any(|key| policy.get(key).is_some())
}

/// Returns whether an exchange is federated. An internal one never is, so a policy that matches all
/// names leaves out the exchanges of other brokers' links.
#[must_use]
pub fn federates_exchange(exchange: &Exchange) -> bool {
    !exchange.is_default()
        && !exchange.internal
        && exchange.policy.as_deref().is_some_and(federates)
}

/// A copy of the upstreams and upstream sets of a vhost.
#[derive(Clone, Default, PartialEq)]
pub struct Upstreams {
    upstreams: BTreeMap<Arc<str>, ParameterValue>,
    sets: BTreeMap<Arc<str>, ParameterValue>,
}

/// An upstream that a policy has selected.
#[derive(Clone, PartialEq)]
pub struct Selected {
    /// The name of the upstream.
    pub name: Arc<str>,
    /// The upstream's parameter, with the options of the set member that selected it.
    pub value: ParameterValue,
}

/// The key of a policy that selects its upstreams.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Selector<'a> {
    Name(&'a str),
    Pattern(&'a str),
    Set(&'a str),
}

impl<'a> Selector<'a> {
    pub(crate) fn of(definition: &'a [(Arc<str>, ParameterValue)]) -> Option<Self> {
        let text = |key: &str| definition.iter().find(|(name, _)| &**name == key)?.1.as_str();
        (text(UPSTREAM).map(Self::Name))
            .or_else(|| text(UPSTREAM_PATTERN).map(Self::Pattern))
            .or_else(|| text(UPSTREAM_SET).map(Self::Set))
    }
}

impl Upstreams {
    /// Copies the definitions from a list of components, names and values.
    pub fn new<'a>(
        parameters: impl IntoIterator<Item = (&'a Arc<str>, &'a Arc<str>, &'a ParameterValue)>,
    ) -> Self {
        let mut all = Self::default();
        for (component, name, value) in parameters {
            // The components have the names of the policy keys that refer to them.
            let definitions = match &**component {
                UPSTREAM => &mut all.upstreams,
                UPSTREAM_SET => &mut all.sets,
                _ => continue,
            };
            definitions.insert(Arc::clone(name), value.clone());
        }
        all
    }

    /// Returns the upstreams of a policy, without the undefined ones. A set may name one upstream
    /// several times. This may compile a pattern, so do not hold the topology lock.
    #[must_use]
    pub fn select(&self, policy: &Policy) -> Vec<Selected> {
        self.select_by(&policy.definition)
    }

    /// Like [`Self::select`], for a policy's definition. If release 0.1.0 has stored it with
    /// several of the keys, a name overrides a pattern, and a pattern a set.
    #[must_use]
    pub fn select_by(&self, definition: &[(Arc<str>, ParameterValue)]) -> Vec<Selected> {
        let Some(selector) = Selector::of(definition) else { return Vec::new() };
        let pattern = match selector {
            Selector::Pattern(source) => Pattern::new(source).ok(),
            _ => None,
        };
        self.selected_by(selector, |name| pattern.as_ref().is_some_and(|it| it.matches(name)))
            .collect()
    }

    /// Copies the selected upstreams one at a time. `matches` stands for the selector's pattern.
    pub(crate) fn selected_by<'a>(
        &'a self,
        selector: Selector<'_>,
        mut matches: impl FnMut(&str) -> bool + 'a,
    ) -> Box<dyn Iterator<Item = Selected> + 'a> {
        let names = self.upstreams.keys();
        match selector {
            Selector::Name(name) => Box::new(self.named(name).into_iter()),
            Selector::Pattern(_) => {
                Box::new(names.filter(move |name| matches(name)).filter_map(|it| self.named(it)))
            }
            Selector::Set(ALL) => Box::new(names.filter_map(|it| self.named(it))),
            Selector::Set(set) => {
                let members = self.sets.get(set).and_then(ParameterValue::as_list);
                Box::new(members.into_iter().flatten().filter_map(|member| self.member(member)))
            }
        }
    }

    fn named(&self, name: &str) -> Option<Selected> {
        let (name, value) = self.upstreams.get_key_value(name)?;
        Some(Selected { name: Arc::clone(name), value: value.clone() })
    }

    fn member(&self, member: &ParameterValue) -> Option<Selected> {
        let mut selected = self.named(member.get("upstream")?.as_str()?)?;
        if let ParameterValue::Object(fields) = &mut selected.value {
            for (key, value) in member.as_object()? {
                if !matches!(&**key, "upstream" | "uri") {
                    fields.retain(|(name, _)| name != key);
                    fields.push((Arc::clone(key), value.clone()));
                }
            }
        }
        Some(selected)
    }
}

impl Selected {
    /// Returns the name of the upstream exchange for the federated exchange `local`.
    #[must_use]
    pub fn exchange<'a>(&'a self, local: &'a str) -> &'a str {
        self.value.get("exchange").and_then(ParameterValue::as_str).unwrap_or(local)
    }

    /// Returns the name of the upstream queue for the federated queue `local`.
    #[must_use]
    pub fn queue<'a>(&'a self, local: &'a str) -> &'a str {
        self.value.get("queue").and_then(ParameterValue::as_str).unwrap_or(local)
    }
}

impl fmt::Debug for Selected {
    /// Omits the value, whose URIs have credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Selected").field("name", &self.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(fields: &[(&str, &str)]) -> ParameterValue {
        let fields = fields.iter().map(|&(key, value)| (key.into(), value.into()));
        ParameterValue::Object(fields.collect())
    }

    /// Returns `upstream:exchange` for each upstream that one policy key selects for exchange `x`.
    fn select(key: &str, value: &str) -> Vec<String> {
        let members = vec![
            object(&[("upstream", "west")]),
            object(&[("upstream", "undefined")]),
            object(&[("upstream", "west"), ("exchange", "override")]),
        ];
        let parameters = [
            (UPSTREAM, "east-1", object(&[("uri", "amqp://a")])),
            (UPSTREAM, "east-2", object(&[("uri", "amqp://b")])),
            (UPSTREAM, "west", object(&[("uri", "amqp://c"), ("exchange", "own")])),
            (UPSTREAM_SET, "twice", ParameterValue::List(members)),
            (UPSTREAM_SET, ALL, ParameterValue::List(Vec::new())),
            ("shovel", "east-3", object(&[])),
        ];
        let parameters = parameters.map(|(a, b, value)| (Arc::from(a), Arc::from(b), value));
        let upstreams = Upstreams::new(parameters.iter().map(|(a, b, value)| (a, b, value)));
        let selected = upstreams.select_by(&[(key.into(), value.into())]);
        selected.iter().map(|it| format!("{}:{}", it.name, it.exchange("x"))).collect()
    }

    #[test]
    fn policy_selects_by_name_pattern_or_set() {
        assert_eq!(select(UPSTREAM, "west"), ["west:own"]);
        assert_eq!(select(UPSTREAM_PATTERN, r"st-\d"), ["east-1:x", "east-2:x"]);
        assert_eq!(select(UPSTREAM_SET, ALL), ["east-1:x", "east-2:x", "west:own"]);
        assert_eq!(select(UPSTREAM_SET, "twice"), ["west:own", "west:override"]);
    }

    #[test]
    fn undefined_names_and_malformed_patterns_select_nothing() {
        for (key, value) in [(UPSTREAM, "east"), (UPSTREAM_SET, "west"), (UPSTREAM_PATTERN, "(")] {
            assert!(select(key, value).is_empty(), "{key}");
        }
    }
}
