//! The workbench steps of the property test: scans, holds and the removal of chosen messages.

use super::Harness;
use crate::ids::Seq;
use crate::queue::tests::browse::scan;
use crate::queue::tests::model::{Message, State};
use proptest::prelude::*;
use std::cmp::Reverse;

/// An operation on the messages whose place among the candidates has its bit set, modulo 16.
#[derive(Clone, Copy, Debug)]
pub(super) enum Chosen {
    Delete(u16),
    Hold(u16),
    Release(u16),
    Remove(u16),
}

pub(super) fn chosen() -> impl Strategy<Value = Chosen> {
    prop_oneof![
        any::<u16>().prop_map(Chosen::Delete),
        any::<u16>().prop_map(Chosen::Hold),
        any::<u16>().prop_map(Chosen::Release),
        any::<u16>().prop_map(Chosen::Remove),
    ]
}

/// Removes the picked messages from `candidates`, and returns their positions and numbers.
fn pick(candidates: &mut Vec<(Seq, u64)>, bits: u16) -> (Vec<Seq>, Vec<u64>) {
    let mut is_picked = (0..16).cycle().map(|bit| bits >> bit & 1 == 1);
    candidates.extract_if(.., |_| is_picked.next().unwrap()).unzip()
}

impl Harness {
    /// Checks that a scan finds the deliverable and delayed messages in order, with their flags.
    pub(super) fn check_scan(&self) {
        let is_shown = |it: &&Message| it.is_waiting() && it.op <= self.model.visible_op;
        let mut expected: Vec<_> = self.model.messages.iter().filter(is_shown).collect();
        expected.sort_by_key(|message| Reverse(message.level));
        let signed = |it: &&Message| if it.redelivered { -(it.id as i64) } else { it.id as i64 };
        let found: Vec<_> = scan(&self.queue, &self.disk).iter().map(|it| it.1).collect();
        assert_eq!(found, expected.iter().map(signed).collect::<Vec<_>>());
    }

    pub(super) fn chosen_step(&mut self, step: Chosen) {
        let ready = scan(&self.queue, &self.disk).into_iter().filter(|_| self.model.may_deliver);
        let mut ready = ready.map(|(seq, number)| (seq, number.unsigned_abs())).collect();
        let now = self.at();
        let (numbers, state) = match step {
            Chosen::Delete(bits) => {
                let (mut seqs, numbers) = pick(&mut ready, bits);
                // Outstanding messages must stay.
                seqs.extend(
                    self.taken.iter().map(|it| it.1).chain(self.held.iter().map(|it| it.0)),
                );
                let n = self.queue.delete_chosen(&seqs, now, &mut self.fx);
                assert_eq!(n, numbers.len() as u64);
                (numbers, State::Purged)
            }
            Chosen::Hold(bits) => {
                let (chosen, numbers) = pick(&mut ready, bits);
                // Delayed messages cannot be held.
                let (seqs, numbers): (Vec<_>, Vec<_>) = std::iter::zip(chosen.clone(), numbers)
                    .filter(|(_, number)| self.model.message(*number).state == State::Ready)
                    .unzip();
                if seqs.is_empty() {
                    return;
                }
                assert_eq!(self.queue.hold(&chosen, now, &mut self.fx).len(), seqs.len());
                self.held.extend(seqs.into_iter().zip(numbers.iter().copied()));
                (numbers, State::Held)
            }
            Chosen::Release(bits) => {
                let (seqs, numbers) = pick(&mut self.held, bits);
                self.queue.release_held(&seqs, now, &mut self.fx);
                (numbers, State::Ready)
            }
            Chosen::Remove(bits) => {
                let (seqs, numbers) = pick(&mut self.held, bits);
                assert_eq!(self.queue.remove_held(&seqs, now, &mut self.fx), seqs.len() as u64);
                (numbers, State::Acked)
            }
        };
        self.model.set_chosen(&numbers, state, self.now);
    }
}
