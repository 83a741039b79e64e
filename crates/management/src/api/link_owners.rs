//! Sets the owners of shovel and federation parameters. An owner that a client supplies is
//! replaced.

use super::App;
use crate::caller::Caller;
use crate::error::ApiError;
use leveret_engine::parameter::owner::{self, Owner};
use leveret_engine::parameter::uris;
use leveret_engine::policy::federation::UPSTREAM;
use leveret_engine::{BrokerError, ParameterValue, Timestamp, Topology};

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
        Self { owner, now: app.propose.now(), cluster_name: app.node.cluster_name() }
    }

    fn claim(
        &self,
        topology: &Topology,
        parameter: ParameterName<'_>,
        value: &ParameterValue,
    ) -> ParameterValue {
        let mut value = self.owner.claim(value, self.now);
        if parameter.component == UPSTREAM {
            let earlier = topology.vhost(parameter.vhost).and_then(|it| owner::downstream_name(it));
            owner::set_downstream_name(&mut value, earlier.unwrap_or(&self.cluster_name));
        }
        value
    }
}

impl ParameterName<'_> {
    /// Returns the stored value if it has the same definition as `value`.
    fn unchanged<'t>(
        self,
        topology: &'t Topology,
        value: &ParameterValue,
    ) -> Option<&'t ParameterValue> {
        let stored = topology.vhost(self.vhost)?.parameter(self.component, self.name)?;
        owner::is_same_definition(stored, value).then_some(stored)
    }
}

/// Returns the value to store for a `PUT`. Repeating the request does not disturb a running link.
///
/// # Errors
/// Fails if a local URI names a vhost that the caller cannot open.
pub(super) async fn for_put(
    app: &App,
    caller: &Caller,
    parameter: ParameterName<'_>,
    value: ParameterValue,
) -> Result<ParameterValue, ApiError> {
    if !owner::is_owned(parameter.component) {
        return Ok(value);
    }
    let user = caller.user();
    let vhosts = uris::local_vhosts(parameter.component, parameter.vhost, &value);
    for vhost in vhosts.iter().filter(|_| !user.operator) {
        let check = || app.read(|topology| topology.check_vhost(user, vhost));
        if caller.authorize(check).await.is_err() {
            // rabbitmq: rabbit_shovel_util validate_params_user
            let text = format!("user \"{}\" may not connect to vhost \"{vhost}\"", user.name);
            return Err(BrokerError::Validation(text.into()).into());
        }
    }
    let author = Author::new(app, app.read(|topology| Owner::of(user, topology)));
    Ok(app.read(|topology| match parameter.unchanged(topology, &value) {
        Some(stored) if Owner::read(stored).as_ref() == Some(&author.owner) => stored.clone(),
        _ => author.claim(topology, parameter, &value),
    }))
}

/// Returns the value to store for an import, or `None` if the link is defined that way already. It
/// then keeps its owner, or stays stopped. Without an `author`, the link is stored stopped.
pub(super) fn for_import(
    topology: &Topology,
    author: Option<&Author>,
    parameter: ParameterName<'_>,
    value: ParameterValue,
) -> Option<ParameterValue> {
    if !owner::is_owned(parameter.component) {
        return Some(value);
    }
    let claimed = || match author {
        Some(author) => author.claim(topology, parameter, &value),
        None => owner::without(&value),
    };
    parameter.unchanged(topology, &value).is_none().then(claimed)
}
