//! Tests of the bounds on what clients create.

use leveret_codec::Table;
use leveret_model::Timestamp;

use super::*;
use crate::client::ClientState;
use crate::config::Peer;
use crate::objects::{CONSUMER_BYTES, ObjectCharge, admit_stored};
use crate::testing::FakeNode;

const MIB: usize = 1 << 20;

fn charge(vhost: &str, id: u64, bytes: usize, bounds: Bounds, node: &FakeNode) -> ChargeResult {
    let ledger = Arc::clone(&node.objects);
    let entry = Entry {
        ledger,
        vhost: vhost.into(),
        connection: ConnectionId(id),
        kind: Kind::Object,
        bounds,
        bytes: 0,
    };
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
    let totals = node.objects.totals();
    let pool = &totals.objects;
    assert!(pool.node == 0 && pool.by_vhost.is_empty() && pool.by_connection.is_empty());
}

#[test]
fn transactions_have_their_own_totals() {
    let node = FakeNode::new(Timestamp(0));
    node.objects.set_memory(512 << 20);
    let client = |id| ClientState::new(ConnectionId(id), Peer::default());
    let batch = |id| {
        let mut held = ObjectCharge::for_transaction(&client(id), &node);
        held.grow_to(10 * MIB).map(|()| held)
    };
    let batches: Vec<_> = (1..=8).map(|id| batch(id).unwrap()).collect();
    assert_eq!(batch(9).unwrap_err().bound, ClientBound::Node);
    assert!(ObjectCharge::new(30 * MIB, &client(1), &node).is_ok());
    assert_eq!(node.objects.used(), 80 * MIB);
    drop(batches);
    assert_eq!(node.objects.used(), 0);
}

#[test]
fn charge_is_unwind_safe() {
    fn check<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    check::<ObjectCharge>();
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

const BOUNDS: Bounds = Bounds { connection: 4 * MIB, vhost: 8 * MIB, node: 12 * MIB };

fn admit(vhost: &str, bytes: usize, node: &FakeNode) -> Result<(), ClientBound> {
    node.objects.admit(&Arc::from(vhost), bytes, BOUNDS).map_err(|refusal| refusal.bound)
}

#[test]
fn stored_bytes_count_from_their_admission_until_their_queue_is_gone() {
    let node = FakeNode::new(Timestamp(0));
    assert_eq!(admit("a", 4 * MIB, &node), Ok(()));
    assert_eq!(admit("a", 1, &node), Err(ClientBound::Vhost));
    // This measurement came before the bytes reached their queue.
    node.objects.end_measurement();
    assert_eq!(admit("a", 1, &node), Err(ClientBound::Vhost));
    node.objects.set_stored(QueueId(1), &Arc::from("a"), 4 * MIB);
    node.objects.end_measurement();
    assert_eq!(node.objects.used(), 4 * MIB);
    assert_eq!(admit("a", 1, &node), Err(ClientBound::Vhost));
    assert_eq!(admit("b", 2 * MIB, &node), Ok(()));
    assert_eq!(admit("b", 1, &node), Err(ClientBound::Node));
    node.objects.forget_stored(QueueId(1));
    assert_eq!(node.objects.used(), 0);
    assert_eq!(admit("a", 4 * MIB, &node), Ok(()));
}

#[test]
fn stored_bytes_share_the_bounds_but_lock_no_receiver_out() {
    let node = FakeNode::new(Timestamp(0));
    node.objects.set_stored(QueueId(1), &Arc::from("a"), 100 * MIB);
    let _large = charge("a", 1, 3 * MIB, BOUNDS, &node).unwrap();
    assert_eq!(charge("a", 1, 1, BOUNDS, &node).unwrap_err(), ClientBound::Vhost);
    assert!(charge("a", 2, MODEST_BYTES, BOUNDS, &node).is_ok());
    node.objects.set_stored(QueueId(1), &Arc::from("a"), 0);
    let _larger = charge("a", 2, 3 * MIB, BOUNDS, &node).unwrap();
    assert_eq!(admit("a", MIB + 1, &node), Err(ClientBound::Vhost));
    assert_eq!(admit("a", MIB, &node), Ok(()));
}

#[test]
fn refusal_of_stored_bytes_names_the_limit() {
    let node = FakeNode::new(Timestamp(0));
    let client = ClientState::new(ConnectionId(1), Peer::default());
    node.objects.set_memory(256 << 20);
    let refusal = admit_stored(20 * MIB, &client, &node).unwrap_err();
    assert!(refusal.to_string().contains("node-client-bytes"));
    assert_eq!(admit_stored(16 * MIB, &client, &node), Ok(()));
}

#[test]
fn only_large_client_properties_count() {
    let node = FakeNode::new(Timestamp(0));
    let client = ClientState::new(ConnectionId(1), Peer::default());
    let try_with = |len: usize| {
        let mut properties = Table::new();
        properties.insert("information", "x".repeat(len).as_str());
        let mut held = ObjectCharge::default();
        held.grow_for_properties(&properties, &client, &node).map(|()| held.bytes())
    };
    assert!(try_with(5000).unwrap() > 10_000);
    node.objects.set_memory(0);
    assert_eq!(try_with(1000), Ok(0));
    assert!(try_with(5000).is_err());
}
