//! Sets and deletes policies, and applies them to existing queues and exchanges.

use super::exchanges::alternate;
use super::vhost::Vhost;
use super::{Changes, Topology};
use crate::auth::Dialect;
use crate::command::{Change, Outcome, PolicySpec};
use crate::error::BrokerError;
use crate::exchange::Exchange;
use crate::policy::{Policy, PolicyOwner};
use std::sync::Arc;

impl Topology {
    pub(super) fn put_policy(
        &mut self,
        spec: &PolicySpec,
        dialect: Dialect,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let policy = Policy::new(spec, dialect, PolicyOwner::User)?;
        let vhost = self.vhost_mut(&spec.vhost)?;
        if vhost.policy(&spec.name).is_some_and(|known| **known == policy) {
            return Ok(Outcome::Put { created: false });
        }
        let created = vhost.policies.put(policy);
        vhost.apply_policies(changes);
        Ok(Outcome::Put { created })
    }

    pub(super) fn put_operator_policy(
        &mut self,
        spec: &PolicySpec,
        dialect: Dialect,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let policy = Policy::new(spec, dialect, PolicyOwner::Operator)?;
        let vhost = self.vhost_mut(&spec.vhost)?;
        if vhost.operator_policy(&spec.name).is_some_and(|known| **known == policy) {
            return Ok(Outcome::Put { created: false });
        }
        let created = vhost.operator_policies.put(policy);
        vhost.apply_policies(changes);
        Ok(Outcome::Put { created })
    }

    pub(super) fn delete_policy(
        &mut self,
        vhost: &str,
        name: &str,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let vhost = self.vhost_mut(vhost)?;
        let existed = vhost.policies.remove(name);
        if existed {
            vhost.apply_policies(changes);
        }
        Ok(Outcome::Deleted { existed })
    }

    pub(super) fn delete_operator_policy(
        &mut self,
        vhost: &str,
        name: &str,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let vhost = self.vhost_mut(vhost)?;
        let existed = vhost.operator_policies.remove(name);
        if existed {
            vhost.apply_policies(changes);
        }
        Ok(Outcome::Deleted { existed })
    }
}

impl Vhost {
    /// Re-evaluates the policies of every queue and exchange.
    fn apply_policies(&mut self, changes: &mut Changes) {
        changes.push(Change::ParametersChanged { vhost: Some(self.info.name.clone()) });
        for slot in self.queues.sorted_slots() {
            let known = self.queues.at(slot).map(|entry| Arc::clone(&entry.meta));
            let Some(known) = known else { continue };
            let changed = self.with_policies(&known);
            if changed == *known {
                continue;
            }
            let changed = Arc::new(changed);
            if let Some(entry) = self.queues.at_mut(slot) {
                entry.meta = changed.clone();
                changes.push(Change::QueueChanged(changed));
            }
        }
        for slot in self.exchanges.sorted_slots() {
            self.apply_to_exchange(slot, changes);
        }
    }

    fn apply_to_exchange(&mut self, slot: u32, changes: &mut Changes) {
        let Some(entry) = self.exchanges.at_mut(slot) else { return };
        let policy = self.policies.for_exchange(&entry.meta.name);
        if entry.meta.is_default() || entry.meta.policy.as_ref() == policy {
            return;
        }
        let changed = Arc::new(Exchange {
            alternate: alternate(&entry.meta.arguments, policy.map(|policy| &**policy)),
            policy: policy.cloned(),
            ..Exchange::clone(&entry.meta)
        });
        entry.meta = changed.clone();
        changes.push(Change::ExchangeChanged(changed));
    }
}
