//! Turns SUBSCRIBE and UNSUBSCRIBE into plans, and subscriptions into queues and bindings and back.
// rabbitmq: MQTT subscription queues

use std::collections::BTreeMap;
use std::sync::Arc;

use super::binding::{FILTER, OPTIONS, options_of, options_table};
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::objects::CONSUMER_BYTES;
use leveret_frontend::{Access, ClientState};
use leveret_model::{
    BindingSpec, BrokerError, Destination, Permission, QueueDeclare, QueueMeta, ResourceKind,
    Table, Topology, Value, names,
};
use leveret_settings::or_unlimited;
use tracing::warn;

use super::call_batch::CallBatch;
use super::imported;
use super::plan::{Parts, Removal, RequestPlan, Step};
use super::retained::Scans;
use super::subscriptions::{Subscriptions, check_topic, footprint};
use super::turn::Turn;
use crate::codec::Options;
use crate::codec::encode::{SUBACK, UNSUBACK, subscription_ack};
use crate::durable_queues::QueueTerms;
use crate::fault::{Fault, Reason};
use crate::hub::Hub;
use crate::limits::{FILTER_BYTES_MAX, SESSION_SHARES_MAX, SESSION_SUBSCRIPTIONS_MAX};
use crate::store::entry::Share;
use crate::{removals, topic};

/// The options of a filter before and after a SUBSCRIBE, which may name it several times.
struct Replacement {
    before: Option<Options>,
    after: Options,
}

/// A shared subscription that a connection starts to consume.
pub(super) struct Join {
    pub(super) share: Share,
    pub(super) no_ack: bool,
    /// See [`Step::Join`].
    pub(super) reason_at: Option<usize>,
}

/// Plans a SUBSCRIBE. Returns `None` if its permission checks must be repeated.
pub(super) fn subscribe<B: Broker>(
    id: u16,
    filters: &[(&str, Options)],
    parts: &mut Parts<'_>,
    cx: &mut Turn<'_, B>,
) -> Option<RequestPlan> {
    let own_queue = topic::session_queue(parts.session.client_id());
    let (checks, n_bindings): (Vec<_>, _) = {
        let topology = cx.broker.topology();
        let check = |filter: &str| check(filter, &own_queue, cx.client, &topology, cx.hub);
        let n_bindings = topology.vhost(&cx.client.vhost).map_or(0, |vhost| vhost.n_bindings());
        (filters.iter().map(|(filter, _)| check(filter)).collect(), n_bindings as u64)
    };
    if cx.must_repeat_checks() {
        return None;
    }
    let mut plan = RequestPlan::new(Vec::new(), cx);
    let mut reasons = Vec::new();
    let mut own_qos = None;
    let mut refused = None;
    let mut joins = Vec::new();
    let mut replacements = BTreeMap::new();
    let mut room = or_unlimited(cx.hub.settings.max_subscriptions).saturating_sub(n_bindings);
    for (&(filter, options), checked) in filters.iter().zip(checks) {
        if let Err(fault) =
            checked.map_err(Fault::from).and_then(|()| admit(filter, &mut room, parts, cx))
        {
            reasons.push(fault.reason);
            if fault.reason == Reason::NOT_AUTHORIZED && cx.hub.settings.disconnect_on_unauthorized
            {
                plan.fail_afterwards(fault);
            } else {
                refused = Some(fault);
            }
        } else if topic::shared_filter(filter).is_some() {
            let reason_at = filters.len() - reasons.len();
            let share = add_shared(filter, options, &mut plan, parts, cx);
            reasons.push(Reason(share.options.qos));
            let no_ack = share.options.qos == 0 && !parts.session.is_durable();
            joins.retain(|earlier: &Join| earlier.share.filter != share.filter);
            joins.push(Join { share, no_ack, reason_at: Some(reason_at) });
        } else {
            let before = add(filter, options, &mut plan, parts, cx.hub);
            let first = Replacement { before, after: options };
            replacements.entry(filter).or_insert(first).after = options;
            own_qos = own_qos.max(Some(options.qos));
            reasons.push(Reason(options.qos));
        }
    }
    if let Some(fault) = refused {
        warn!(reason = &*fault.text, "a subscription is refused");
    }
    rebind(replacements, &own_queue, &mut plan, parts, cx);
    if !joins.is_empty() {
        // A queue without a stored member would be deleted.
        plan.prepend(vec![Step::Save]);
        join_all(joins, &mut plan, cx);
    }
    if let Some(qos) = own_qos {
        plan.prepend(prepare_queue(own_queue, qos, parts, cx));
    }
    plan.push(Step::PromiseRetained);
    let failures = vec![Reason::UNSPECIFIED; reasons.len()];
    let [reply, refusal] =
        [reasons, failures].map(|it| subscription_ack(cx.version, SUBACK, id, &it));
    plan.set_replies(reply, refusal);
    Some(plan)
}

