//! Tests that the routing scratch space can be reused.

use super::*;

#[test]
fn scratch_space_is_reset_between_messages() {
    let ids: Vec<_> = (0..200).map(QueueId).collect();
    let mut routed = Routed::new(0);
    for round in 0..3 {
        routed.start(150);
        for exchange in [150, 3, 3, 70, 150] {
            routed.visit(exchange);
        }
        let visited: Vec<_> = (0..4).filter_map(|position| routed.visited(position)).collect();
        assert_eq!(visited, [150, 3, 70], "round {round}");
        routed.targets = vec![Target::queue(5), Target::exchange(9), Target::queue(199)];
        routed.accept(false);
        routed.targets = vec![Target::queue(5)];
        routed.accept(false);
        routed.finish(&ids);
        assert_eq!(routed.queues(), [QueueId(5), QueueId(199)]);
        assert_eq!(routed.visited(3), Some(9));
        assert!(routed.depends_only_on_keys());
        routed.depends_on_more_than_keys();
    }
    routed.set_empty();
    assert!(routed.is_empty());
}
