//! The clients that still declare the former arguments of a changed queue.

use leveret_engine::QueueId;
use leveret_engine::view::changes::FormerClient;
use parking_lot::Mutex;

use crate::state::IdMap;

/// The most clients that are listed per queue. A further one replaces the least recent.
const FORMER_CLIENTS_MAX: usize = 64;

/// The longest connection name that is kept, in characters.
const NAME_CHARS_MAX: usize = 128;

#[derive(Default)]
pub(crate) struct FormerClients(Mutex<IdMap<QueueId, Vec<FormerClient>>>);

impl FormerClients {
    /// Counts one declare, which `client` describes.
    pub(crate) fn note(&self, queue: QueueId, mut client: FormerClient) {
        let shorten = |name: String| name.chars().take(NAME_CHARS_MAX).collect();
        client.connection_name = client.connection_name.map(shorten);
        let mut all = self.0.lock();
        let clients = all.entry(queue).or_default();
        let is_same = |known: &FormerClient| {
            known.replaced_at == client.replaced_at
                && known.user == client.user
                && known.protocol == client.protocol
                && known.host == client.host
                && known.connection_name == client.connection_name
        };
        if let Some(at) = clients.iter().position(is_same) {
            client.n_declares += clients.remove(at).n_declares;
        }
        clients.truncate(FORMER_CLIENTS_MAX - 1);
        clients.insert(0, client);
    }

    /// Returns the clients of a queue, most recent first.
    pub(crate) fn of(&self, queue: QueueId) -> Vec<FormerClient> {
        self.0.lock().get(&queue).cloned().unwrap_or_default()
    }

    pub(crate) fn forget(&self, queue: QueueId) {
        self.0.lock().remove(&queue);
    }
}

#[cfg(test)]
mod tests {
    use leveret_engine::Timestamp;

    use super::*;

    #[test]
    fn repeats_are_summed_and_the_least_recent_client_makes_room() {
        let client = |host: usize| FormerClient {
            replaced_at: Timestamp(1),
            user: "app".into(),
            host: host.to_string().into(),
            connection_name: None,
            protocol: "AMQP 0-9-1",
            n_declares: 1,
            last_at: Timestamp(2),
        };
        let clients = FormerClients::default();
        for host in (0..FORMER_CLIENTS_MAX).chain([0, FORMER_CLIENTS_MAX]) {
            clients.note(QueueId(1), client(host));
        }
        let listed = clients.of(QueueId(1));
        assert_eq!(listed.len(), FORMER_CLIENTS_MAX);
        assert_eq!(listed[1], FormerClient { n_declares: 2, ..client(0) });
        assert!(!listed.contains(&client(1)));
    }
}
