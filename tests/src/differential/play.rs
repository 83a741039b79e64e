//! Plays one scenario: setup, steps and teardown.

use std::net::SocketAddr;

use super::scenario::Scenario;
use super::stage::{Aborted, Stage, Timeouts};
use super::step::Step;

/// Plays a scenario and returns its transcript. An aborted scenario gets a line that starts with
/// `!!`, which never matches a recording.
pub(super) fn play(
    scenario: &Scenario,
    amqp: SocketAddr,
    management: SocketAddr,
    run: String,
    timeouts: Timeouts,
) -> String {
    let mut stage = match Stage::set_up(amqp, management, run, scenario.order, timeouts.timeout) {
        Ok(stage) => stage,
        Err(Aborted(why)) => return format!("!! {why}\n"),
    };
    if let Err(Aborted(why)) = steps(scenario, &mut stage) {
        stage.log(&format!("!! {why}"));
    }
    stage.leftovers(timeouts.quiet);
    stage.tear_down();
    stage.transcript()
}

fn steps(scenario: &Scenario, stage: &mut Stage) -> Result<(), Aborted> {
    for (line, _) in &scenario.steps {
        if stage.is_over() {
            return Err(Aborted("scenario timed out".to_owned()));
        }
        let revealed = stage.mask.reveal(line);
        let step = Step::read(&revealed).map_err(Aborted)?;
        // A waiting step logs only the events that it receives.
        if !matches!(&step, Step::On { action, .. } if action.waits()) {
            stage.log(line);
        }
        match step {
            Step::Http { verb, path, body } => {
                let status = stage.request(&verb, &path, &body)?;
                stage.log(&format!("http {status}"));
            }
            Step::Sleep(time) => stage.pass(time),
            Step::On { endpoint, times, action } => {
                for _ in 0..times {
                    stage.perform(&endpoint, &action)?;
                }
            }
        }
    }
    Ok(())
}
