//! Creates, lists and deletes super streams.

use crate::admin::Feature;
use crate::api::{ApiResult, Request, no_content, reply};
use crate::body::Fields;
use crate::error::ApiError;
use leveret_api::SuperStream;
use leveret_model::topology::super_streams::{PartitionSpec, SuperStreamSpec, stream_arguments};
use leveret_model::view::DeleteConditions;
use leveret_model::{Outcome, Permission, Resource, Table};
use std::sync::Arc;

pub(in crate::api) async fn put(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, body, .. } = request;
    app.read(|topology| caller.check_target_vhost(topology, &vhost))?;
    let exchange = Resource::Exchange(&name);
    let permitted =
        || app.read(|it| it.check(caller.user(), &vhost, Permission::Configure, exchange));
    caller.authorize(permitted).await?;
    let fields = body.fields().await?;
    let partitions_max = app.admin_for(Feature::Streams)?.partitions_max();
    let spec = SuperStreamSpec {
        partitions: partitions(&name, &fields, partitions_max)?,
        arguments: arguments(&fields)?,
        vhost: vhost.into(),
        name: name.into(),
    };
    let creation = || app.read(|it| it.super_stream_creation(caller.user(), &spec, partitions_max));
    let creation = caller.authorize(creation).await?;
    match app.propose(&caller, creation).await? {
        // rabbitmq: 204, although it is new
        Outcome::Put { created: true } => no_content(),
        _ => Err(ApiError::bad_request("the exchange or one of the partitions exists already")),
    }
}

/// Returns the partitions of a request. Of too many, it returns just enough to be refused.
fn partitions(name: &str, fields: &Fields, max: usize) -> Result<Vec<PartitionSpec>, ApiError> {
    let enough = max.saturating_add(1);
    match (fields.integer("partitions")?, fields.text("binding-keys")?) {
        (Some(n), None) => {
            let keys = (0..n).take(enough);
            Ok(keys.map(|key| PartitionSpec::of_key(name, &key.to_string())).collect())
        }
        (None, Some(keys)) => {
            let keys = keys.split(',').map(str::trim).filter(|key| !key.is_empty()).take(enough);
            Ok(keys.map(|key| PartitionSpec::of_key(name, key)).collect())
        }
        _ => Err(ApiError::bad_request("give either partitions or binding-keys")),
    }
}

/// Returns the queue arguments of the partitions.
fn arguments(fields: &Fields) -> Result<Table, ApiError> {
    let given = fields.arguments()?;
    let mut options = Vec::new();
    for (option, value) in given.iter() {
        let text = value.as_str().map(str::to_owned);
        let text = text.or_else(|| value.as_i64().map(|number| number.to_string()));
        let wrong = || ApiError::bad_request(format!("{option} is neither text nor an integer"));
        options.push((option, text.ok_or_else(wrong)?));
    }
    Ok(stream_arguments(options.iter().map(|(option, text)| (*option, text.as_str())))?)
}

pub(in crate::api) async fn one(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, .. } = &request;
    let found = app.read_vhost(caller, &vhost, |it| it.vhost(&vhost)?.partitions(&name))?;
    let partitions = found.ok_or_else(ApiError::not_found)?;
    let partitions = partitions.iter().map(|partition| partition.stream.name.to_string());
    reply(SuperStream { partitions: partitions.collect() })
}

pub(in crate::api) async fn delete(request: Request) -> ApiResult {
    let [vhost, name] = request.path().map(Arc::<str>::from);
    let Request { app, caller, .. } = &request;
    app.check_vhost_access(caller, &vhost)?;
    let deletion = || app.read(|it| it.super_stream_deletion(caller.user(), &vhost, &name));
    let deletion = caller.authorize(deletion).await?;
    for stream in &deletion.streams {
        let always = DeleteConditions::default();
        app.admin.delete_queue(&vhost, &stream.name, always, caller.name()).await?;
    }
    app.propose(caller, deletion.exchange).await?;
    no_content()
}
