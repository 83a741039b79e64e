//! Compile-time check that the public Rust API of release 0.1.0 is intact.
//!
//! This file names each public path and each non-generic inherent method of that release. A rename
//! must keep it compiling, through an alias in the crate's `renamed.rs`.

#![allow(
    deprecated,
    dead_code,
    unused_imports,
    unused_qualifications,
    reason = "only names the items"
)]
#![allow(clippy::too_many_lines, reason = "one statement per method")]
#![allow(elided_lifetimes_in_paths, reason = "the lifetimes are inferred")]

/// Names the given methods of a type.
macro_rules! methods {
    ($type:ty: $($name:ident)+) => { $(let _ = <$type>::$name;)+ };
}

mod codec {
    mod root {
        use leveret_codec::{
            ArrayView, ArrayWriter, BASIC_CLASS, Change, ContentHeader, DecodeError, Deliver,
            DeliveryFrames, FRAME_END, FRAME_OVERHEAD, FRAME_PAYLOAD_CAP, Field, Frame, FrameKind,
            Method, Properties, PropertiesWriter, PropertyChanges, ProtocolHeader, Publish,
            REFUSAL, ReplyCode, SHORT_STRING_MAX, Splitter, Summary, TABLE_DEPTH_MAX, Table,
            TableView, TableWriter, Value, ValueKind, ValueView, amqp, amqp_types, body_frame_head,
            declare_arguments, decode_content_header, decode_deliver, decode_method, fuzzing,
            key_bytes, method_id, put_ack, put_body, put_content_header, put_deliver, put_delivery,
            put_get_ok, put_heartbeat, put_method, put_nack, put_publish, put_return,
            qos_prefetch_size, rewrite, short_string,
        };
    }
    mod fuzzing {
        use leveret_codec::fuzzing::{fuzz_properties, fuzz_stream, fuzz_table};
    }

    fn methods() {
        methods!(leveret_codec::ArrayView: as_bytes is_empty iter new);
        methods!(leveret_codec::ArrayWriter: new value);
        methods!(leveret_codec::DecodeError: reply_code);
        methods!(leveret_codec::DeliveryFrames: new put set_properties);
        methods!(leveret_codec::FrameKind: BODY HEADER HEARTBEAT METHOD);
        methods!(leveret_codec::Properties: app_id as_bytes check cluster_id content_encoding
            content_type correlation_id delivery_mode expiration headers message_id new
            priority reply_to summary timestamp type_ user_id);
        methods!(leveret_codec::PropertiesWriter: to_bytes write);
        methods!(leveret_codec::ProtocolHeader: LEN recognise);
        methods!(leveret_codec::ReplyCode: ACCESS_REFUSED CHANNEL_ERROR COMMAND_INVALID
            CONNECTION_FORCED CONTENT_TOO_LARGE FRAME_ERROR INTERNAL_ERROR INVALID_PATH
            NOT_ALLOWED NOT_FOUND NOT_IMPLEMENTED NO_CONSUMERS NO_ROUTE PRECONDITION_FAILED
            REPLY_SUCCESS RESOURCE_ERROR RESOURCE_LOCKED SYNTAX_ERROR UNEXPECTED_FRAME
            is_hard name);
        methods!(leveret_codec::Splitter: frame_max new set_frame_max split);
        methods!(leveret_codec::Summary: is_persistent priority);
        methods!(leveret_codec::Table: check contains_key get is_empty iter len new remove to_bytes
            write_to);
        methods!(leveret_codec::TableView: as_bytes check fields is_empty iter new);
        methods!(leveret_codec::TableWriter: copy new);
        methods!(leveret_codec::Value: as_bool as_bytes as_i64 as_str as_table kind);
        methods!(leveret_codec::ValueKind: letter name);
        methods!(leveret_codec::ValueView: as_bytes as_i64 as_str kind);
    }
}

mod store {
    mod root {
        use leveret_store::{
            BUCKETS, BackupReport, Batch, BodyId, BodyPut, BodyRef, CheckReport, ChunkData,
            ChunkIndex, ChunkKey, ChunkPut, Collected, Damage, Draft, FORMAT, Figures,
            GROUP_BOUNDS_BYTES, Gcn, Histogram, LATENCY_BOUNDS_MICROS, MARKER_EVERY, MemoryMeta,
            MemoryStore, MessageStore, MetaError, MetaKey, MetaSnapshot, MetaStore, Opened, Place,
            ReadError, RecordPart, Recorder, RepairReport, RocksMeta, RocksOptions, RocksStore,
            SLOT_STEP, SLOW_WRITE, Slot, StoreError, StoreId, check_folder, failpoint, raw_log,
            repair, restore,
        };
    }
    mod failpoint {
        use leveret_store::failpoint::{pass, setting};
    }
    mod raw_log {
        use leveret_store::raw_log::{Load, Outcome, run};
    }

