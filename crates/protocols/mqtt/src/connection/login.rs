//! Chooses the user and the vhost of a CONNECT.
// rabbitmq: MQTT authentication and virtual hosts

use std::sync::Arc;

use leveret_frontend::{Broker, Deferred};
use leveret_model::Topology;
use leveret_model::auth::{Credentials, LoginClient, LoginRequest, LoginResult};

use super::turn::Turn;
use crate::codec::Connect;
use crate::fault::{Fault, Reason};

/// The global parameter that maps the names in certificates to vhosts.
const CERTIFICATE_VHOSTS: &str = "mqtt_default_vhosts";
/// The global parameter that maps ports to vhosts.
const PORT_VHOSTS: &str = "mqtt_port_to_vhost_mapping";

/// A login that has been started.
pub(super) struct Login {
    pub(super) user: String,
    pub(super) vhost: Arc<str>,
    pub(super) result: Deferred<LoginResult>,
}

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
    let (name, proof) = match (certificate(cx), &settings.anonymous) {
        _ if has_credentials(connect) => {
            let password = connect.password.ok_or_else(|| refused("the password is missing"))?;
            (connect.user.unwrap_or_default(), Credentials::Password(password))
        }
        (Some(name), _) => (name, Credentials::Certificate),
        (None, Some((user, password))) => (&**user, Credentials::Password(password.as_bytes())),
        (None, None) => return Err(refused("anonymous clients are not allowed")),
    };
    // No password would prove the user in the last part of a certificate's name.
    let may_split =
        matches!(proof, Credentials::Password(_)) && !settings.ignore_colons_in_username;
    let parts = name.rsplit_once(':').filter(|_| may_split);
    let (named, user) = parts.map_or((None, name), |(vhost, user)| (Some(vhost.into()), user));
    let vhost = {
        let topology = cx.broker.topology();
        let of_port = mapped(&topology, PORT_VHOSTS, &cx.broker.local_port().to_string());
        match proof {
            Credentials::Password(_) => named.or(of_port),
            Credentials::Certificate => mapped(&topology, CERTIFICATE_VHOSTS, name).or(of_port),
        }
    };
    let request = LoginRequest { proof, ..cx.client.peer.log_in(user, &[]) };
    let vhost = vhost.unwrap_or_else(|| Arc::clone(&settings.vhost));
    let id = cx.client.client_id.clone().unwrap_or_default();
    let client = LoginClient { id, vhost: Arc::clone(&vhost) };
    let result = cx.broker.authenticate_client(&request, client, cx.now);
    Ok(Login {
        user: user.to_owned(),
        vhost,
        result: Deferred::new(result, cx.broker.waker(cx.client.key())),
    })
}

/// Some libraries send empty strings when they have no credentials.
fn has_credentials(connect: &Connect<'_>) -> bool {
    connect.user.is_some_and(|it| !it.is_empty())
        || connect.password.is_some_and(|it| !it.is_empty())
}

fn certificate<'a, B>(cx: &'a Turn<'_, B>) -> Option<&'a str> {
    cx.client.peer.certificate_name.as_deref().filter(|_| cx.hub.settings.ssl_cert_login)
}

fn mapped(topology: &Topology, parameter: &str, key: &str) -> Option<Arc<str>> {
    topology.global_parameter(parameter)?.get(key)?.as_str().map(Arc::from)
}
