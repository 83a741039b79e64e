//! Chooses the user and the vhost of a CONNECT.
// rabbitmq: MQTT authentication and virtual hosts

use std::sync::Arc;

use leveret_frontend::connection::{Login, LoginCredentials};
use leveret_frontend::contract::Broker;
use leveret_model::Topology;

use super::turn::Turn;
use crate::codec::Connect;
use crate::fault::{Fault, Reason};

/// The global parameter that maps the names in certificates to vhosts.
const CERTIFICATE_VHOSTS: &str = "mqtt_default_vhosts";
/// The global parameter that maps ports to vhosts.
const PORT_VHOSTS: &str = "mqtt_port_to_vhost_mapping";

/// Returns the name of the mechanism that a client uses.
pub(super) fn mechanism<B>(connect: &Connect<'_>, cx: &Turn<'_, B>) -> &'static str {
    match certificate(cx) {
        _ if has_credentials(connect) => "PLAIN",
        Some(_) => "EXTERNAL",
        None => "ANONYMOUS",
    }
}

pub(super) fn start<B: Broker>(connect: &Connect<'_>, cx: &Turn<'_, B>) -> Result<Login, Fault> {
    let settings = &cx.hub.settings;
    let refused = |text| Fault::new(Reason::BAD_CREDENTIALS, text);
    let of_port =
        || mapped(&cx.broker.topology(), PORT_VHOSTS, &cx.broker.socket().local_port.to_string());
    let with_password = |name: &str, password: &[u8]| {
        if !settings.ignore_colons_in_username
            && let Some((vhost, user)) = name.rsplit_once(':')
        {
            (LoginCredentials::new(user, password), Some(vhost.into()))
        } else {
            (LoginCredentials::new(name, password), None)
        }
    };
    let allows_anonymous = settings.allow_anonymous && !settings.anonymous_user.is_empty();
    let (credentials, vhost) = match certificate(cx) {
        _ if has_credentials(connect) => {
            let password = connect.password.ok_or_else(|| refused("the password is missing"))?;
            with_password(connect.user.unwrap_or_default(), password)
        }
        // The name is not split: no password would prove the user in its last part.
        Some(name) => {
            let vhost = mapped(&cx.broker.topology(), CERTIFICATE_VHOSTS, name);
            (LoginCredentials::verified(name), vhost)
        }
        None if allows_anonymous => {
            with_password(&settings.anonymous_user, settings.anonymous_pass.0.as_bytes())
        }
        None => return Err(refused("anonymous clients are not allowed")),
    };
    let vhost = vhost.or_else(of_port).unwrap_or_else(|| Arc::clone(&settings.vhost));
    Ok(Login::start(credentials, Some(vhost), cx.client, cx.broker, cx.now).checking_access_first())
}

/// Some libraries send empty strings when they have no credentials.
fn has_credentials(connect: &Connect<'_>) -> bool {
    connect.user.is_some_and(|it| !it.is_empty())
        || connect.password.is_some_and(|it| !it.is_empty())
}

fn certificate<'a, B>(cx: &'a Turn<'_, B>) -> Option<&'a str> {
    if cx.hub.settings.ssl_cert_login { cx.client.peer.certificate_name.as_deref() } else { None }
}

fn mapped(topology: &Topology, parameter: &str, key: &str) -> Option<Arc<str>> {
    topology.global_parameter(parameter)?.get(key)?.as_str().map(Arc::from)
}