    fn methods() {
        methods!(leveret_store::Batch: bytes is_empty is_record take_record);
        methods!(leveret_store::CheckReport: is_whole);
        methods!(leveret_store::ChunkData: is_empty len);
        methods!(leveret_store::ChunkPut: key);
        methods!(leveret_store::Draft: copy_from finish of path);
        methods!(leveret_store::Gcn: next);
        methods!(leveret_store::Histogram: count quantile);
        methods!(leveret_store::MemoryStore: crash damage new unsynced);
        methods!(leveret_store::MetaError: is_damage);
        methods!(leveret_store::Recorder: add_many get new);
        methods!(leveret_store::RocksMeta: backup check open repair);
        methods!(leveret_store::RocksOptions: new);
        methods!(leveret_store::RocksStore: backup check close collect durable folder open opened
            remove_spare);
    }
}

mod engine {
    mod root {
        use leveret_engine::{
            Applied, ArgumentError, AuthError, BLOCK_TARGET, BODY_BY_REFERENCE, BindingSpec, Block,
            Body, BrokerError, Budget, Change, ChannelCredit, ChannelKey, Checkpoint, ChunkId,
            ChunkMeta, Command, ConfirmRun, ConnectionId, ConnectionLimit, ConsumerId,
            ConsumerSpec, ConsumerView, Damaged, DeadLetter, DeadLetterStrategy, DeadLetterTarget,
            DeathReason, Deaths, Deduplication, DelayedRetry, DeleteCause, Delivery, Destination,
            Discarded, DropReason, Effects, Examined, Exchange, ExchangeDeclare, ExchangeKind,
            ExchangeState, HandOver, Incoming, Keep, Log, LoggedOp, NewRecord, Op, OpIndex,
            Outcome, Overflow, PagedOut, ParameterValue, Passage, PeerAddress, Permission, Policy,
            Queue, QueueCounts, QueueDeclare, QueueId, QueueKind, QueueMeta, QueueResidence,
            QueueSettings, QueueStats, Record, RecordKind, Recovery, Republished, Resource,
            ResourceKind, ResourceName, ReturnedFrom, Returns, Routable, Routed, Seq, SeqRange,
            Settle, SettleOutcome, Settled, Settlement, Shown, Stage, StoredChunk, StreamFilter,
            StreamOffset, StreamRead, StreamSettings, Table, Timed, Timestamp, Topology,
            TopologyConfig, Trace, TraceContext, TraceShare, User, Value, Vhost, WholeBlock, auth,
            block, command, dead_letter, decode_ops, encode_ops, error, exchange, firehose, ids,
            limits, names, notice, parameter, policy, queue, queue_meta, record, router, seq,
            settings, time, topology, view,
        };
    }
    mod auth {
        use leveret_engine::auth::{
            Grant, HashAlgorithm, LogIn, LoginCounts, LoginProof, LoginProtocol, PasswordError,
            PasswordHash, Pattern, PeerAddress, Permissions, Resource, SALT_BYTES, TokenError,
            Tokens, TopicPermissions, User,
        };
    }
    mod block {
        use leveret_engine::block::{BLOCK_TARGET, Block};
    }
    mod command {
        use leveret_engine::command::{
            Applied, ApplyTo, BindingSpec, Change, Command, Destination, ExchangeDeclare, Outcome,
            PermissionSpec, PolicySpec, QueueDeclare, TopicPermissionSpec, UserLimit, UserSpec,
            VhostLimit, VhostSpec,
        };
    }
    mod dead_letter {
        use leveret_engine::dead_letter::{
            DeadLetter, Death, DeathReason, Deaths, Republished, first_death,
        };
    }
    mod error {
        use leveret_engine::error::{
            ArgumentError, AuthError, BrokerError, Compared, ConnectionLimit, Inequivalent,
            Permission, RecordKind, ResourceKind, ResourceName,
        };
    }
    mod exchange {
        use leveret_engine::exchange::{
            Exchange, ExchangeCounters, ExchangeKind, ExchangeState, History, Kept, Passage,
            SeenKeys, delay,
        };
    }
    mod exchange_delay {
        use leveret_engine::exchange::delay::{Due, queue_name};
    }
    mod firehose {
        use leveret_engine::firehose::{Copy, EXCHANGE, Event, Sighting};
    }
    mod ids {
        use leveret_engine::ids::{ChannelKey, ConnectionId, ConsumerId, QueueId, Seq, SeqRange};
    }
    mod limits {
        use leveret_engine::limits::{
            DEAD_LETTER_RETRY_MS, DEAD_LETTERS_SENT_MAX, DELAY_MS_MAX, DELAYED_MESSAGES_MAX,
            DELAYED_RETRY_MIN_DEFAULT_MS, DELIVERY_LIMIT_DEFAULT, HISTORY_BYTES_MAX,
            NAME_BYTES_MAX, PATTERN_BYTES_MAX, PRIORITY_MAX, REGEX_BACKTRACK_MAX, REGEX_BYTES_MAX,
            SEEN_KEYS_MAX, STREAM_FILTER_BYTES, STREAM_FILTER_VALUES_MAX, STREAM_SCAN_RECORDS,
            STREAM_SEGMENT_BYTES_DEFAULT, STREAM_SEGMENT_BYTES_MAX, TTL_MS_MAX, TopologyLimits,
        };
    }
    mod names {
        use leveret_engine::names::{
            DEFAULT_EXCHANGE_ALIAS, REPLY_TO, check, consumer_tag, is_reply_token, is_reserved,
            server_named, strip,
        };
    }
    mod notice {
        use leveret_engine::notice::{
            EVENT_EXCHANGE, EVENT_VHOST, Event, Notice, changes, clients, cluster,
        };
    }
    mod notice_changes {
        use leveret_engine::notice::changes::Deed;
    }
    mod notice_clients {
        use leveret_engine::notice::clients::{ClientFacts, ConsumerFacts};
    }
    mod notice_cluster {
        use leveret_engine::notice::cluster::{ClusterEvent, ClusterNotice};
    }
    mod parameter {
        use leveret_engine::parameter::ParameterValue;
    }
    mod policy {
        use leveret_engine::policy::{Policy, PolicyOwner, effective_definition, term};
    }
    mod queue {
        use leveret_engine::queue::{
            ConsumerView, Queue, Settle, Settlement, checkpoint, consumers, credit, effects,
            followed, ops, paging, recovery, seen, stats, stream,
        };
    }
    mod queue_checkpoint {
        use leveret_engine::queue::checkpoint::{
            Checkpoint, ChunkBytes, ChunkId, ChunkMeta, InRecord, StoredChunk, cut_chunk,
        };
    }
    mod queue_consumers {
        use leveret_engine::queue::consumers::{
            ASSIGN_WINDOW_BYTES, ASSIGN_WINDOW_RECORDS, ConsumerSpec, HandOver,
        };
    }
    mod queue_credit {
        use leveret_engine::queue::credit::ChannelCredit;
    }
    mod queue_effects {
        use leveret_engine::queue::effects::{
            Budget, ConfirmRun, DeleteCause, Delivery, Effects, Incoming, Outcome, Settled, answers,
        };
    }
    mod queue_followed {
        use leveret_engine::queue::followed::{Stage, Timed};
    }
    mod queue_ops {
        use leveret_engine::queue::ops::{
            AckRanges, DropReason, Keep, Log, LoggedOp, Op, OpIndex, ReturnedFrom, Returns, Shown,
            Trace, encode,
        };
    }
    mod queue_ops_encode {
        use leveret_engine::queue::ops::encode::{
            ReadRecord, WholeBlock, WrittenBodies, chunk_of, decode_ops, decode_ops_of, encode_op,
            encode_ops, encode_ops_to,
        };
    }
    mod queue_paging {
        use leveret_engine::queue::paging::PagedOut;
    }
    mod queue_recovery {
        use leveret_engine::queue::recovery::Recovery;
    }
    mod queue_seen {
        use leveret_engine::queue::seen::SeenKey;
    }
    mod queue_stats {
        use leveret_engine::queue::stats::{Discarded, QueueCounts, QueueResidence, QueueStats};
    }
    mod queue_stream {
        use leveret_engine::queue::stream::{StreamFilter, StreamOffset, StreamRead};
    }
    mod queue_meta {
        use leveret_engine::queue_meta::QueueMeta;
    }
    mod record {
        use leveret_engine::record::{BODY_BY_REFERENCE, Body, NewRecord, Record};
    }
    mod router {
        use leveret_engine::router::{Routable, Routed};
    }
    mod seq {
        use leveret_engine::seq::RangeSet;
    }
    mod settings {
        use leveret_engine::settings::{
            DeadLetterStrategy, DeadLetterTarget, Deduplication, DelayedRetry, Overflow, QueueKind,
            QueueSettings, RetryKind, StreamSettings,
        };
    }
    mod time {
        use leveret_engine::time::Timestamp;
    }
    mod topology {
        use leveret_engine::topology::{
            Binding, Examined, Topology, TopologyConfig, Vhost, VhostInfo, VhostLimits,
            default_commands, exchange_kind,
        };
    }
    mod view {
        use leveret_engine::view::{
            AgreementView, Alarm, Alone, BoxFuture, CertificateView, ChannelFlows, ChannelView,
            Cluster, ConnectionView, ConsumerView, CopiesChange, CopiesView, CopyView, DeleteOnly,
            Distribution, ExchangeTotals, HandDelayed, HandGet, HandGot, HandPeek, HandPublish,
            HandPublished, HandRefused, HandSettle, HandWaiting, LeaderView, ListenerView,
            MESSAGE_SIZE_BOUNDS, MemberState, MemberView, MessageStats, NodeView, NotChanged,
            Properties, PropertiesWriter, Propose, PutMessage, Question, QueueFigures,
            REDRIVE_FAILURES_KEPT, Redrive, RedriveFailure, RedriveState, RedriveView, Registry,
            Resources, RoutedTotals, StoreView, Table, TlsView, Told, Totals, Unanswered, Value,
            VhostTotals,
        };
    }

