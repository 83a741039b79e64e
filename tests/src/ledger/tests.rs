//! Tests the rules that the crash tests do not reach; `recovery::history` tests the others.

use super::*;

#[test]
fn only_first_deliveries_of_one_route_to_one_consumer_are_ordered_and_unique() {
    let [first, second, rerouted] = [0, 1, 2].map(|number| Id::new(1, number));
    let mut ledger = Ledger::default();
    ledger.deliver(rerouted, 0, false);
    for (id, route) in [(first, 0), (second, 0), (rerouted, 1)] {
        ledger.publish(id, route);
    }
    ledger.deliver(second, 0, false);
    ledger.deliver(first, 0, true);
    ledger.deliver(first, 1, false);
    assert_eq!(ledger.violations(), [""; 0]);
    ledger.deliver(first, 0, false);
    ledger.confirm(first);
    ledger.confirm(first);
    let violations = ledger.violations();
    assert_eq!(violations.iter().map(|it| &it[..2]).collect::<Vec<_>>(), ["O4", "D2", "O1"]);
}
