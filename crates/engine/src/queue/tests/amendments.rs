//! Amendments: headers that a consumer merges into a message.

use super::disk::Disk;
use super::support::{Bench, dead_letter, spec};
use crate::block::Block;
use crate::ids::Seq;
use crate::limits::{AMENDED_HEADER_BYTES_MAX, DELAY_MS_MAX, QUEUE_REASON_BYTES_MAX};
use crate::queue::Settlement;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::settings::QueueSettings;
use crate::{AmendError, Amendment, Annotation};
use leveret_codec::{Properties, TableWriter};

/// Returns a durable queue whose consumer 1 holds the messages 0 to `n - 1`.
fn delivered(n: u64) -> Bench {
    let mut bench = Bench::new(QueueSettings {
        durable: true,
        dead_letter: dead_letter(),
        ..Default::default()
    });
    let log = LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    bench.publish(0..n);
    bench.consume(spec(1));
    bench.take(1);
    bench
}

fn amend(bench: &mut Bench, index: u64, key: &str, value: &str) -> Result<(), AmendError> {
    let mut amendment = Amendment::default();
    TableWriter::new(&mut amendment.headers).string(key, value);
    bench.queue.amend(Seq(index), &amendment, bench.now, &mut bench.fx)
}

/// Returns the values of the headers `a` and `b`.
fn values(block: &Block, record: u32) -> String {
    let headers = Properties::new(block.record(record).properties()).headers().unwrap_or_default();
    ["a", "b"].iter().filter_map(|key| headers.get(key)?.as_str()).collect()
}

#[test]
fn headers_are_merged_into_redeliveries_and_dead_letters_and_survive_a_restart() {
    for has_checkpoint in [false, true] {
        let (mut bench, mut disk) = (delivered(3), Disk::default());
        for (key, value) in [("a", "0"), ("b", "2"), ("a", "1")] {
            amend(&mut bench, 1, key, value).unwrap();
        }
        disk.emitted(bench.queue.log_mut().take_ops());
        if has_checkpoint {
            disk.checkpoint(bench.queue.checkpoint(OpIndex(u64::MAX)));
        }
        disk.seal();
        let settings = bench.queue.settings().clone();
        bench.queue = disk.recover(settings, Persistence::All, bench.now, &mut bench.fx);
        bench.consume(spec(1));
        disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
        let taken = Vec::from_iter(bench.take(1).iter().map(|it| values(&it.block, it.first)));
        assert_eq!(taken, ["", "12", ""]);
        bench.settle(1, 0, 3, Settlement::Reject);
        let dead = bench.fx.dead_letters.iter().map(|it| values(&it.block, it.first));
        assert_eq!(Vec::from_iter(dead), taken);
        assert_eq!(bench.queue.messages().reason_bytes(), 0);
    }
}

#[test]
fn amendments_beyond_a_limit_are_refused() {
    let n = (QUEUE_REASON_BYTES_MAX / AMENDED_HEADER_BYTES_MAX) as u64;
    let (mut bench, largest) = (delivered(n), "v".repeat(AMENDED_HEADER_BYTES_MAX - 7));
    (0..n - 1).for_each(|index| amend(&mut bench, index, "a", &largest).unwrap());
    assert_eq!(amend(&mut bench, 0, "b", ""), Err(AmendError::MessageFull));
    assert_eq!(amend(&mut bench, n - 1, "a", &largest), Err(AmendError::QueueFull));
    bench.settle(1, 0, 1, Settlement::Ack);
    assert_eq!(amend(&mut bench, n - 1, "a", &largest), Ok(()));
}

#[test]
fn invalid_amendments_are_refused() {
    assert_eq!(amend(&mut delivered(1), 0, "CC", "q"), Err(AmendError::RoutingHeader));
    let truncated = Amendment { headers: vec![9], ..Amendment::default() };
    assert_eq!(truncated.check(), Err(AmendError::Malformed));
    let late = Amendment::from(Annotation { reason: None, delay_ms: Some(DELAY_MS_MAX + 1) });
    assert_eq!(late.check(), Err(AmendError::DelayTooLong));
}