    fn methods() {
        methods!(leveret_engine::Applied: collected_too_early);
        methods!(leveret_engine::ArgumentError: wrong_type);
        methods!(leveret_engine::Block: any_expires any_persistent append_from body_bytes byte_len
            bytes clear expires_at fill from_parts is_empty is_full is_hole len limit_expiry
            mark_cc_spent mark_redelivered memory new pack priorities priority push record
            set_expiry shared_bodies trim unpack with_capacity);
        methods!(leveret_engine::Body: bytes is_empty len);
        methods!(leveret_engine::BrokerError: explain reply_code);
        methods!(leveret_engine::Change: consequence);
        methods!(leveret_engine::ChannelCredit: give_back keep_for kept_for limit new set_limit
            take_beyond take_refused try_take used);
        methods!(leveret_engine::ChunkMeta: TRANSIENT);
        methods!(leveret_engine::Command: actor by deed);
        methods!(leveret_engine::ConsumerId: GET);
        methods!(leveret_engine::DeadLetter: republish);
        methods!(leveret_engine::DeadLetterStrategy: name parse);
        methods!(leveret_engine::DeathReason: ALL as_str);
        methods!(leveret_engine::DelayedRetry: delay is_for);
        methods!(leveret_engine::Delivery: skip);
        methods!(leveret_engine::Destination: name);
        methods!(leveret_engine::DropReason: death);
        methods!(leveret_engine::Effects: clear is_empty);
        methods!(leveret_engine::Exchange: is_default own_queue resource);
        methods!(leveret_engine::ExchangeKind: ALL delays keeps_state name parse);
        methods!(leveret_engine::ExchangeState: history history_mut new seen);
        methods!(leveret_engine::NewRecord: stored_len);
        methods!(leveret_engine::Overflow: name parse);
        methods!(leveret_engine::ParameterValue: as_bool as_i64 as_list as_object as_str get);
        methods!(leveret_engine::Policy: applies_to_exchange applies_to_queue get spec);
        methods!(leveret_engine::Queue: apply begin_again cancel cancel_delayed checkpoint
            checkpoint_stored close consume consumer consumers count_once counts
            credit_changed delayed delivered_before delivers delivers_at_once
            delivery_counts discarded dismiss durable ends far_credit far_credit_changed
            garbage get get_no_ack id is_get_early is_hiding is_loading is_pressed
            is_settled is_stream is_wanted_elsewhere last_op lead leads leads_after
            let_letters_stay letter_answered live load_ready loaded logged
            mark_all_redelivered may_deliver may_hide_urgent memory name next_deadline
            next_offset_of offsets oldest_op oldest_ready page_out paged_out peek publish
            purge put_back ready_messages recover residence rest set_copied set_log settings
            settle settle_earlier settle_either share_credit shared_bodies skip_op skip_to
            stand_down state_for_copy stats take take_all_back take_in_order take_last taken
            tick touch vhost visible);
        methods!(leveret_engine::QueueDeclare: check_name effective_durable resource);
        methods!(leveret_engine::QueueId: TRANSIENT boot is_transient);
        methods!(leveret_engine::QueueKind: ALL module name parse);
        methods!(leveret_engine::QueueMeta: check_delete check_owner is_of_exchange resource
            shown_arguments);
        methods!(leveret_engine::QueueSettings: kind);
        methods!(leveret_engine::Record: address body body_len cc_spent exchange expires_at
            failed_before failures hidden_keys is_like persistent priority properties
            redelivered routing_key routing_keys whole_address);
        methods!(leveret_engine::Recovery: checkpoint chunk delivered hold_nothing included
            keep_transient next_op replay saw);
        methods!(leveret_engine::Republished: exchange headers is_cycle properties push_to
            routing_keys);
        methods!(leveret_engine::Resource: checked_name kind);
        methods!(leveret_engine::Routable: by_keys of_record);
        methods!(leveret_engine::Routed: by_key_alone is_empty is_refused new only_waits queues);
        methods!(leveret_engine::Seq: INDEX_BITS index level new plus);
        methods!(leveret_engine::SeqRange: contains end);
        methods!(leveret_engine::StreamRead: from_arguments);
        methods!(leveret_engine::Table: check contains_key get is_empty iter len new remove to_bytes
            write_to);
        methods!(leveret_engine::Timestamp: plus seconds since);
        methods!(leveret_engine::Topology: apply apply_agreed authenticate authenticate_external
            authorise_bind authorise_exchange_declare authorise_queue_declare before_binding
            check check_topic check_vhost copier examine_bind examine_exchange_declare
            examine_queue_declare exchange follow global_parameter global_parameters
            is_bound is_to_come limits n_exchanges n_queues new number_transient offer
            owns_queues permissions queue queue_by_id routing_version snapshot_commands user
            user_channel_limit user_connection_limit users vhost vhost_connection_limit
            vhosts);
        methods!(leveret_engine::TraceShare: context is_none new);
        methods!(leveret_engine::User: expires_at has_tag may_impersonate of_token operator);
        methods!(leveret_engine::Value: as_bool as_bytes as_i64 as_str as_table kind);
        methods!(leveret_engine::Vhost: bindings bindings_from bindings_to_exchange
            bindings_to_queue exchange exchanges info limits n_bindings n_exchanges n_queues
            name operator_policies operator_policy parameter parameters permissions
            permissions_of policies policy queue queues routed topic_permissions
            topic_permissions_of);
        methods!(leveret_engine::auth::Grant: allows allows_key enters text);
        methods!(leveret_engine::auth::HashAlgorithm: is_slow name parse);
        methods!(leveret_engine::auth::PasswordHash: algorithm from_base64 to_base64 verify);
        methods!(leveret_engine::auth::Pattern: for_permission matches new source);
        methods!(leveret_engine::auth::Permissions: allows spec);
        methods!(leveret_engine::auth::TopicPermissions: allows);
        methods!(leveret_engine::command::ApplyTo: name parse);
        methods!(leveret_engine::error::Compared: flag value word);
        methods!(leveret_engine::exchange::ExchangeCounters: add add_confirmed add_unroutable
            confirmed dropped name new published returned routed routed_by_queue);
        methods!(leveret_engine::exchange::History: bytes messages restore);
        methods!(leveret_engine::exchange::Kept: memory published_at record renewed routing_keys);
        methods!(leveret_engine::exchange::SeenKeys: is_empty len);
        methods!(leveret_engine::firehose::Copy: of);
        methods!(leveret_engine::notice::Event: notice);
        methods!(leveret_engine::policy::PolicyOwner: check);
        methods!(leveret_engine::seq::RangeSet: contains first insert is_empty iter last len
            n_ranges new remove stretch);
        methods!(leveret_engine::settings::RetryKind: parse);
        methods!(leveret_engine::view::MemberState: name);
        methods!(leveret_engine::view::MemberView: is_running);
        methods!(leveret_engine::view::MessageStats: add add_delivered);
        methods!(leveret_engine::view::Properties: app_id as_bytes check cluster_id content_encoding
            content_type correlation_id delivery_mode expiration headers message_id new
            priority reply_to summary timestamp type_ user_id);
        methods!(leveret_engine::view::PropertiesWriter: to_bytes write);
        methods!(leveret_engine::view::RedriveView: begun);
        methods!(leveret_engine::exchange::delay::Due: released routing_keys);
        methods!(leveret_engine::notice::changes::Deed: events);
        methods!(leveret_engine::notice::clients::ClientFacts: cancelled channel_closed
            channel_opened connected consumes disconnected logged_in login_refused
            lost_consumer name);
        methods!(leveret_engine::notice::clients::ConsumerFacts: lost_queue);
        methods!(leveret_engine::notice::cluster::ClusterEvent: ALL is_trouble name);
        methods!(leveret_engine::notice::cluster::ClusterNotice: event);
        methods!(leveret_engine::queue::ops::encode::ReadRecord: new take_whole);
    }
}

