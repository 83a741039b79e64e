//! The meaning of a URI to an AMQP 1.0 end.
// rabbitmq: amqp10_client parse_uri

use leveret_amqp10::FRAME_BYTES_MIN;
use leveret_client::amqp10::Credentials;
use leveret_client::handshake::Mechanism;

use super::{Address, Endpoint};
use crate::LinkError;

/// The query parameters that only AMQP 1.0 reads.
pub(super) const KEYS: [&str; 5] =
    ["hostname", "sasl", "container_id", "idle_time_out", "max_frame_size"];

/// The default and the maximum of `max_frame_size`.
const FRAME_BYTES: u32 = 128 << 10;
const FRAME_BYTES_MAX: u32 = 4 << 20;

/// The settings of an AMQP 1.0 connection.
pub(crate) struct Amqp10Options<'a> {
    pub(crate) credentials: Credentials<'a>,
    pub(crate) hostname: String,
    pub(crate) container_id: Option<&'a str>,
    pub(crate) idle_timeout_ms: Option<u32>,
    pub(crate) frame_bytes_max: u32,
}

impl Endpoint {
    /// Returns the settings for AMQP 1.0. Fails if the URI is local or has an invalid one.
    pub(crate) fn amqp10(&self) -> Result<Amqp10Options<'_>, LinkError> {
        let Address::Remote { host, .. } = &self.address else {
            return Err(LinkError::new("amqp10 requires a host; use `local` for this broker"));
        };
        let number = |key| {
            let invalid = |_| LinkError::new(format!("{key} is not a whole number in its range"));
            self.parameter(key).map(str::parse::<u32>).transpose().map_err(invalid)
        };
        let heartbeat_ms = u32::from(self.options.heartbeat_seconds) * 1000;
        let frame_bytes_max = number("max_frame_size")?.unwrap_or(FRAME_BYTES);
        Ok(Amqp10Options {
            credentials: self.credentials()?,
            hostname: match (self.parameter("hostname"), &self.vhost) {
                (Some(_), Some(_)) => return Err(LinkError::new("set either a vhost or hostname")),
                (Some(hostname), None) => hostname.to_owned(),
                (None, Some(vhost)) => format!("vhost:{vhost}"),
                (None, None) => host.clone(),
            },
            container_id: self.parameter("container_id"),
            idle_timeout_ms: number("idle_time_out")?.or(Some(heartbeat_ms)).filter(|ms| *ms > 0),
            frame_bytes_max: frame_bytes_max.clamp(FRAME_BYTES_MIN, FRAME_BYTES_MAX),
        })
    }

    fn credentials(&self) -> Result<Credentials<'_>, LinkError> {
        let is_external = self.options.mechanisms.first() == Some(&Mechanism::External);
        let (user, password) = self.login();
        match (self.parameter("sasl"), self.user.is_some()) {
            (Some("external"), _) => Ok(Credentials::External),
            (None, _) if is_external => Ok(Credentials::External),
            (Some("anon"), _) | (None | Some("none"), false) => Ok(Credentials::Anonymous),
            (None | Some("none" | "plain"), true) => Ok(Credentials::Plain(user, password)),
            (Some("plain"), false) => Err(LinkError::new("sasl=plain requires a user name")),
            _ => Err(LinkError::new("sasl must be plain, anon, external or none")),
        }
    }

    fn parameter(&self, key: &str) -> Option<&str> {
        self.options.amqp10.get(key).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_and_hostname_follow_the_uri() {
        for (uri, credentials, hostname) in [
            ("amqp://h", Credentials::Anonymous, "h"),
            ("amqp://u:p@h?hostname=vhost%3Aa", Credentials::Plain("u", "p"), "vhost:a"),
            ("amqp://u:p@h/b?sasl=anon", Credentials::Anonymous, "vhost:b"),
            ("amqps://h?sasl=external", Credentials::External, "h"),
        ] {
            let endpoint = Endpoint::parse(uri).unwrap();
            let options = endpoint.amqp10().unwrap();
            assert!(options.credentials == credentials && options.hostname == hostname, "{uri}");
        }
    }

    #[test]
    fn invalid_parameters_matter_only_to_amqp_1() {
        for query in ["sasl=plain", "sasl=x", "idle_time_out=-1", "hostname=a"] {
            let endpoint = Endpoint::parse(&format!("amqp://h/v?{query}")).unwrap();
            assert!(endpoint.amqp10().is_err(), "{query}");
        }
    }
}
