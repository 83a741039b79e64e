//! `/leveret/permitted`: tells callers their own permissions, which RabbitMQ shows only to
//! administrators.

use super::{ApiResult, Request, exchange_name, reply};
use crate::error::ApiError;
use leveret_api::{Permitted, PermittedInVhost};
use leveret_model::Permission;
use leveret_model::auth::{Resource, User};
use leveret_model::topology::Vhost;

const PERMISSIONS: [Permission; 3] = [Permission::Configure, Permission::Write, Permission::Read];

/// Lists the vhosts in which the caller has permissions.
pub(super) async fn list(request: Request) -> ApiResult {
    let Request { app, caller, .. } = &request;
    let to_api = |vhost: &Vhost| {
        let [configure, write, read] =
            PERMISSIONS.map(|it| extent(caller.user(), vhost, it).into());
        PermittedInVhost { vhost: vhost.name().to_string(), configure, write, read }
    };
    reply(app.read(|topology| {
        // An administrator's backend is not asked for the vhosts in advance.
        let is_unknown = caller.is_administrator() && caller.user().decisions().is_some();
        let own = topology
            .vhosts()
            .filter(|it| is_unknown || caller.has_permissions_in(topology, it.name()));
        own.map(to_api).collect::<Vec<_>>()
    }))
}

/// Returns `all` or `none` if that is evident, and otherwise `some`.
fn extent(user: &User, vhost: &Vhost, permission: Permission) -> &'static str {
    if user.operator {
        return "all";
    }
    if user.decisions().is_some() {
        return "some";
    }
    if let Some(grant) = &user.grant {
        let prefix = format!("{permission}:");
        let has_scope = grant.text().split_whitespace().any(|scope| scope.starts_with(&prefix));
        return if has_scope { "some" } else { "none" };
    }
    let pattern = vhost.permissions_of(&user.name).map(|own| match permission {
        Permission::Configure => &**own.configure.source(),
        Permission::Write => &**own.write.source(),
        Permission::Read => &**own.read.source(),
    });
    match pattern {
        Some(".*") => "all",
        None | Some("" | "^$") => "none",
        Some(_) => "some",
    }
}

/// Checks each permission on one name.
pub(super) async fn one(request: Request) -> ApiResult {
    let [vhost, kind, name] = request.path();
    let Request { app, caller, .. } = &request;
    app.check_vhost_access(caller, &vhost)?;
    let resource = match &*kind {
        "q" => Resource::Queue(&name),
        "e" => Resource::Exchange(exchange_name(&name)),
        _ => {
            return Err(ApiError::bad_request(
                "the kind must be q for a queue or e for an exchange",
            ));
        }
    };
    let mut granted = [false; 3];
    for (is_granted, permission) in granted.iter_mut().zip(PERMISSIONS) {
        let check = || app.read(|it| it.check(caller.user(), &vhost, permission, resource));
        *is_granted = caller.authorize(check).await.is_ok();
    }
    let [configure, write, read] = granted;
    reply(Permitted { configure, write, read })
}
