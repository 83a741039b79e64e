//! Writes a queue's history as the lines of a golden file, and recovers a queue from those lines.

use bytes::{Bytes};
use crate::{Checkpoint, ChunkId, ChunkMeta, ConsumerSpec, Delivery, LogMode, OpIndex, Persistence, QueueFormat, QueueSettings, Recovery, Seq, Timestamp, Visibility, encode_ops};
use crate::queue::storage::ops::encode::{read_ops, write_group};
use crate::queue::storage::stored::{ChunkBytes};
use crate::queue::tests::golden::{Golden};
use crate::queue::tests::support::{Bench, queue_in};
use std::collections::{BTreeMap};

/// The time at which every history begins.
pub(super) const START: Timestamp = Timestamp(1_700_000_000_000);

/// The place where the store has a history.
#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    /// All of it is in ops.
    Log,
    /// The first half is in a checkpoint, and the second in ops.
    Split,
    /// All of it is in a checkpoint.
    Checkpoint,
    /// All of it is in the state that a leader sends to a new replica.
    Replica,
}

pub(super) const FORMS: [Form; 4] = [Form::Log, Form::Split, Form::Checkpoint, Form::Replica];

/// The operations on one queue, in two halves.
pub(super) struct History {
    pub(super) file: &'static str,
    pub(super) format: QueueFormat,
    pub(super) settings: fn() -> QueueSettings,
    pub(super) halves: [fn(&mut Bench); 2],
}

/// A recovered queue, with its stored chunks.
pub(super) struct Recovered {
    pub(super) bench: Bench,
    chunks: BTreeMap<ChunkId, Bytes>,
}

impl History {
    /// Plays the history, and returns the lines of its golden file.
    pub(super) fn encode(&self) -> Vec<(String, Vec<u8>)> {
        let mut lines = Vec::new();
        for (name, n_halves) in [("half", 1), ("whole", 2)] {
            let mut bench = self.bench();
            bench.now = START;
            bench.queue.set_log(log_from(OpIndex(1)), bench.now, &mut bench.fx);
            let mut ops = Vec::new();
            for play in &self.halves[..n_halves] {
                play(&mut bench);
                ops.clear();
                match self.format {
                    QueueFormat::Legacy => encode_ops(&std::mem::take(&mut bench.fx.ops), &mut ops),
                    _ => write_group(&bench.queue.log_mut().take_ops(), &mut ops),
                };
            }
            let checkpoint = bench.queue.checkpoint(OpIndex(u64::MAX));
            lines.push((format!("ops.{n_halves}"), ops));
            lines.push((format!("{name}.chunks"), encode_chunks(&checkpoint)));
            lines.push((format!("{name}.state"), checkpoint.state));
            if n_halves == 2 {
                lines.push(("whole.state-for-replica".into(), bench.queue.snapshot_state()));
            }
        }
        lines
    }

    /// Returns an empty queue that writes the history's format.
    fn bench(&self) -> Bench {
        match self.format {
            QueueFormat::Legacy => Bench::released((self.settings)()),
            format => {
                let queue = queue_in(format, (self.settings)());
                Bench { queue, ..Bench::new(QueueSettings::default()) }
            }
        }
    }

    /// Recovers the queue from the released bytes, and serves its first loads.
    pub(super) fn recover(&self, form: Form, settings: QueueSettings, now: Timestamp) -> Recovered {
        let (checkpoint, ops): (_, &[&str]) = match form {
            Form::Log => (None, &["ops.1", "ops.2"]),
            Form::Split => (Some(("half.state", "half.chunks")), &["ops.2"]),
            Form::Checkpoint => (Some(("whole.state", "whole.chunks")), &[]),
            Form::Replica => (Some(("whole.state-for-replica", "whole.chunks")), &[]),
        };
        let (golden, mut recovery) = (Golden::load(self.file), Recovery::in_format(self.format));
        let mut chunks = BTreeMap::new();
        if let Some((state, stored)) = checkpoint {
            recovery.add_checkpoint(golden.bytes(state)).unwrap();
            let mut rest = golden.bytes(stored);
            while !rest.is_empty() {
                let (id, meta, data) = take_chunk(&mut rest);
                recovery.add_chunk(id, &meta);
                chunks.insert(id, data);
            }
        }
        for (index, op) in ops.iter().flat_map(|it| read_ops(golden.bytes(it))).map(Result::unwrap)
        {
            recovery.replay_op(index, op);
        }
        let (mut bench, log) = (Bench::new(settings), log_from(recovery.next_op()));
        bench.now = now;
        bench.queue.recover(recovery, log, now, &mut bench.fx);
        let mut recovered = Recovered { bench, chunks };
        recovered.load();
        recovered
    }
}

impl Recovered {
    /// Serves the queue's chunk loads until it requests no more.
    pub(super) fn load(&mut self) {
        let Bench { queue, now, fx } = &mut self.bench;
        while !fx.loads.is_empty() {
            for id in std::mem::take(&mut fx.loads) {
                assert!(queue.chunk_loaded(id, Some(&self.chunks[&id]), *now, fx), "{id:?}");
            }
        }
    }

    /// Starts a consumer, and takes all that it gets.
    pub(super) fn take_all(&mut self, consumer: ConsumerSpec) -> Vec<Delivery> {
        let id = consumer.id.0;
        self.bench.consume(consumer);
        self.take_more(id)
    }

    /// Takes all that a consumer gets.
    pub(super) fn take_more(&mut self, consumer: u64) -> Vec<Delivery> {
        let mut all = Vec::new();
        loop {
            self.load();
            let taken = self.bench.take(consumer);
            if taken.is_empty() && self.bench.fx.loads.is_empty() {
                return all;
            }
            all.extend(taken);
        }
    }
}

fn log_from(next: OpIndex) -> LogMode {
    LogMode::Kept { next, keep: Persistence::All, shown: Visibility::AtOnce }
}

/// Lists the chunks, each as its descriptor in eight little-endian numbers and then its data.
fn encode_chunks(checkpoint: &Checkpoint) -> Vec<u8> {
    let mut out = Vec::new();
    for chunk in &checkpoint.chunks {
        let ChunkBytes::New(data) = &chunk.data else { panic!("{chunk:?}") };
        let ChunkMeta { n, end, bytes, min_expiry, first_at, flags } = chunk.meta;
        let numbers = [
            chunk.first.0,
            n.into(),
            end,
            bytes,
            min_expiry,
            first_at,
            flags.into(),
            data.len() as u64,
        ];
        out.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        out.extend_from_slice(data);
    }
    out
}

/// Splits the next chunk off the output of [`encode_chunks`].
fn take_chunk(rest: &mut &[u8]) -> (ChunkId, ChunkMeta, Bytes) {
    let number = |_| u64::from_le_bytes(rest.split_off(..8).unwrap().try_into().unwrap());
    let [first, n, end, bytes, min_expiry, first_at, flags, length] = std::array::from_fn(number);
    let meta = ChunkMeta { n: n as u32, end, bytes, min_expiry, first_at, flags: flags as u8 };
    let data = Bytes::copy_from_slice(rest.split_off(..length as usize).unwrap());
    (ChunkId { first: Seq(first), gcn: 1 }, meta, data)
}