/// Plans an UNSUBSCRIBE. It needs no permission.
pub(super) fn unsubscribe<B: Broker>(
    id: u16,
    filters: &[&str],
    parts: &mut Parts<'_>,
    cx: &Turn<'_, B>,
) -> RequestPlan {
    let own_queue = topic::session_queue(parts.session.client_id());
    let mut plan = RequestPlan::new(Vec::new(), cx);
    let mut reasons = Vec::new();
    let n_shares = parts.session.shares().len();
    let mut obsolete = Vec::new();
    for &filter in filters {
        let mut existed = true;
        let guessed = imported::remove_guess(filter, parts);
        if parts.session.remove_share(filter) {
            plan.push(Step::Cancel { share: Some(filter.into()) });
        } else if let Some(options) = parts.subscriptions.remove(filter) {
            if let Some(scans) = &mut parts.scans {
                scans.cancel(filter);
            }
            obsolete.extend(take_bindings(filter, Some(options), &own_queue, parts, cx));
        } else {
            existed = !guessed.is_empty();
        }
        obsolete.extend(guessed);
        reasons.push(if existed { Reason::SUCCESS } else { Reason::NO_SUBSCRIPTION_EXISTED });
    }
    // A successor shares only the queue of a persistent session.
    if parts.session.is_durable() && !obsolete.is_empty() {
        plan.push(Step::CatchUp);
    }
    plan.push(Step::Remove(Removal::Bindings(obsolete)));
    parts.subscriptions.release(shared_bytes(parts.session.shares()));
    if parts.session.shares().len() < n_shares {
        plan.push(Step::Save);
    }
    plan.set_replies(subscription_ack(cx.version, UNSUBACK, id, &reasons), Vec::new());
    plan
}

/// Reads the subscriptions of a resumed session, and checks that its new user may have them.
pub(super) fn restore(
    queue: Option<&QueueMeta>,
    shares: &[Share],
    client: &ClientState,
    topology: &Topology,
    hub: &Hub,
) -> Result<Subscriptions, BrokerError> {
    let mut all = Subscriptions::default();
    // Every check runs, so that one request to a backend covers them all.
    let checks = shares.iter().map(|share| check(&share.filter, "", client, topology, hub));
    let mut result = checks.fold(Ok(()), Result::and);
    let Some((queue, vhost)) = queue.zip(topology.vhost(&client.vhost)) else {
        return result.map(|()| all);
    };
    let access = Access::new(client, topology);
    let may_consume = access.check_queue(Permission::Read, &queue.name);
    result = result.and(may_consume);
    let exchange = &hub.settings.exchange;
    for binding in vhost.bindings_to_queue(&queue.name).filter(|it| it.source == *exchange) {
        let filter = binding.arguments.get(FILTER).and_then(Value::as_str);
        let filter: Arc<str> =
            filter.map_or_else(|| topic::filter_of_key(&binding.key).into(), Arc::from);
        let options = options_of(&binding.arguments);
        let own = bindings(&filter, Some(options), &queue.name, client, hub);
        let is_own =
            own.iter().any(|it| it.key == binding.key && it.arguments == binding.arguments);
        if let (false, Some(spec)) = (is_own, own.into_iter().next()) {
            let spec = BindingSpec { key: binding.key, arguments: binding.arguments, ..spec };
            all.inherited.push((Arc::clone(&filter), spec));
        }
        let may_read = check_topic(&filter, &access, hub);
        result = result.and(may_read);
        // A connection has ended between binding with new options and removing the old ones.
        if let Some(other) = all.insert(&filter, options).filter(|it| *it != options) {
            let stale = bindings(&filter, Some(other), &queue.name, client, hub);
            all.inherited.extend(stale.into_iter().map(|spec| (Arc::clone(&filter), spec)));
        }
    }
    result.map(|()| all)
}

