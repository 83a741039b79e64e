//! Scheduling and cancelling outside a transaction.

use super::*;

fn managing(description: &Description) -> World {
    let mut world = with_token();
    create(&mut world, |planner| planner.create_queue("s", description).unwrap());
    attach_pair(&mut world, MANAGEMENT, "s/$management");
    world.take_frames();
    world
}

fn schedule(world: &mut World, message_id: &str) -> i64 {
    manage(world, "schedule-message", &scheduling(message_id));
    first_number(world)
}

fn cancel(world: &mut World, numbers: &[i64]) -> Vec<String> {
    manage(world, "cancel-scheduled-message", &naming(numbers));
    answers(world)
}

#[test]
fn cancellation_removes_all_its_messages_or_fails() {
    let mut world = managing(&Description::default());
    let [first, second] = ["m", "m"].map(|id| schedule(&mut world, id));
    assert_eq!(cancel(&mut world, &[first, second, 99]), [NOT_FOUND]);
    assert_eq!(cancel(&mut world, &[first]), ["200"]);
    assert_eq!(cancel(&mut world, &[first]), [NOT_FOUND]);
    world.pass(60_000);
    assert_eq!(cancel(&mut world, &[second]), [NOT_FOUND]);
    assert_eq!(world.depth("s"), (1, 0));
}

#[test]
fn duplicate_gets_the_number_of_its_original() {
    let description = Description { detects_duplicates: true, ..Description::default() };
    let mut world = managing(&description);
    assert_eq!(["a", "b", "a"].map(|id| schedule(&mut world, id)), [1, 2, 1]);
}
