//! Tests of peer alarms that block this node's publishers.

use super::*;
use leveret_model::view::PeerAlarm;

#[tokio::test]
async fn blocking_alarm_of_unreachable_peer_is_reported() {
    let fake = Fake::new();
    let alarm = PeerAlarm { node: "rabbit@b".into(), alarm: Alarm::Disk };
    fake.peer_alarms.lock().unwrap().push(alarm);
    let named = json!([{"node": "rabbit@b", "resource": "disk"}]);
    let failed = expect(&fake, "GET", "/api/health/checks/alarms", None, 503).await;
    assert_eq!(failed["alarms"], named);
    let nodes = expect(&fake, "GET", "/api/nodes", None, 200).await;
    assert_eq!(nodes[0]["leveret_peer_alarms"], named);
    expect(&fake, "GET", "/api/health/checks/local-alarms", None, 200).await;
}
