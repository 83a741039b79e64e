//! Tests of the content of event messages.

use super::changes::AppliedCommand;
use super::*;
use crate::command::{BindingSpec, Command, Destination, QueueDeclare, VhostSpec};
use crate::topology::{Topology, TopologyConfig};
use leveret_codec::{Properties, Table, TableView, ValueView};

fn headers(message: &EventMessage) -> Vec<(String, String)> {
    let record = message.block.record(0);
    let headers = Properties::new(record.properties()).headers().unwrap();
    headers
        .iter()
        .map(|field| field.unwrap())
        .map(|(key, value)| (text(key), show(value)))
        .collect()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn show(value: ValueView<'_>) -> String {
    match value {
        ValueView::LongString(bytes) => text(bytes),
        ValueView::Array(array) => {
            let values: Vec<_> = array.iter().map(|value| show(value.unwrap())).collect();
            format!("[{}]", values.join(","))
        }
        ValueView::Table(table) => {
            let fields = |table: TableView<'_>| {
                let field =
                    |(key, value): (&[u8], ValueView<'_>)| format!("{}={}", text(key), show(value));
                table.iter().map(|pair| field(pair.unwrap())).collect::<Vec<_>>().join(",")
            };
            format!("{{{}}}", fields(table))
        }
        ValueView::Bool(value) => value.to_string(),
        other => other.as_i64().map_or_else(String::new, |number| number.to_string()),
    }
}

fn apply_and_collect_events(
    topology: &mut Topology,
    command: &Command,
) -> Vec<(String, Vec<(String, String)>)> {
    let applied = topology.apply(command, Timestamp(0)).unwrap();
    let applied_command = AppliedCommand { command, applied: &applied, topology, node: "rabbit@a" };
    let messages = applied_command
        .events()
        .into_iter()
        .filter_map(|event| event.into_message(Timestamp(5_500)));
    messages.map(|message| (text(&message.key), headers(&message))).collect()
}

fn field<'a>(headers: &'a [(String, String)], key: &str) -> Option<&'a str> {
    headers.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
}

fn with_vhost() -> Topology {
    let mut topology = Topology::new(TopologyConfig::default());
    let spec = VhostSpec { name: "v".into(), ..VhostSpec::default() };
    topology.apply(&Command::PutVhost(spec), Timestamp(0)).unwrap();
    topology
}

#[test]
fn events_have_a_timestamp_and_no_body() {
    let mut topology = with_vhost();
    let command = Command::DeleteVhost { name: "v".into() };
    let applied = topology.apply(&command, Timestamp(0)).unwrap();
    let applied_command =
        AppliedCommand { command: &command, applied: &applied, topology: &topology, node: "n" };
    let event = applied_command.events().into_iter().nth_back(1).unwrap();
    let message = event.into_message(Timestamp(5_500)).unwrap();
    assert_eq!(message.key, b"vhost.deleted");
    let expected =
        [("name", "v"), ("user_who_performed_action", "rmq-internal"), ("timestamp_in_ms", "5500")];
    let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
    assert_eq!(headers(&message), expected);
    let record = message.block.record(0);
    assert_eq!((record.body_len(), record.persistent()), (0, true));
    assert_eq!(Properties::new(record.properties()).timestamp(), Some(5));
}

#[test]
fn side_effects_are_attributed_to_the_internal_user() {
    let mut topology = with_vhost();
    let ann = "ann".into();
    let declare = Command::DeclareQueue(QueueDeclare {
        vhost: "v".into(),
        name: "q".into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments: Table::new(),
        user: "ann".into(),
        id: None,
    });
    apply_and_collect_events(&mut topology, &declare);
    let bind = Command::Bind(BindingSpec {
        vhost: "v".into(),
        source: "amq.direct".into(),
        destination: Destination::Queue("q".into()),
        key: b"k".as_slice().into(),
        arguments: Table::new(),
    });
    let events = apply_and_collect_events(&mut topology, &bind.by(&ann));
    assert_eq!(events[0].0, "binding.created");
    assert_eq!(field(&events[0].1, "user_who_performed_action"), Some("ann"));

    let delete = Command::DeleteQueue { vhost: "v".into(), name: "q".into(), id: None };
    let events = apply_and_collect_events(&mut topology, &delete.by(&ann));
    let by = |(key, headers): &(String, Vec<_>)| {
        (key.clone(), field(headers, "user_who_performed_action").unwrap().to_owned())
    };
    let expected = [("binding.deleted", "rmq-internal"), ("queue.deleted", "ann")];
    let expected = expected.map(|(key, user)| (key.to_owned(), user.to_owned()));
    assert_eq!(events.iter().map(by).collect::<Vec<_>>(), expected);
}

#[test]
fn parameter_event_of_a_link_has_no_credentials_and_no_owner() {
    use crate::parameter::{ParameterValue, owner::Owner};
    let value = ParameterValue::Object(vec![("uri".into(), "amqp://me:secret@there".into())]);
    let command = Command::PutParameter {
        vhost: "v".into(),
        component: "federation-upstream".into(),
        name: "up".into(),
        value: Owner::Operator.claim(&value, Timestamp(1)),
    };
    let events = apply_and_collect_events(&mut with_vhost(), &command);
    assert_eq!(field(&events[0].1, "value"), Some("{uri=amqp://there}"));
}
