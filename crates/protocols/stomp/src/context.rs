//! The context of a frame, and its forms for the frontend's publisher and subscriber.

use leveret_frontend::subscriber::{Consumers, SubscribeContext};
use leveret_frontend::{
    ChannelStats, ClientState, ConnectionSettings, PublishContext, PublishHooks, Staged,
    StagedMessages,
};
use leveret_model::record::sections::Sections;
use leveret_model::{NewRecord, Timestamp};

use crate::handshake::Terms;

/// The connection's state and the node, as the session needs them.
pub(crate) struct Context<'a, B> {
    pub(crate) client: &'a mut ClientState,
    pub(crate) consumers: &'a mut Consumers,
    pub(crate) config: &'a ConnectionSettings,
    pub(crate) terms: &'a Terms,
    pub(crate) broker: &'a mut B,
    pub(crate) now: Timestamp,
}

impl<B> Context<'_, B> {
    pub(crate) fn for_subscriber<'s>(
        &'s mut self,
        stats: &'s mut ChannelStats,
    ) -> SubscribeContext<'s, B> {
        let Self { client, consumers, broker, now, .. } = self;
        SubscribeContext { client, consumers, stats, broker, now: *now }
    }

    pub(crate) fn for_publisher<'s>(
        &'s mut self,
        stats: &'s mut ChannelStats,
        staged: Option<&'s mut StagedMessages>,
    ) -> PublishContext<'s, B, Hooks<'s>> {
        PublishContext {
            client: self.client,
            stats,
            broker: self.broker,
            hooks: Hooks { staged },
            now: self.now,
        }
    }
}

pub(crate) struct Hooks<'a> {
    staged: Option<&'a mut StagedMessages>,
}

impl PublishHooks for Hooks<'_> {
    fn is_transactional(&self) -> bool {
        self.staged.is_some()
    }

    fn stage(&mut self, record: &NewRecord<'_>, staged: Staged<'_>) {
        if let Some(all) = &mut self.staged {
            all.stage(record, Sections::NONE, staged);
        }
    }

    fn return_message(&mut self, _address: &[u8], _record: &NewRecord<'_>) {
        unreachable!("no message is mandatory");
    }
}