mod cluster {
    mod root {
        use leveret_cluster::{
            Agreed, AgreedState, Answer, Decided, DecidedDone, Done, Join, JoinError, Joined,
            LocalConsensus, Member, MetaConsensus, NotDecided, OpenError, Opened, Opening,
            Proposed, RaftConsensus, Settled, Standing, State, StateMachine, join, replication,
            transport,
        };
    }
    mod replication {
        use leveret_cluster::replication::{
            APPEND_BYTES_MAX, Ack, Admitted, Alteration, Append, Bug, Cfg, Changes, ClusterCommand,
            Conflict, Controller, Dated, Effects, Entry, Epoch, FENCE_AFTER_MS, Fatal, Follows,
            GONE_AFTER_MS, Gap, HEARTBEAT_MS, HaMode, Handover, Happened, Has, ISR_LAG_MS,
            Incarnation, Known, LEASE_MS, LEASE_OVER_MS, LeaderRef, Lease, Locator, Message,
            Metadata, NODES_MAX, NodeId, NodeRecord, NodeRole, NodeState, NotLeading, Notice,
            Numbers, OpBytes, OpLog, Origin, Part, PartAck, Payload, Placement, Position, Promote,
            QueueRecord, REPLACE_AFTER_MS, REPLICAS_MAX, RESEND_AFTER_MS, Recovered, Refusal,
            Replica, ReplicaId, ReplicaRecord, ReplicaRole, Reply, SessionId, Stale, StoreMark,
            Supply, SyncMode, Ticket, WINDOW_ENTRIES_MAX, Write, WriteWhat, stored,
            sync_batch_size, wire,
        };
    }
    mod replication_stored {
        use leveret_cluster::replication::stored::{
            FoundCopy, Head, Kept, Life, PartChunk, PartState, Unreadable, read_kept, write_kept,
        };
    }
    mod replication_wire {
        use leveret_cluster::replication::wire::{
            CLOCK_SKEW_MAX_MS, ClusterId, Frame, GREETING_BYTES_MAX, HEADER_BYTES, Hello, Nonce,
            PAYLOAD_BYTES_MAX, Proof, Refused, Run, Side, VERSION, WireError, fuzz_frames, proxy,
            samples,
        };
    }
    mod replication_wire_proxy {
        use leveret_cluster::replication::wire::proxy::{
            Ask, Done, How, Messages, Subscriber, Tell, Told, Transient, delivery_weight,
        };
    }
    mod replication_wire_samples {
        use leveret_cluster::replication::wire::samples::frames;
    }
    mod transport {
        use leveret_cluster::transport::{
            BoxFuture, CallError, Calls, Clock, Frames, GreetError, Identity, ReadWrite, Stream,
            Streams, Transport, Wrap, ask_stranger,
        };
    }

