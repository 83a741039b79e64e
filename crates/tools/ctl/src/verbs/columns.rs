//! Validates the column names passed to the list verbs.
//!
//! A rabbitmqctl column that the management API lacks is valid and prints as empty. A name that
//! neither defines is a usage error.

use serde_json::Value;

/// The valid columns of each list, keyed by its API path: those in `rabbitmqctl help`, then the
/// API's additional ones.
// rabbitmq: 4.3, plus the queue columns of 3.x
const KNOWN: [(&str, &str); 7] = [
    (
        "queues",
        "arguments auto_delete consumer_capacity consumer_utilisation consumers disk_reads disk_writes durable \
         effective_policy_definition exclusive exclusive_consumer_pid exclusive_consumer_tag head_message_timestamp \
         leader members memory message_bytes message_bytes_persistent message_bytes_ram message_bytes_ready \
         message_bytes_unacknowledged messages messages_persistent messages_ram messages_ready messages_ready_ram \
         messages_unacknowledged messages_unacknowledged_ram name online operator_policy owner_pid pid policy state type \
         slave_nodes synchronised_slave_nodes recoverable_slaves delivery_limit idle_since internal internal_owner \
         leveret_pause message_bytes_delayed message_bytes_dlx \
         message_stats messages_deferred \
         messages_delayed messages_details messages_dlx messages_ready_details \
         messages_unacknowledged_details node reductions reductions_details single_active_consumer_tag storage_version \
         vhost",
    ),
    (
        "exchanges",
        "arguments auto_delete durable internal name policy type message_stats user_who_performed_action vhost",
    ),
    (
        "bindings",
        "arguments destination destination_type routing_key source source_kind properties_key vhost",
    ),
    (
        "connections",
        "auth_mechanism channel_max channels client_properties connected_at container_id frame_max host name \
         peer_cert_issuer peer_cert_serial_number peer_cert_subject peer_cert_validity peer_host peer_port pid port \
         protocol recv_cnt recv_oct send_cnt send_oct send_pend ssl ssl_cipher ssl_hash ssl_key_exchange ssl_protocol \
         state timeout user vhost garbage_collection node recv_oct_details reductions reductions_details send_oct_details \
         type user_provided_name user_who_performed_action client_id conn_name session_id version",
    ),
    (
        "channels",
        "acks_uncommitted confirm connection consumer_count messages_unacknowledged messages_uncommitted \
         messages_unconfirmed name number pid prefetch_count transactional user vhost cached_segments connection_details \
         garbage_collection global_prefetch_count idle_since message_stats node pending_raft_commands reductions \
         reductions_details state user_who_performed_action",
    ),
    (
        "consumers",
        "ack_required active activity_status arguments channel_pid consumer_tag prefetch_count queue_name channel_details \
         consumer_timeout exclusive queue",
    ),
    (
        "vhosts",
        "cluster_state default_queue_type description metadata name protected_from_deletion tags tracing message_stats \
         messages messages_details messages_ready messages_ready_details messages_unacknowledged \
         messages_unacknowledged_details recv_oct recv_oct_details send_oct send_oct_details",
    ),
];

/// Returns the requested columns that are neither in [`KNOWN`] nor present in any row.
pub(super) fn unknown<'a>(path: &str, requested: &[&'a str], rows: &Value) -> Vec<&'a str> {
    let mut parts = path.trim_start_matches("/api/").split('/');
    let list = parts.next().unwrap_or_default();
    let of_vhost = parts.nth(1).is_none();
    let Some((_, known)) = KNOWN.iter().find(|(name, _)| *name == list && of_vhost) else {
        return Vec::new();
    };
    let rows = rows.as_array().map(Vec::as_slice).unwrap_or_default();
    let is_known = |column: &str| {
        let key = column.split_once('=').map_or(column, |(_, key)| key);
        let first = key.split_once('.').map_or(key, |(first, _)| first);
        known.split_whitespace().any(|name| name == first)
            || rows.iter().any(|row| row.get(first).is_some())
    };
    requested.iter().copied().filter(|column| !is_known(column)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_columns_unknown_to_rabbitmqctl_and_the_api_are_rejected() {
        let rows = json!([{"name": "a", "message_stats": {"publish": 1}}, {"idle_since": null}]);
        let requested =
            ["name", "owner_pid", "idle_since", "message_stats.publish", "leader=node", "bogus"];
        assert_eq!(unknown("/api/queues/%2F", &requested, &rows), ["bogus"]);
        assert_eq!(unknown("/api/queues", &requested, &json!([])), ["bogus"]);
        assert!(unknown("/api/users", &requested, &rows).is_empty());
        assert!(unknown("/api/vhosts/%2F/permissions", &["user"], &json!([])).is_empty());
    }
}
