//! Explains the links that are defined, but that no node reports.

use crate::api::App;
use leveret_model::view::{LinkId, LinkKind, LinkState};

/// The reason of an unreported link that nothing keeps from running.
pub(super) const MOVING: &str =
    "no node reports this link; it is starting or moving to another node";

/// Returns the reason why no link can run, as far as this node can tell.
pub(super) fn obstacle(app: &App) -> Option<String> {
    let is_level_0 = app.admin.feature_level() == 0 && !app.admin.members().is_empty();
    is_level_0.then(|| LinkState::NEEDS_LEVEL_1.to_owned()).or_else(|| app.admin.isolation())
}

/// Returns the state of an unreported link, given the result of [`obstacle`].
pub(super) fn state(app: &App, id: &LinkId, obstacle: Option<&str>) -> LinkState {
    let (component, name) = match id.kind {
        LinkKind::DynamicShovel | LinkKind::StaticShovel => ("shovel", &id.name),
        _ => ("federation-upstream", &id.upstream),
    };
    let lacks_owner = app.read(|topology| {
        topology.vhost(&id.vhost).is_some_and(|vhost| {
            vhost.parameter(component, name).is_some() && vhost.ownership(component, name).is_none()
        })
    });
    match (obstacle, lacks_owner.then(|| id.not_started())) {
        (None, None) => LinkState::Starting,
        (Some(obstacle), None) => LinkState::Stopped(obstacle.into()),
        (None, Some(remedy)) => LinkState::Stopped(remedy.into()),
        (Some(obstacle), Some(remedy)) => {
            LinkState::Stopped(format!("{obstacle}; also, {remedy}").into())
        }
    }
}
