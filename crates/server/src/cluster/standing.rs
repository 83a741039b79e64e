//! The requests that a node outside a cluster sends to another node's control routes, and their
//! JSON bodies. Nodes of different releases exchange them, so fields may only be added.

use serde::{Deserialize, Serialize};

pub(super) use leveret_cluster::admission::standing::{Member, Rank, Role, Standing};

/// Takes the [`Rank`] of a caller that is looking for a cluster, or `null`; returns a [`Standing`].
pub(super) const STANDING: &str = "/control/cluster/standing";

/// Makes a standalone broker the first node of a cluster.
pub(super) const FOUND: &str = "/control/cluster/found";

/// Takes a node id and removes that stopped member; returns a [`Removal`].
pub(super) const REMOVE: &str = "/control/cluster/remove";

/// Takes a node name and frees it from a member that is down, for a node that has lost its data.
pub(super) const REPLACE: &str = "/control/cluster/replace";

/// Takes the address of a member that misses a peer at the receiver's address.
pub(super) const EXPECTED: &str = "/control/cluster/expected";

/// The response to [`REMOVE`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Removal {
    Removed,
    /// Repeating the request will not help.
    Refused(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_round_trip<T: Serialize + serde::de::DeserializeOwned>(released: &str) {
        let value: T = serde_json::from_str(released).unwrap();
        assert_eq!(serde_json::to_string(&value).unwrap(), released);
    }

    #[test]
    fn answers_keep_their_released_json() {
        let rank = r#"{"is_unlisted":false,"address":"h:1","name":"n"}"#;
        let member = r#"{"Member":{"cluster":"c","nodes":[1,300],"has_leader":true}}"#;
        for role in [r#""Busy""#, r#""New""#, r#""Standalone""#, member] {
            assert_round_trip::<Standing>(&format!(r#"{{"rank":{rank},"role":{role}}}"#));
        }
        for removal in [r#""Removed""#, r#"{"Refused":"reason"}"#] {
            assert_round_trip::<Removal>(removal);
        }
    }
}