/// Plans the consumers of shared subscriptions that the store has, with their queues and bindings.
/// Those are first claimed and created together; the steps of each subscription then find its
/// failure, if there is one.
pub(super) fn join_all<B: Broker>(joins: Vec<Join>, plan: &mut RequestPlan, cx: &Turn<'_, B>) {
    let mut claims = Vec::new();
    let mut new_queues = Vec::new();
    let mut all_specs = Vec::new();
    let mut steps = Vec::new();
    for Join { share, no_ack, reason_at } in joins {
        let queue = topic::shared_queue(&share.filter);
        claims.extend(removals::claim(&cx.client.vhost, Arc::clone(&queue), &*cx.broker));
        let existing = cx.broker.topology().queue(&cx.client.vhost, &queue).cloned();
        let declare = match existing {
            Some(existing) => QueueDeclare { id: None, ..existing.declaration() },
            None => {
                new_queues.push(Call::DeclareQueue(durable_queue(&queue, cx)));
                durable_queue(&queue, cx)
            }
        };
        let filter = topic::shared_filter(&share.filter).unwrap_or_default();
        let specs = bindings(filter, None, &queue, cx.client, cx.hub);
        steps.push(Step::Join { filter: Arc::clone(&share.filter), reason_at });
        steps.push(Step::Call(Call::DeclareQueue(declare)));
        steps.extend(specs.iter().cloned().map(Step::EnsureBound));
        steps.push(Step::Consume { queue, share: Some(Arc::new(share)), no_ack });
        all_specs.extend(specs);
    }
    plan.push(Step::Batch(CallBatch::new(claims)));
    plan.push(Step::Batch(CallBatch::new(new_queues).tentative()));
    plan.push(Step::Batch(CallBatch::binding(all_specs).tentative()));
    steps.into_iter().for_each(|step| plan.push(step));
}

/// Checks the permissions that declaring, binding and consuming would need.
pub(super) fn check(
    filter: &str,
    own_queue: &str,
    client: &ClientState,
    topology: &Topology,
    hub: &Hub,
) -> Result<(), BrokerError> {
    let shared = topic::shared_filter(filter).map(|inner| (inner, topic::shared_queue(filter)));
    let (filter, queue) =
        shared.as_ref().map_or((filter, own_queue), |(inner, name)| (*inner, name));
    let access = Access::new(client, topology);
    names::check(ResourceKind::Queue, &client.vhost, queue)?;
    for permission in [Permission::Configure, Permission::Write, Permission::Read] {
        access.check_queue(permission, queue)?;
    }
    check_topic(filter, &access, hub)
}