    fn methods() {
        methods!(leveret_cluster::AgreedState: apply snapshot);
        methods!(leveret_cluster::RaftConsensus: figures lease_until open shutdown standing
            transfer);
        methods!(leveret_cluster::replication::Bug: is_planted planted);
        methods!(leveret_cluster::replication::Cfg: next);
        methods!(leveret_cluster::replication::Controller: heartbeat last_durable new);
        methods!(leveret_cluster::replication::Entry: byte_len);
        methods!(leveret_cluster::replication::Epoch: before next);
        methods!(leveret_cluster::replication::Incarnation: next);
        methods!(leveret_cluster::replication::Lease: answered is_valid sent until);
        methods!(leveret_cluster::replication::Message: byte_len queue);
        methods!(leveret_cluster::replication::Metadata: apply can_spare decide follow is_forgotten
            is_live node node_named nodes queue queue_added queues rebalance);
        methods!(leveret_cluster::replication::NodeId: next);
        methods!(leveret_cluster::replication::NodeRecord: is_live);
        methods!(leveret_cluster::replication::Numbers: last missing new stretch written);
        methods!(leveret_cluster::replication::OpLog: append base begin_write byte_len bytes_between
            durable end end_of entries epoch_at get has is_writing reset retire slice
            truncate written);
        methods!(leveret_cluster::replication::Origin: last);
        methods!(leveret_cluster::replication::Placement: of);
        methods!(leveret_cluster::replication::QueueRecord: has_quorum in_sync is_in_sync is_led_by
            is_lost replica);
        methods!(leveret_cluster::replication::Replica: admit append cfg commit copying_bytes
            end_session evict final_upto is_copying is_followed is_receiving known_of
            lacks_upto leads learn lineage log new next_deadline open_sessions receive
            reconnected record retire rid sessions set_oldest_live settled_at supply tick
            writing_after written);
        methods!(leveret_cluster::replication::ReplicaId: next);
        methods!(leveret_cluster::replication::ReplicaRecord: is_in_sync);
        methods!(leveret_cluster::transport::Transport: answer_with call connected end exchange
            has_log_upto identity is_gone listen new open reach serve_with);
        methods!(leveret_cluster::replication::stored::FoundCopy: base beginning entries life
            recovered take with_head);
        methods!(leveret_cluster::replication::stored::Head: read write);
        methods!(leveret_cluster::replication::stored::PartState: read to_bytes);
        methods!(leveret_cluster::replication::wire::Frame: decode encode);
        methods!(leveret_cluster::replication::wire::Hello: check);
        methods!(leveret_cluster::replication::wire::Proof: is new);
    }
}

