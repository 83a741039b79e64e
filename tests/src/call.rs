//! Maps each synchronous AMQP method to its response type, so that calls are typed.

use leveret_codec::amqp::{AMQPClass, basic, channel, confirm, connection, exchange, queue, tx};

/// A client method that has a response.
pub trait Call {
    /// The broker's response.
    type Response;

    /// Converts the call to its wire representation.
    fn method(self) -> AMQPClass;

    /// Extracts the response, if `method` is the expected one.
    fn response(method: AMQPClass) -> Option<Self::Response>;
}

macro_rules! calls {
    ($($class:ident: $module:ident { $($call:ident => $response:ident),* $(,)? })*) => {$($(
        impl Call for $module::$call {
            type Response = $module::$response;

            fn method(self) -> AMQPClass {
                AMQPClass::$class($module::AMQPMethod::$call(self))
            }

            fn response(method: AMQPClass) -> Option<Self::Response> {
                match method {
                    AMQPClass::$class($module::AMQPMethod::$response(response)) => Some(response),
                    _ => None,
                }
            }
        }
    )*)*};
}

calls! {
    Connection: connection {
        Open => OpenOk,
        Close => CloseOk,
        UpdateSecret => UpdateSecretOk,
    }
    Channel: channel {
        Open => OpenOk,
        Flow => FlowOk,
        Close => CloseOk,
    }
    Exchange: exchange {
        Declare => DeclareOk,
        Delete => DeleteOk,
        Bind => BindOk,
        Unbind => UnbindOk,
    }
    Queue: queue {
        Declare => DeclareOk,
        Bind => BindOk,
        Unbind => UnbindOk,
        Purge => PurgeOk,
        Delete => DeleteOk,
    }
    Basic: basic {
        Qos => QosOk,
        Consume => ConsumeOk,
        Cancel => CancelOk,
        Recover => RecoverOk,
    }
    Tx: tx {
        Select => SelectOk,
        Commit => CommitOk,
        Rollback => RollbackOk,
    }
    Confirm: confirm {
        Select => SelectOk,
    }
}
