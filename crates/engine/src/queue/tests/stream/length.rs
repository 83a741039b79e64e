//! The routine work of a stream does not grow with its length.

use super::{Bench, PLAIN, same};
use crate::queue::Settlement;
use crate::queue::features::stream::StreamOffset;
use crate::queue::storage::level::counted::take_visits;
use crate::queue::tracking::{Start, StreamCall};

/// Returns a stream of paged-out blocks with ten messages each.
fn stream_of(n_blocks: u64) -> Bench {
    let mut bench = Bench::at_level_3(PLAIN);
    for first in (0..n_blocks).map(|block| 10 * block) {
        bench.publish(first..first + 10);
        bench.page_out_all();
    }
    assert_eq!(bench.queue.messages()[0].slots().count() as u64, n_blocks);
    bench
}

/// Does one round of all routine work, and returns the number of blocks that it has visited.
fn visits_of_a_round(bench: &mut Bench) -> u64 {
    let (first, end) = bench.queue.offsets();
    let middle = first + (end - first) / 20 * 10;
    take_visits();
    bench.publish(end..end + 10);
    bench.checkpoint();
    bench.consume(1, 10, StreamOffset::At(middle));
    assert_eq!(bench.take(1), same(middle..middle + 10));
    bench.cancel(1);
    bench.settle(1, middle, 10, Settlement::Ack);
    let queue = &mut bench.queue;
    let (residence, (n_paged_out, _)) = (queue.residence(), queue.paged_out());
    assert_eq!(residence.persistent, end + 10 - first);
    assert_eq!(residence.resident + n_paged_out, residence.persistent);
    assert!(queue.block_memory() < queue.memory() && queue.survey_disk().unflushed == 0);
    assert_eq!(queue.checkpoint_cost(), 0);
    queue.forget_commit_records();
    bench.page_out_all();
    bench.ask(StreamCall::Truncate { before: Start::Offset(first + 15) }).unwrap();
    bench.checkpoint();
    take_visits()
}

#[test]
fn checkpoints_eviction_and_statistics_visit_as_few_blocks_in_a_long_stream_as_in_a_short_one() {
    let [short, long] = [50, 5000].map(|n_blocks| {
        let mut bench = stream_of(n_blocks);
        let before_restart = visits_of_a_round(&mut bench);
        bench.restart();
        [before_restart, visits_of_a_round(&mut bench)]
    });
    assert_eq!(short, long);
    assert!(long.iter().all(|n_visits| (1..500).contains(n_visits)), "{long:?}");
}