mod protocol {
    mod root {
        use leveret_protocol::{
            Answer, Broker, Call, ChannelInfo, Connection, ConnectionConfig, ConnectionCounters,
            ConnectionEnd, ConnectionInfo, ConnectionState, ConsumerInfo, Counts, Declared, Event,
            FlowsInfo, Mechanism, MessageCounters, Output, PRODUCT_VERSION, Peer, Put, Tap,
            TapEvent, Watchers, limits, with_returns,
        };
    }
    mod limits {
        use leveret_protocol::limits::{
            BODY_BYTES_CEILING, CLOSE_WAIT_MS_MAX, CONSUMER_TIMEOUT_TICK_MS, EXCHANGES_COUNTED,
            FRAME_MIN, HELD_BYTES_MAX, INITIAL_FRAME_MAX, OUTPUT_BYTES_MAX, QUEUES_COUNTED,
            ROUTE_ADDRESS_MAX, ROUTES_CACHED, SILENT_CLOSE_MS, TRANSACTION_ACKS_MAX,
            TRANSACTION_BYTES_MAX, TURN_COPIES_MAX, UNCONFIRMED_MAX, UNREAD_REPLIES_BYTES_MAX,
            UNREAD_SEND_MS,
        };
    }

    fn methods() {
        methods!(leveret_protocol::Connection: batch_end channel_infos counters deliver end info
            is_closed is_traced new next_deadline state wants_read);
        methods!(leveret_protocol::ConnectionState: name);
        methods!(leveret_protocol::Mechanism: name parse);
        methods!(leveret_protocol::MessageCounters: add);
        methods!(leveret_protocol::Output: advance buf chunks is_empty len new push_shared total);
        methods!(leveret_protocol::Watchers: is_none);
    }
}

