//! IP networks in CIDR notation, as configuration values.

use ipnet::IpNet;
use serde::{Deserializer, Serialize, Serializer, de};
use std::net::IpAddr;
use std::str::FromStr;

/// An IP network such as `10.0.0.0/8`, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network(IpNet);

impl Network {
    /// Returns whether the network contains an address. An IPv4-mapped address counts as IPv4.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let single = || text.parse().map(|address: IpAddr| IpNet::from(address.to_canonical()));
        let network = text.parse::<IpNet>().or_else(|_| single());
        network
            .map(Self)
            .map_err(|_| format!("`{text}` is not an IP address or a network such as 10.0.0.0/8"))
    }
}

impl Serialize for Network {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

/// Deserialises a list of networks that may also be written as a single string.
pub fn list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Network>, D::Error> {
    let texts = super::values::one_or_many(deserializer)?;
    texts.iter().map(|text| text.parse().map_err(de::Error::custom)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_and_single_addresses_contain_their_addresses() {
        for (network, address, is_inside) in [
            ("10.0.0.0/8", "10.200.0.1", true),
            ("10.0.0.0/8", "::ffff:10.0.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.0.0.7", "10.0.0.7", true),
            ("10.0.0.7", "10.0.0.8", false),
            ("fd00::/8", "fd12::1", true),
            ("::/0", "10.0.0.1", false),
        ] {
            let found = network.parse::<Network>().unwrap().contains(address.parse().unwrap());
            assert_eq!(found, is_inside, "{address} in {network}");
        }
        for text in ["10.0.0.0/33", "proxy.example", ""] {
            assert!(text.parse::<Network>().is_err(), "{text}");
        }
    }
}
