//! Macros that implement a trait's methods by calling methods with the same names.

/// Implements each method by calling its namesake on `$target`, an expression of the receiver.
/// `=> NAME` calls another method, and `<B: TRAIT>` makes it generic.
#[doc(hidden)]
#[macro_export]
macro_rules! forward_methods {
    (
        |$this:ident| $target:expr;
        $(
            fn $name:ident $(<$generic:ident: $bound:path>)? (
                $receiver:ty $(, $argument:ident: $type:ty)*
            ) $(-> $result:ty)? $(=> $callee:ident)?;
        )*
    ) => {
        $(
            #[inline]
            fn $name $(<$generic: $bound>)? (self: $receiver $(, $argument: $type)*)
                $(-> $result)?
            {
                let $this = self;
                $crate::forward_methods!(@call $target, [$($callee)? $name], $($argument),*)
            }
        )*
    };
    (@call $target:expr, [$callee:ident $($name:ident)?], $($argument:ident),*) => {
        $target.$callee($($argument),*)
    };
}

/// Forwards the methods that are equal in both `Protocol` traits.
#[doc(hidden)]
#[macro_export]
macro_rules! forward_protocol_methods {
    (|$this:ident| $target:expr) => {
        $crate::forward_methods! {
            |$this| $target;
            fn batch_end(&mut Self, out: &mut Output);
            fn set_delivery_time(&mut Self, now: Timestamp);
            fn refresh_settings(&mut Self, topology: &Topology);
            fn deliver(&mut Self, delivery: &Delivery, out: &mut Output) -> bool;
            fn is_traced(&Self, topology: &Topology) -> bool;
            fn wants_read(&Self) -> bool;
            fn has_deferred_input(&Self) -> bool;
            fn has_buffered_input(&Self) -> bool;
            fn incomplete_input(&Self) -> $crate::memory::IncompleteInput;
            fn set_input_paused(&mut Self, paused: bool);
            fn is_closed(&Self) -> bool;
            fn next_deadline(&Self) -> Option<Timestamp>;
            fn state(&Self) -> ConnectionState;
            fn end(&Self) -> ConnectionEnd;
            fn counters(&Self) -> ConnectionCounters;
            fn info(&Self) -> ConnectionInfo;
            fn channel_infos(&mut Self) -> Vec<ChannelInfo>;
        }
    };
}

/// Implements the released `Protocol` for a tuple struct around one of the product's protocols.
#[doc(hidden)]
#[macro_export]
macro_rules! released_protocol {
    ($type:ty, $inner:ty) => {
        const _: () = {
            use std::sync::Arc;

            use leveret_model::{ConnectionId, Delivery, Timestamp, Topology};
            use $crate::contract::Protocol as _;
            use $crate::subscriber::{SubscribeContext, Subscriber};
            use $crate::{
                Broker, ChannelInfo, ConnectionConfig, ConnectionCounters, ConnectionEnd,
                ConnectionInfo, ConnectionState, Event, Output, Peer, Put, Watchers, contract,
            };

            #[deny(clippy::missing_trait_methods)]
            impl $crate::Protocol for $type {
                const NAME: &'static str = <$inner>::NAME;

                fn new(
                    id: ConnectionId,
                    config: Arc<ConnectionConfig>,
                    peer: Peer,
                    now: Timestamp,
                ) -> Self {
                    Self::current_new(id, Arc::new(Arc::unwrap_or_clone(config).into()), peer, now)
                }

                fn current_new(
                    id: ConnectionId,
                    settings: Arc<$crate::ConnectionSettings>,
                    peer: Peer,
                    now: Timestamp,
                ) -> Self {
                    Self(<$inner>::new(id, settings, peer, now))
                }

                fn event<B: Broker>(
                    &mut self,
                    event: Event,
                    now: Timestamp,
                    broker: &mut B,
                    out: &mut Output,
                ) {
                    self.0.event(contract::Event::from(event), now, broker, out);
                }

                $crate::forward_protocol_methods!(|this| this.0);

                $crate::forward_methods! {
                    |this| this.0;
                    fn receive<B: Broker>(
                        &mut Self, input: &[u8], now: Timestamp, broker: &mut B, out: &mut Output
                    ) -> usize;
                    fn put<B: Broker>(
                        &mut Self, channel: u16, put: &Put<'_>, now: Timestamp, broker: &mut B,
                        out: &mut Output
                    );
                    fn tick<B: Broker>(&mut Self, now: Timestamp, broker: &mut B, out: &mut Output);
                    fn tap<B: Broker>(&Self, delivery: &Delivery, to: Watchers, broker: &mut B);
                    fn closed<B: Broker>(&mut Self, now: Timestamp, broker: &mut B);

                    fn current_receive<B: contract::Broker>(
                        &mut Self, input: &[u8], now: Timestamp, broker: &mut B, out: &mut Output
                    ) -> usize => receive;
                    fn current_event<B: contract::Broker>(
                        &mut Self, event: contract::Event, now: Timestamp, broker: &mut B,
                        out: &mut Output
                    ) => event;
                    fn current_put<B: contract::Broker>(
                        &mut Self, channel: u16, put: &Put<'_>, now: Timestamp, broker: &mut B,
                        out: &mut Output
                    ) => put;
                    fn current_tick<B: contract::Broker>(
                        &mut Self, now: Timestamp, broker: &mut B, out: &mut Output
                    ) => tick;
                    fn current_tap<B: contract::Broker>(
                        &Self, delivery: &Delivery, to: Watchers, broker: &mut B
                    ) => tap;
                    fn current_closed<B: contract::Broker>(
                        &mut Self, now: Timestamp, broker: &mut B
                    ) => closed;
                    fn current_visit_subscribers<B: contract::Broker>(
                        &mut Self, now: Timestamp, broker: &mut B, out: &mut Output,
                        visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>)
                    ) => visit_subscribers;
                }
            }
        };
    };
}