mod node {
    mod root {
        use leveret_node::{
            CopiesError, Delivered, Endpoints, Leads, Load, Membership, Node, NodeConfig, OldCopy,
            Peeked, Recovered, RecoveryError, Sealed, Session, SlowWork, Span, Spans, Step, Taken,
            Untold, distribution,
        };
    }

    fn methods() {
        methods!(leveret_node::Node: cancel_delayed close_all close_connection connect
            connect_inside connection_count decide delivered_before divide expect_sender
            filed find_queue follow_traces forget_login_counts frame has_alarm
            has_met_others is_untold leader_of limit_memory loaded log_in login_counts
            membership mend new next_deadline next_load notice_counts notified peek
            peer_down peer_silent peer_up propose purge_queue recover seal serve_copies
            set_alarm set_connection_config set_lease set_login_failures_max set_slow_work
            set_syncing set_tokens set_window synced take_frames take_notices take_spans
            tick wants_second_writer written);
        methods!(leveret_node::OldCopy: names);
        methods!(leveret_node::Sealed: old_copies);
        methods!(leveret_node::Session: acked disconnect end has_work info is_closed is_open
            next_deadline output put receive run wants_read);
        methods!(leveret_node::Untold: at);
    }
}

mod management {
    mod root {
        use leveret_management::{
            Client, Hashing, PLUGINS, ROUND_EVERY, Samples, State, WARNING, import_definitions,
            message_json, metrics_router, rehearse_definitions, router,
        };
    }

