//! Tests of the bounds on what clients create.

use leveret_model::Timestamp;

use super::*;
use crate::config::Peer;
use crate::testing::FakeNode;

const MIB: usize = 1 << 20;

fn charge(vhost: &str, id: u64, bytes: usize, bounds: Bounds, node: &FakeNode) -> ChargeResult {
    let ledger = Arc::clone(&node.objects);
    let entry =
        Entry { ledger, vhost: vhost.into(), connection: ConnectionId(id), bounds, bytes: 0 };
    let mut charge = ObjectCharge(Some(Box::new(entry)));
    charge.grow_to(bytes).map_err(|refusal| refusal.bound)?;
    Ok(charge)
}

type ChargeResult = Result<ObjectCharge, ClientBound>;

#[test]
fn each_bound_refuses_large_holders_and_keeps_a_reserve_for_small_ones() {
    let node = FakeNode::new(Timestamp(0));
    let bounds = Bounds { connection: 4 * MIB, vhost: 8 * MIB, node: 16 * MIB };
    let add = |vhost, id, bytes| charge(vhost, id, bytes, bounds, &node);
    let mut held = vec![add("a", 1, 4 * MIB).unwrap()];
    assert_eq!(add("a", 1, 1).unwrap_err(), ClientBound::Connection);
    held.push(add("a", 2, 3 * MIB).unwrap());
    assert_eq!(add("a", 2, 1).unwrap_err(), ClientBound::Vhost);
    assert!(add("a", 3, MODEST_BYTES).is_ok());
    held.extend([add("b", 4, 4 * MIB).unwrap(), add("c", 5, 3 * MIB).unwrap()]);
    assert_eq!(add("c", 5, 1).unwrap_err(), ClientBound::Node);
    assert!(add("c", 6, MODEST_BYTES).is_ok());
    held[0].shrink_to(MIB);
    assert_eq!(node.objects.used(), 11 * MIB);
    drop(held);
    let totals = node.objects.totals.lock();
    assert!(totals.node == 0 && totals.by_vhost.is_empty() && totals.by_connection.is_empty());
}

#[test]
fn default_bounds_follow_the_memory() {
    let (node, client) =
        (FakeNode::new(Timestamp(0)), ClientState::new(ConnectionId(1), Peer::default()));
    let try_with = |memory_mib: u64, bytes| {
        node.objects.set_memory(memory_mib << 20);
        ObjectCharge::new(bytes, &client, &node)
    };
    let reply = ErrorReply::from(try_with(256, 20 * MIB).unwrap_err());
    assert!(reply.text.contains("connection-client-bytes") && reply.text.ends_with(VHOST_BOUNDS));
    assert!(try_with(1024, 100_000 * (CONSUMER_BYTES + 128)).is_ok());
    assert!(try_with(4096, 256 * MIB).is_ok());
}
