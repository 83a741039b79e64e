//! `leveret exchange`: the verbs for one exchange that rabbitmqctl lacks, under shorter names.
//!
//! Each shares its arguments, help text and implementation with a verb of `leveret ctl`, whose name
//! it also accepts.

use super::traffic::{PublishersArgs, TailArgs, TrafficVerb};
use super::{CtlArgs, Options, Verb};
use clap::{Args, Subcommand};

/// Show the publishers of an exchange, and its messages as they arrive.
///
/// The options and exit codes are those of `leveret ctl`, which also lists exchanges and bindings.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ExchangeArgs {
    #[command(flatten, next_help_heading = "Global options")]
    options: Options,
    #[command(subcommand)]
    verb: ExchangeVerb,
}

const EXAMPLES: &str = "\
Examples:
  leveret exchange publishers events
  leveret exchange tail events --count 5";

#[derive(Debug, Subcommand)]
enum ExchangeVerb {
    #[command(alias = "list_exchange_publishers")]
    Publishers(PublishersArgs),
    #[command(alias = "tail_exchange")]
    Tail(TailArgs),
}

impl ExchangeArgs {
    /// Returns the equivalent command of `leveret ctl`.
    #[must_use]
    pub fn into_ctl(self) -> CtlArgs {
        let verb = match self.verb {
            ExchangeVerb::Publishers(args) => {
                Verb::Traffic(TrafficVerb::ListExchangePublishers(args))
            }
            ExchangeVerb::Tail(args) => Verb::Traffic(TrafficVerb::TailExchange(args)),
        };
        CtlArgs { options: self.options, verb }
    }
}
