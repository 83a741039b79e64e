//! Topology changes that do not depend on each other. They are under way together, and so share
//! their commits.

use std::collections::VecDeque;

use leveret_frontend::Answer;
use leveret_frontend::contract::{Broker, Call};
use leveret_model::{BindingSpec, BrokerError, Command};

use super::turn::Turn;
use crate::limits::CHANGES_IN_FLIGHT_MAX;

pub(super) struct CallBatch {
    unsent: VecDeque<Call>,
    n_unanswered: usize,
    /// Whether failures are ignored, because later steps repeat what is missing.
    is_tentative: bool,
    /// Whether a claim has refused one of its removals.
    is_refused: bool,
}

impl CallBatch {
    pub(super) fn new(calls: impl IntoIterator<Item = Call>) -> Self {
        let unsent = calls.into_iter().collect();
        Self { unsent, n_unanswered: 0, is_tentative: false, is_refused: false }
    }

    pub(super) fn binding(specs: impl IntoIterator<Item = BindingSpec>) -> Self {
        Self::new(specs.into_iter().map(|spec| Call::Command(Command::Bind(spec))))
    }

    pub(super) fn tentative(self) -> Self {
        Self { is_tentative: true, ..self }
    }

    pub(super) fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Makes the calls that have room, and returns whether all are answered.
    pub(super) fn advance<B: Broker>(
        &mut self,
        answer: Option<Answer>,
        cx: &mut Turn<'_, B>,
    ) -> Result<bool, BrokerError> {
        if let Some(answer @ (Answer::Applied(_) | Answer::Declared(_))) = answer {
            self.n_unanswered -= 1;
            self.check(answer)?;
        }
        let window = window(cx);
        while self.n_unanswered < window
            && let Some(call) = self.unsent.pop_front()
        {
            match cx.call(call) {
                Some(answer) => self.check(answer)?,
                None => self.n_unanswered += 1,
            }
        }
        Ok(self.n_unanswered == 0)
    }

    fn check(&mut self, answer: Answer) -> Result<(), BrokerError> {
        match answer {
            Answer::Applied(Err(BrokerError::InUse(_))) => {
                self.is_refused = true;
                Ok(())
            }
            Answer::Applied(Err(error)) | Answer::Declared(Err(error)) if !self.is_tentative => {
                Err(error)
            }
            _ => Ok(()),
        }
    }
}

/// Returns how many calls may be under way. The vhost's limit counts only committed bindings.
fn window<B: Broker>(cx: &Turn<'_, B>) -> usize {
    let topology = cx.broker.topology();
    let n_bindings = topology.vhost(&cx.client.vhost).map_or(0, |vhost| vhost.n_bindings());
    let room = topology.limits().bindings_per_vhost.saturating_sub(n_bindings as u64);
    room.clamp(1, CHANGES_IN_FLIGHT_MAX as u64) as usize
}