/// Applies the limits to a subscription. `room` is that of the vhost.
fn admit<B: Broker>(
    filter: &str,
    room: &mut u64,
    parts: &mut Parts<'_>,
    cx: &Turn<'_, B>,
) -> Result<(), Fault> {
    let shares = parts.session.shares();
    if parts.subscriptions.contains(filter) || shares.iter().any(|it| *it.filter == *filter) {
        return Ok(());
    }
    if parts.subscriptions.len() + shares.len() >= SESSION_SUBSCRIPTIONS_MAX {
        return Err(Fault::new(Reason::QUOTA_EXCEEDED, "the session has too many subscriptions"));
    }
    if filter.len() > FILTER_BYTES_MAX {
        return Err(Fault::new(Reason::QUOTA_EXCEEDED, "the filter is too long"));
    }
    if topic::shared_filter(filter).is_some() {
        if shares.len() >= SESSION_SHARES_MAX {
            let text = "the session has too many shared subscriptions";
            return Err(Fault::new(Reason::QUOTA_EXCEEDED, text));
        }
        parts.session.check_room(&cx.hub.settings)?;
    }
    let rest = room.checked_sub(1).ok_or_else(|| Fault::limit("mqtt.max_subscriptions"))?;
    let further_bytes = shared_bytes(shares) + footprint(filter);
    parts.subscriptions.charge(further_bytes, cx.client, &*cx.broker)?;
    *room = rest;
    Ok(())
}

/// Returns the estimated memory of shared subscriptions, each of which has a consumer.
pub(super) fn shared_bytes(shares: &[Share]) -> usize {
    shares.iter().map(|share| CONSUMER_BYTES + footprint(&share.filter)).sum()
}

/// Returns the options that the filter had.
fn add(
    filter: &str,
    options: Options,
    plan: &mut RequestPlan,
    parts: &mut Parts<'_>,
    hub: &Hub,
) -> Option<Options> {
    let previous = parts.subscriptions.insert(filter, options);
    if options.retain_handling == 0 || options.retain_handling == 1 && previous.is_none() {
        // The live messages count from the binding on.
        Scans::of(parts.scans, parts.session, hub).announce(filter.into());
        plan.scan_afterwards(filter.into());
    }
    previous
}

/// Plans the bindings of filters, and then the removal of those that they replace.
fn rebind<B: Broker>(
    replacements: BTreeMap<&str, Replacement>,
    queue: &Arc<str>,
    plan: &mut RequestPlan,
    parts: &mut Parts<'_>,
    cx: &Turn<'_, B>,
) {
    let is_durable = parts.session.is_durable();
    let mut wanted = Vec::new();
    let mut obsolete = Vec::new();
    for (filter, Replacement { before, after }) in &replacements {
        let specs = bindings(filter, is_durable.then_some(*after), queue, cx.client, cx.hub);
        let replaced = take_bindings(filter, *before, queue, parts, cx);
        obsolete.extend(replaced.into_iter().filter(|spec| !specs.contains(spec)));
        wanted.extend(specs);
    }
    // A guess that the packet names itself has lost its inherited bindings above, and stays.
    for filter in replacements.keys() {
        obsolete.extend(imported::remove_guess(filter, parts));
    }
    if !obsolete.is_empty() {
        plan.push(Step::CatchUp);
    }
    plan.push(Step::Batch(CallBatch::binding(wanted)));
    plan.push(Step::Remove(Removal::Bindings(obsolete)));
}

/// Returns the subscription as granted. A message can pass to another member, so its QoS is at
/// most 1.
fn add_shared<B: Broker>(
    filter: &str,
    options: Options,
    plan: &mut RequestPlan,
    parts: &mut Parts<'_>,
    cx: &Turn<'_, B>,
) -> Share {
    let qos = options.qos.min(1);
    let share = Share { filter: filter.into(), options: Options { qos, ..options } };
    if parts.session.remove_share(filter) {
        plan.push(Step::Cancel { share: Some(Arc::clone(&share.filter)) });
    }
    let is_leftover = parts.session.store().lock().index.leftovers.contains(filter);
    if is_leftover {
        let queue =
            cx.broker.topology().queue(&cx.client.vhost, &topic::shared_queue(filter)).cloned();
        if let Some(queue) = queue {
            plan.push(Step::Clear { filter: filter.into(), queue });
        }
    }
    parts.session.add_share(share.clone());
    share
}