    fn methods() {
        methods!(leveret_management::Client: address is_loopback);
        methods!(leveret_management::Hashing: new);
        methods!(leveret_management::Samples: take);
    }
}

mod server {
    mod root {
        use leveret_server::{
            alarms, clock, config, connection_task, data_dir, http, listener, logging, resources,
            run, server, signals, tls,
        };
    }
    mod alarms {
        use leveret_server::alarms::{Alarms, Thresholds};
    }
    mod clock {
        use leveret_server::clock::Clock;
    }
    mod config {
        use leveret_server::config::{
            Amqp, Auth, ByteSize, CertLoginFrom, Cluster, ClusterRole, ClusterTls, Config,
            ConfigError, DefaultQueueType, Definitions, Flags, Limits, Log, LogFormat, Management,
            MemoryWatermark, NewLimits, NewPolicy, NewUser, NewVhosts, Notices, OAuth2,
            PasswordHashing, Permissions, Prometheus, Resources, Secret, Tls, Traces, Verify,
            Webhook, load, values,
        };
    }
    mod config_load {
        use leveret_server::config::load::{ConfigError, ENVIRONMENT_PREFIX, Flags, Loaded, load};
    }
    mod config_values {
        use leveret_server::config::values::{ByteSize, MemoryWatermark, Secret};
    }
    mod connection_task {
        use leveret_server::connection_task::{Context, Peer, Transport, serve};
    }
    mod data_dir {
        use leveret_server::data_dir::{DataDir, DataDirError};
    }
    mod http {
        use leveret_server::http::run;
    }
    mod listener {
        use leveret_server::listener::{Bound, ListenError, accept, address, bind};
    }
    mod listener_accept {
        use leveret_server::listener::accept::{Places, run};
    }
    mod listener_address {
        use leveret_server::listener::address::{Listen, resolve};
    }
    mod logging {
        use leveret_server::logging::{LogControl, LogError, start};
    }
    mod resources {
        use leveret_server::resources::{
            DESCRIPTORS_RESERVED, DESCRIPTORS_WANTED, Readings, descriptor_limit,
            descriptor_warning, http_sockets_max, memory_total, raise_descriptor_limit, read,
            sockets_max,
        };
    }
    mod daemon {
        use leveret_server::server::{DefinitionsError, Protocol, Server, ServerFacts, StartError};
    }
    mod signals {
        use leveret_server::signals::{Asked, INTERRUPTED, Signals};
    }
    mod tls {
        use leveret_server::tls::{
            Acceptor, Certificates, PeerCertificate, TlsError, TlsFacts, acceptor, facts,
        };
    }

    fn methods() {
        methods!(leveret_server::alarms::Alarms: of reason);
        methods!(leveret_server::alarms::Thresholds: new next_look);
        methods!(leveret_server::clock::Clock: instant now start);
        methods!(leveret_server::config::Config: wants_tls without_secrets);
        methods!(leveret_server::config::DefaultQueueType: of_vhosts);
        methods!(leveret_server::config::MemoryWatermark: bytes);
        methods!(leveret_server::config::PasswordHashing: algorithm);
        methods!(leveret_server::data_dir::DataDir: path take);
        methods!(leveret_server::listener::Bound: address listen);
        methods!(leveret_server::logging::LogControl: set_level);
        methods!(leveret_server::server::Protocol: is_tls name);
        methods!(leveret_server::server::Server: facts node restart_wanted shutdown start);
        methods!(leveret_server::server::ServerFacts: address);
        methods!(leveret_server::signals::Signals: end_demanded end_requested new next);
        methods!(leveret_server::tls::PeerCertificate: login read);
        methods!(leveret_server::listener::accept::Places: emptied n new);
    }
}
