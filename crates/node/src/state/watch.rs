//! Tells the server when the shovels and federation links that this node should run may have
//! changed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use leveret_engine::command::Change;
use leveret_engine::policy::Policy;
use parking_lot::Mutex;

/// A flag that coalesces the changes that concern links. It has one reader.
#[derive(Default)]
pub struct LinkWatch {
    has_links: AtomicBool,
    signal: Mutex<Signal>,
}

#[derive(Default)]
struct Signal {
    is_raised: bool,
    waker: Option<Waker>,
}

impl LinkWatch {
    /// Clears the flag if it is raised. Otherwise `waker` is woken when it is.
    pub fn poll_changed(&self, waker: &Waker) -> Poll<()> {
        let mut signal = self.signal.lock();
        if std::mem::take(&mut signal.is_raised) {
            return Poll::Ready(());
        }
        signal.waker = Some(waker.clone());
        Poll::Pending
    }

    /// Sets whether any link is defined. Only then do changes of users, members and queue leaders
    /// count, so the reader sets it before it reads those.
    pub fn set_has_links(&self, has_links: bool) {
        self.has_links.store(has_links, Ordering::SeqCst);
    }

    /// Notes a change of the topology. An exchange that loses its policy needs no case, because a
    /// change of the policies comes with it.
    pub(crate) fn note_change(&self, change: &Change) {
        let matters = match change {
            Change::ParametersChanged { vhost } => vhost.is_some(),
            // With another type, it may have lost its policy.
            Change::QueueChanged(queue) => queue.exclusive_owner.is_none(),
            Change::QueueAdded(queue) | Change::QueueRemoved(queue) => {
                queue.exclusive_owner.is_none() && federates(queue.policy.as_deref())
            }
            Change::ExchangeAdded(exchange) | Change::ExchangeRemoved(exchange) => {
                federates(exchange.policy.as_deref())
            }
            Change::VhostAdded(_)
            | Change::VhostRemoved(_)
            | Change::UserAdded(_)
            | Change::UserChanged(_)
            | Change::UserRemoved(_)
            | Change::PermissionChanged { .. } => self.has_links.load(Ordering::SeqCst),
            _ => false,
        };
        if matters {
            self.raise();
        }
    }

    /// Notes a change of the members, the queue leaders or the feature level.
    pub(crate) fn note_placement(&self) {
        if self.has_links.load(Ordering::SeqCst) {
            self.raise();
        }
    }

    fn raise(&self) {
        let waker = {
            let mut signal = self.signal.lock();
            signal.is_raised = true;
            signal.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

fn federates(policy: Option<&Policy>) -> bool {
    let mut keys = policy.into_iter().flat_map(|policy| &policy.definition);
    keys.any(|(key, _)| key.starts_with("federation-upstream"))
}

#[cfg(test)]
mod tests {
    use leveret_engine::command::{ApplyTo, PolicySpec, QueueDeclare, VhostSpec};
    use leveret_engine::view::Table;
    use leveret_engine::{Command, Timestamp, Topology, TopologyConfig};

    use super::*;

    fn declare(name: &str) -> Command {
        Command::DeclareQueue(QueueDeclare {
            vhost: "/".into(),
            name: name.into(),
            server_named: false,
            durable: true,
            exclusive_owner: None,
            auto_delete: false,
            arguments: Table::new(),
            user: "guest".into(),
            id: None,
        })
    }

    #[test]
    fn only_changes_that_concern_links_raise_the_flag() {
        let (watch, mut topology) =
            (LinkWatch::default(), Topology::new(TopologyConfig::default()));
        let is_raised = || watch.poll_changed(Waker::noop()).is_ready();
        let mut raises = |command: Command| {
            let applied = topology.apply(&command, Timestamp(0)).unwrap();
            applied.changes.iter().for_each(|change| watch.note_change(change));
            is_raised()
        };
        assert!(!raises(Command::PutVhost(VhostSpec { name: "/".into(), ..VhostSpec::default() })));
        assert!(raises(Command::PutPolicy(PolicySpec {
            vhost: "/".into(),
            name: "p".into(),
            pattern: "^federated".into(),
            apply_to: ApplyTo::All,
            priority: 0,
            definition: vec![("federation-upstream-set".into(), "all".into())],
        })));
        assert!(!raises(declare("plain")));
        assert!(raises(declare("federated")));
        watch.note_placement();
        assert!(!is_raised());
        watch.set_has_links(true);
        watch.note_placement();
        assert!(is_raised() && !is_raised());
    }
}
