//! The keys that release 0.3.0 kept apart from its [`Config`].

use super::{Config, copy_descriptions};
use crate::amqp10::Amqp10;
use crate::mqtt::Mqtt;
use crate::service_bus::ServiceBus;
use crate::sign_on::WebOAuth;
use crate::stomp::Stomp;
use crate::table::merge;
use crate::websocket::{WebListener, WebStomp};
use schemars::JsonSchema;
use serde::ser::Error as _;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use toml::Table;
use toml::ser::Error;

released_section! {
    /// The keys that [`Config`] lacks.
    Additions from crate::Config {
        ignore_rabbitmq_data: bool,
        management: Management,
        auth: Auth,
        amqp10: Amqp10,
        web_amqp: WebListener,
        service_bus: ServiceBus,
        stomp: Stomp,
        web_stomp: WebStomp,
        mqtt: Mqtt,
        web_mqtt: WebListener,
    }
}
released_section! { Management from crate::Management { oauth: WebOAuth, } }
released_section! { Auth from crate::Auth { ldap: Ldap, } }
released_section! { Ldap from crate::LdapAuth { ssl_options: LdapTls, } }
released_section! { LdapTls from crate::LdapTls { sni: String, accept_common_name: bool, } }

impl Additions {
    /// Returns the whole configuration for display, with its secrets masked.
    pub fn shown_with(&self, config: &Config) -> Result<Json, Error> {
        let mut table = Table::try_from(config)?;
        merge(&mut table, Table::try_from(self)?);
        let whole: crate::Config = table.try_into().map_err(Error::custom)?;
        serde_json::to_value(Table::try_from(whole.without_secrets())?).map_err(Error::custom)
    }
}