/// Returns the bindings of a filter with these options, and takes its inherited ones.
fn take_bindings<B: Broker>(
    filter: &str,
    options: Option<Options>,
    queue: &Arc<str>,
    parts: &mut Parts<'_>,
    cx: &Turn<'_, B>,
) -> Vec<BindingSpec> {
    let is_durable = parts.session.is_durable();
    let own =
        options.map(|it| bindings(filter, is_durable.then_some(it), queue, cx.client, cx.hub));
    let inherited = parts.subscriptions.inherited.extract_if(.., |(known, _)| **known == *filter);
    own.into_iter().flatten().chain(inherited.map(|(_, spec)| spec)).collect()
}

/// Returns the steps that give the session a queue and a consumer that suits this QoS.
fn prepare_queue<B: Broker>(
    queue: Arc<str>,
    qos: u8,
    parts: &Parts<'_>,
    cx: &Turn<'_, B>,
) -> Vec<Step> {
    let is_durable = parts.session.is_durable();
    let share = None;
    let no_ack = qos == 0 && !is_durable;
    if parts.session.queue().is_some() {
        let must_ack = !no_ack && parts.deliveries.is_own_no_ack();
        let steps = [Step::Cancel { share: None }, Step::Consume { queue, share, no_ack }];
        return if must_ack { steps.into() } else { Vec::new() };
    }
    create_queue(queue, is_durable, no_ack, cx)
}

/// Returns the steps that declare and consume the queue of a session.
pub(super) fn create_queue<B: Broker>(
    queue: Arc<str>,
    is_durable: bool,
    no_ack: bool,
    cx: &Turn<'_, B>,
) -> Vec<Step> {
    let mut declare = durable_queue(&queue, cx);
    if is_durable {
        // The next connection gets messages only once the previous one has returned its own.
        declare.arguments.insert("x-single-active-consumer", true);
    } else {
        (declare.exclusive_owner, declare.arguments) = (Some(cx.client.id), Table::new());
    }
    let consume = Step::Consume { queue, share: None, no_ack };
    let steps = [Step::Call(Call::DeclareQueue(declare)), consume];
    steps.into_iter().chain(is_durable.then_some(Step::Save)).collect()
}

fn durable_queue<B: Broker>(name: &Arc<str>, cx: &Turn<'_, B>) -> QueueDeclare {
    let arguments =
        QueueTerms::new(&cx.hub.settings, cx.broker.environment().process.is_some()).arguments();
    QueueDeclare {
        vhost: cx.client.vhost.clone(),
        name: Arc::clone(name),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments,
        user: cx.client.user_name.clone(),
        id: None,
    }
}

/// Returns the bindings of a filter, with the options to store. Their arguments are sorted by name.
fn bindings(
    filter: &str,
    options: Option<Options>,
    queue: &Arc<str>,
    client: &ClientState,
    hub: &Hub,
) -> Vec<BindingSpec> {
    let mut arguments = Table::new();
    if !topic::is_plain(filter) {
        arguments.insert(FILTER, filter);
    }
    if let Some(options) = options {
        arguments.insert(OPTIONS, Value::Table(options_table(options)));
    }
    let spec = |key| BindingSpec {
        vhost: client.vhost.clone(),
        source: Arc::clone(&hub.settings.exchange),
        destination: Destination::Queue(Arc::clone(queue)),
        key,
        arguments: arguments.clone(),
    };
    topic::binding_keys(filter).into_iter().map(spec).collect()
}

/// Returns the filter of a session's binding, and its QoS if the binding stores it.
pub(crate) fn subscription_of(key: &[u8], arguments: &Table) -> (String, Option<u8>) {
    let filter = arguments.get(FILTER).and_then(Value::as_str);
    let qos = arguments.get(OPTIONS).map(|_| options_of(arguments).qos);
    (filter.map_or_else(|| topic::filter_of_key(key), str::to_owned), qos)
}
