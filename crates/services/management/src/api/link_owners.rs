//! Sets the owners of shovel and federation parameters.

use super::App;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::legacy;
use leveret_model::parameter::owner::{self, Owner, Ownership};
use leveret_model::parameter::uris;
use leveret_model::policy::federation::UPSTREAM;
use leveret_model::{BrokerError, ParameterValue, Timestamp, Topology, TopologyCommand};

/// The name of a parameter.
#[derive(Clone, Copy)]
pub(super) struct ParameterName<'a> {
    pub(super) vhost: &'a str,
    pub(super) component: &'a str,
    pub(super) name: &'a str,
}

/// The circumstances of a write, which are stored with a link.
pub(super) struct Author {
    owner: Owner,
    now: Timestamp,
    cluster_name: String,
}

impl Author {
    /// Describes a write by `owner` at this moment. It takes the topology's lock.
    pub(super) fn new(app: &App, owner: Owner) -> Self {
        Self { owner, now: app.admin.now(), cluster_name: app.admin.cluster_name() }
    }

    fn claim(&self, topology: &Topology, parameter: ParameterName<'_>) -> Ownership {
        let downstream_name = (parameter.component == UPSTREAM).then(|| {
            let earlier = topology.vhost(parameter.vhost).and_then(|it| owner::downstream_name(it));
            earlier.unwrap_or(&self.cluster_name).into()
        });
        Ownership { owner: self.owner.clone(), since: self.now, downstream_name }
    }
}

impl ParameterName<'_> {
    /// Returns the command that sets the parameter.
    pub(super) fn put(
        self,
        value: ParameterValue,
        ownership: Option<Ownership>,
    ) -> TopologyCommand {
        let vhost = self.vhost.into();
        let component = self.component.into();
        let name = self.name.into();
        TopologyCommand::put_parameter(vhost, component, name, value, ownership)
    }

    /// Returns the stored value and its owner if it has the same definition as `value`.
    fn unchanged<'t>(
        self,
        topology: &'t Topology,
        value: &ParameterValue,
    ) -> Option<(&'t ParameterValue, Option<&'t Ownership>)> {
        let vhost = topology.vhost(self.vhost)?;
        let stored = vhost.parameter(self.component, self.name)?;
        owner::is_equal(stored, value).then(|| (stored, vhost.ownership(self.component, self.name)))
    }
}

/// Returns the value and the owner to store for a `PUT`. Repeating the request does not disturb a
/// running link.
///
/// # Errors
/// Fails if a local URI names a vhost that the caller cannot open.
pub(super) async fn for_put(
    app: &App,
    caller: &Caller,
    parameter: ParameterName<'_>,
    value: ParameterValue,
) -> Result<(ParameterValue, Option<Ownership>), ApiError> {
    if !owner::is_owned(parameter.component) {
        return Ok((value, None));
    }
    let value = legacy::link_value(&value);
    let user = caller.user();
    if !user.operator {
        for vhost in &uris::local_vhosts(parameter.component, parameter.vhost, &value) {
            let check = || app.read(|topology| topology.check_vhost(user, vhost));
            if caller.authorize(check).await.is_err() {
                // rabbitmq: rabbit_shovel_util validate_params_user
                let text = format!("user \"{}\" may not connect to vhost \"{vhost}\"", user.name);
                return Err(BrokerError::Validation(text.into()).into());
            }
        }
    }
    let author = Author::new(app, app.read(|topology| Owner::of(user, topology)));
    Ok(app.read(|topology| match parameter.unchanged(topology, &value) {
        Some((stored, Some(it))) if it.owner == author.owner => (stored.clone(), Some(it.clone())),
        _ => (value.clone(), Some(author.claim(topology, parameter))),
    }))
}

/// Returns the command for an import, or `None` if the link is defined that way already. It then
/// keeps its owner, or stays stopped. Without an `author`, the link is stored stopped.
pub(super) fn for_import(
    topology: &Topology,
    author: Option<&Author>,
    parameter: ParameterName<'_>,
    value: ParameterValue,
) -> Option<TopologyCommand> {
    if !owner::is_owned(parameter.component) {
        return Some(parameter.put(value, None));
    }
    let value = legacy::link_value(&value);
    let is_changed = parameter.unchanged(topology, &value).is_none();
    is_changed.then(|| parameter.put(value, author.map(|it| it.claim(topology, parameter))))
}
