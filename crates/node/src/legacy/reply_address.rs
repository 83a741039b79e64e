//! The direct reply-to addresses of feature levels 0 and 1. Both are `NODE.SECRET` and have no
//! version field, so the base64 of the secret tells them apart.
//!
//! | version | secret | issued by |
//! |---|---|---|
//! | 0 | unpadded, URL-safe | a member of a cluster at level 0, because 0.1.0 routes no other |
//! | 1 | padded | a member at level 1, and a standalone broker below level 2 |

use base64::Engine as _;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;

/// Returns the version that `node` issues at `level`, or `None` from level 2 on. Node 0 is a
/// standalone broker.
pub(crate) fn version_at(level: FeatureLevel, node: NodeId) -> Option<u8> {
    match level {
        FeatureLevel::V0 if node != NodeId(0) => Some(0),
        FeatureLevel::V0 | FeatureLevel::V1 => Some(1),
        _ => None,
    }
}

/// Returns the version, node and secret of an address.
pub(crate) fn read(token: &str) -> Option<(u8, NodeId, [u8; 16])> {
    let (node, text) = token.split_once('.')?;
    let version = u8::from(text.ends_with('='));
    let mut secret = [0; 18];
    let len = alphabet(version).decode_slice(text, &mut secret).ok()?;
    Some((version, NodeId(node.parse().ok()?), secret[..len].try_into().ok()?))
}

/// Formats an address of version 0 or 1.
pub(crate) fn write(version: u8, node: NodeId, secret: [u8; 16]) -> String {
    assert!(version <= 1, "version {version} is not an older form");
    format!("{node}.{}", alphabet(version).encode(secret))
}

/// Returns whether another node's address may be one of 0.1.0, whose secrets name no vhost. Above
/// level 0 no process of that release is left, and its addresses have ended with it.
pub(crate) fn may_name_no_vhost(version: u8, level: FeatureLevel) -> bool {
    version == 0 && level == FeatureLevel::V0
}

fn alphabet(version: u8) -> &'static GeneralPurpose {
    if version == 0 { &URL_SAFE_NO_PAD } else { &STANDARD }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_older_form_converts_in_both_directions() {
        for (version, token) in [(0, "3._____________________w"), (1, "3./////////////////////w==")]
        {
            assert_eq!(read(token), Some((version, NodeId(3), [0xff; 16])));
            assert_eq!(write(version, NodeId(3), [0xff; 16]), token);
        }
    }

    #[test]
    fn a_mixture_of_the_forms_is_no_address() {
        for token in ["3._____________________w==", "3./////////////////////w", "3.AAAA", "3"] {
            assert_eq!(read(token), None, "{token}");
        }
    }
}
