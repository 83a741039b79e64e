//! The supervisor's view of this process.

use super::host::{LinkHost, LocalBroker};
use super::runtime::LinkRuntime;
use crate::random::random;
use leveret_engine::parameter::owner::Owner;
use leveret_engine::view::{BoxFuture, LinkId};
use leveret_engine::{Command, ParameterValue, Timestamp};
use leveret_links::plan::{Definition, SHOVEL};
use leveret_links::supervisor::Environment;
use leveret_links::{Host, Link, LinkError};
use std::sync::Arc;
use tokio::runtime::Handle;

pub(super) struct Process {
    pub(super) broker: Arc<LocalBroker>,
    pub(super) runtime: LinkRuntime,
}

impl Environment for Process {
    fn host(&self, id: &LinkId, owner: Option<&Owner>) -> Arc<dyn Host> {
        Arc::new(LinkHost::new(&self.broker, id, owner))
    }

    fn runtime(&self) -> Result<Handle, LinkError> {
        self.runtime.handle()
    }

    fn delete_shovel<'a>(
        &'a self,
        id: &'a LinkId,
        value: &'a ParameterValue,
    ) -> BoxFuture<'a, Result<(), LinkError>> {
        self.delete_shovel_at(id, value, None)
    }

    fn delete_shovel_at<'a>(
        &'a self,
        id: &'a LinkId,
        value: &'a ParameterValue,
        defined_at: Option<Timestamp>,
    ) -> BoxFuture<'a, Result<(), LinkError>> {
        Box::pin(async move {
            let is_current = self.broker.read(|topology| {
                let Some(vhost) = topology.vhost(&id.vhost) else { return false };
                let since = vhost.ownership(SHOVEL, &id.name).map(|it| it.since);
                vhost.parameter(SHOVEL, &id.name) == Some(value)
                    && (defined_at.is_none() || defined_at == since)
            });
            if !is_current {
                return Ok(());
            }
            let vhost = Arc::clone(&id.vhost);
            let name = Arc::clone(&id.name);
            let command = Command::DeleteParameter { vhost, component: SHOVEL.into(), name };
            self.broker.propose(command.into()).await
        })
    }

    fn build_at(
        &self,
        definition: &Definition,
        defined_at: Option<Timestamp>,
    ) -> Result<Arc<dyn Link>, LinkError> {
        definition.build_at(defined_at)
    }

    fn now(&self) -> Timestamp {
        self.broker.clock.now()
    }

    fn random(&self) -> u32 {
        u32::from_le_bytes(random())
    }
}
