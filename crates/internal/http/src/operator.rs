use bytes::Bytes;
use hyper::{Method, StatusCode, http::request::Parts};
use quorate_client::internal::{BaseState, ErrorCode, FollowerReport, MAX_ARCHIVE_NAME_BYTES};
use quorate_node::{Command, Reply, UpgradeError, internal::ReadyFor};
use quorate_record::{Key, NodeId};
use quorate_runtime::Principal;
use serde_json::Value;

use super::{
    Answer, DebugPage, NoBackup, NodeChanges,
    admit::{Class, admit, needs_credentials},
    answer, failure, params,
    problem::Problem,
    service::Service,
};

/// `GET /health`: the process is up.
pub(super) fn health() -> Answer {
    answer::text(Bytes::from_static(b"ok\n"))
}

/// `GET /ready`: whether a load balancer should send requests to this node. With `strict=true`, every key must have a quorum.
/// With `scope=process`, another node of the process may serve those requests.
/// With `consistency=local`, the quorums in this zone are enough.
pub(super) fn ready(service: &Service, query: &str) -> Result<Answer, Problem> {
    // Other parameters are ignored, because some health checkers add their own.
    let named = |name| {
        let pair = query.split('&').find(|pair| pair.split('=').next() == Some(name));
        params::named(pair.unwrap_or_default(), [name]).map(|[value]| value)
    };
    let is_strict = named("strict")?.map_or(Ok(false), |text| params::flag("strict", &text))?;
    let requests = match (is_strict, named("consistency")?.as_deref()) {
        (true, Some(b"local")) => {
            return Err(Problem::bad("strict", "cannot be combined with consistency=local"));
        }
        (true, _) => ReadyFor::AllKeys,
        (false, Some(b"local")) => ReadyFor::LocalRequests,
        (false, _) => ReadyFor::Requests,
    };
    let neighbors = match named("scope")?.as_deref() {
        Some(b"process") if is_strict => {
            return Err(Problem::bad("strict", "cannot be combined with scope=process"));
        }
        Some(b"process") => service.threads(),
        _ => None,
    };
    if service.is_stopping() {
        return Err(Problem::unavailable("the node is stopping, but still serves requests"));
    }
    match service.node().ready(requests) {
        Err(reason) if !neighbors.is_some_and(|it| it.has_ready_neighbor()) => {
            Err(Problem::unavailable(reason))
        }
        _ => Ok(answer::text(Bytes::from_static(b"ready\n"))),
    }
}

/// Serves a status page that takes no query parameters.
pub(super) fn page(
    service: &Service,
    page: DebugPage,
    parts: &Parts,
    query: &str,
) -> Result<Answer, Problem> {
    let [] = params::named(query, [])?;
    Ok(answer::json(&with_warned_keys(service.node().debug(page), service, parts)))
}

/// `POST /admin/convergence`: starts anti-entropy with all replicas now, instead of waiting for the
/// schedule.
pub(super) async fn compare(service: &Service, query: &str) -> Result<Answer, Problem> {
    let [] = params::named(query, [])?;
    match execute(service, Command::CompareReplicas).await? {
        Reply::Comparing(peers) => Ok(answer::json(&serde_json::json!({ "comparing": peers }))),
        _ => Err(failure::unexpected_reply()),
    }
}

/// `GET /admin/overview`: cluster totals, and request statistics for the last few minutes.
pub(super) async fn overview(service: &Service, query: &str) -> Result<Answer, Problem> {
    let [] = params::named(query, [])?;
    Ok(answer::json(&service.node().overview().await))
}

/// `GET /admin/top`. Monitors get the figures without the keys.
pub(super) async fn top(service: &Service, parts: &Parts, query: &str) -> Result<Answer, Problem> {
    let [] = params::named(query, [])?;
    let mut top = service.node().top().await;
    if !may_see_keys(service, parts) {
        for entry in [
            &mut top.hot_keys,
            &mut top.large_keys,
            &mut top.slow_requests,
            &mut top.contended_keys,
        ]
        .into_iter()
        .flatten()
        {
            entry.key = None;
        }
    }
    Ok(answer::json(&serde_json::json!(top)))
}

/// A monitoring token is not enough to see the names of keys.
fn may_see_keys(service: &Service, parts: &Parts) -> bool {
    let access = service.node().access();
    let has_tls = service.settings().tls.is_some();
    // Without a secret, operators need no credentials, but keys may still need a client token.
    let is_operator = needs_credentials(Class::Operator, &access, has_tls)
        && admit(Class::Operator, None, parts, &access, has_tls).is_ok();
    is_operator || service.client(parts).allows_key(b"", false)
}

/// Whether the sender may see where the archives are. A client token is not enough.
pub(super) fn may_see_archives(service: &Service, parts: &Parts) -> bool {
    let access = service.node().access();
    let has_tls = service.settings().tls.is_some();
    if needs_credentials(Class::Monitor, &access, has_tls) {
        return admit(Class::Monitor, None, parts, &access, has_tls).is_ok();
    }
    // Operators need no credentials, but `admin_addr` may keep clients away from their paths.
    access.clients.is_none() || parts.uri.path().starts_with("/admin/")
}

/// Adds the keys of the warnings in a status page to their texts, or drops them if the sender may not see them.
pub(super) fn with_warned_keys(mut page: Value, service: &Service, parts: &Parts) -> Value {
    let warnings = page.pointer_mut("/summary/warnings").and_then(Value::as_array_mut);
    for warning in warnings.into_iter().flatten().filter_map(Value::as_object_mut) {
        let is_request = warning.get("kind").is_some_and(|it| it == "oversized_transaction");
        let subject = if is_request { "The request" } else { "Its key" };
        if let (Some(Value::String(key)), Some(Value::String(text))) =
            (warning.remove("key"), warning.get_mut("text"))
            && may_see_keys(service, parts)
        {
            *text += &format!(" {subject} is {key}.");
        }
    }
    page
}

/// `GET /debug/ring`, with `?key=` for the preference list of one key.
pub(super) fn ring(service: &Service, query: &str) -> Result<Answer, Problem> {
    let [key] = params::named(query, ["key"])?;
    let key = key.map(Key::new).transpose();
    let key = key.map_err(|error| Problem::bad("key", error.to_string()))?;
    Ok(answer::json(&service.node().debug(DebugPage::Ring { key })))
}

/// `POST /admin/snapshot`: writes a snapshot now.
pub(super) async fn snapshot(service: &Service) -> Result<Answer, Problem> {
    match service.node().snapshot().await {
        Ok(Ok(report)) => Ok(answer::json(&report)),
        Ok(Err(reason)) => Err(Problem::failed(reason)),
        Err(_) => Err(Problem::failed("the node is stopping")),
    }
}

const MAX_NAME_BYTES: usize = 64;

/// `POST /admin/backup?dir=NAME`: writes a backup into this node's backup directory. `NAME` is a
/// plain name, so callers cannot write to arbitrary paths.
pub(super) async fn backup(service: &Service, query: &str) -> Result<Answer, Problem> {
    let [dir] = params::named(query, ["dir"])?;
    let name = dir.and_then(|name| String::from_utf8(name).ok()).filter(|name| is_name(name));
    let Some(name) = name else {
        return Err(Problem::bad(
            "dir",
            "must be 1 to 64 characters from A-Z a-z 0-9 . _ - and not start with a dot",
        ));
    };
    match service.node().backup(name).await {
        Ok(Ok(report)) => Ok(answer::json(&report)),
        Ok(Err(NoBackup::Exists(reason))) => Err(Problem::new(StatusCode::CONFLICT, reason)),
        Ok(Err(NoBackup::Failed(reason))) => Err(Problem::failed(reason)),
        Err(_) => Err(Problem::failed("the node is stopping")),
    }
}

/// `POST /admin/last-backup`: notes that a backup of the whole cluster has just been completed. With `?complete_s=`, it notes
/// the report of a follower instead, or with `none` that the follower has been retired.
pub(super) fn last_backup(service: &Service, query: &str) -> Result<Answer, Problem> {
    let [complete_s, base, follower, archive] =
        params::named(query, ["complete_s", "base", "follower", "archive"])?;
    if complete_s.is_none() && (base.is_some() || follower.is_some() || archive.is_some()) {
        return Err(Problem::bad("complete_s", "is required in the report of a follower"));
    }
    let base = match base.as_deref() {
        None | Some(b"ok") => BaseState::Ok,
        Some(b"missing") => BaseState::Missing,
        Some(b"failing") => BaseState::Failing,
        Some(_) => return Err(Problem::bad("base", "must be `ok`, `missing` or `failing`")),
    };
    let follower = follower.as_deref().map_or(Some(0), params::number);
    let follower = follower.ok_or_else(|| Problem::bad("follower", "must be a number"))?;
    let archive = archive.as_deref().map(String::from_utf8_lossy);
    let archive = archive.as_deref();
    if archive.is_some_and(|it| {
        !(1..=MAX_ARCHIVE_NAME_BYTES).contains(&it.len()) || it.contains(char::is_control)
    }) {
        return Err(Problem::bad("archive", "must be 1 to 512 bytes without control characters"));
    }
    let noted = match complete_s.as_deref() {
        None => {
            service.node().note_cluster_backup();
            Ok(())
        }
        Some(b"none") => service.node().note_archive(archive, None),
        Some(text) => match params::number(text) {
            Some(complete_s @ 1..) => service
                .node()
                .note_archive(archive, Some(FollowerReport { follower, complete_s, base })),
            _ => Err("must be a time in seconds since the Unix epoch, or `none`".to_owned()),
        },
    };
    noted.map_err(|reason| Problem::bad("complete_s", reason))?;
    Ok(answer::json(&serde_json::json!({})))
}

/// `POST /admin/gone?node=n3`: declares that another node and its data are permanently lost.
pub(super) async fn gone(service: &Service, query: &str) -> Result<Answer, Problem> {
    let node = named_node(query, |node| {
        service.node().has_node(node) && node != service.node().settings().node
    })?;
    execute(service, Command::DeclareGone(node)).await?;
    Ok(answer::json(&serde_json::json!({ "gone": node.as_str() })))
}

/// `POST /admin/suspend?node=n3`: proposes to suspend a member that is down.
pub(super) async fn suspend(service: &Service, query: &str) -> Result<Answer, Problem> {
    let node = named_node(query, |_| true)?;
    match execute(service, Command::Suspend(node)).await? {
        Reply::Layout(Ok(())) => {
            Ok(answer::json(&serde_json::json!({ "suspending": node.as_str() })))
        }
        Reply::Layout(Err(error)) => Err(Problem::new(StatusCode::CONFLICT, error.to_string())),
        _ => Err(failure::unexpected_reply()),
    }
}

fn named_node(query: &str, is_valid: impl Fn(NodeId) -> bool) -> Result<NodeId, Problem> {
    let [node] = params::named(query, ["node"])?;
    let node = node.and_then(|name| NodeId::new(str::from_utf8(&name).ok()?).ok());
    node.filter(|node| is_valid(*node))
        .ok_or_else(|| Problem::bad("node", "must be the id of another node of this cluster"))
}

/// `POST /admin/clock?unix_ms=1800000000000`: declares that version timestamps have reached this
/// time, so that the cluster continues from there.
pub(super) async fn clock(service: &Service, query: &str) -> Result<Answer, Problem> {
    /// The year 6429. A later time would leave too little room for future timestamps.
    const END_MS: u64 = 1 << 47;
    let [time_ms] = params::named(query, ["unix_ms"])?;
    let time_ms = time_ms.and_then(|text| String::from_utf8(text).ok()?.parse().ok());
    let Some(time_ms) = time_ms.filter(|time_ms| *time_ms < END_MS) else {
        return Err(Problem::bad("unix_ms", "must be a time in milliseconds since the Unix epoch"));
    };
    execute(service, Command::DeclareTime { time_ms }).await?;
    Ok(answer::json(&serde_json::json!({ "unix_ms": time_ms })))
}

/// `POST /admin/upgrade/finish`: enables the features of the new release on all nodes. Older
/// releases cannot rejoin afterwards.
pub(super) async fn finish_upgrade(service: &Service, query: &str) -> Result<Answer, Problem> {
    let [] = params::named(query, [])?;
    match execute(service, Command::FinishUpgrade).await? {
        Reply::Upgrade(Ok(level)) => {
            Ok(answer::json(&serde_json::json!({ "level": level.number() })))
        }
        Reply::Upgrade(Err(error)) => {
            let code = match error {
                UpgradeError::NotUp(_) | UpgradeError::Older(_) => ErrorCode::UpgradeRejected,
                _ => ErrorCode::UpgradeUnconfirmed,
            };
            Err(Problem::new(StatusCode::CONFLICT, error.to_string())
                .field("reason", serde_json::json!(code)))
        }
        _ => Err(failure::unexpected_reply()),
    }
}

/// `/admin/layout`: `GET` returns the layout and any change in progress, `POST` starts a change,
/// and `DELETE` aborts it.
pub(super) async fn layout(
    service: &Service,
    method: &Method,
    query: &str,
) -> Result<Answer, Problem> {
    if *method != Method::DELETE {
        collect_usage(service).await;
    }
    let conflict = |reason| Problem::new(StatusCode::CONFLICT, reason);
    match *method {
        Method::POST => {
            let changes = node_changes(query)?;
            let plan = service.node().change_layout(&changes).await.map_err(conflict)?;
            Ok(answer::json(&plan))
        }
        Method::DELETE => {
            let [epoch] = params::named(query, ["epoch"])?;
            let epoch = epoch.as_deref().and_then(number);
            let epoch = epoch
                .ok_or_else(|| Problem::bad("epoch", "must be the epoch of the change to abort"))?;
            service.node().abort_layout_change(epoch).await.map_err(conflict)?;
            Ok(answer::json(&serde_json::json!({ "epoch": epoch })))
        }
        _ => {
            let [] = params::named(query, [])?;
            Ok(answer::json(&service.node().layout()))
        }
    }
}

/// Refreshes the disk usage of the peers, for the sizes in plans and metrics. If that fails, the
/// sizes are omitted.
pub(super) async fn collect_usage(service: &Service) {
    let _ = execute(service, Command::CollectUsage).await;
}

/// Executes a command for a route that has already authorized its sender.
pub(super) async fn execute(service: &Service, command: Command) -> Result<Reply, Problem> {
    match service.node().execute(&Principal::operator(), command.into()).await {
        Ok(Reply::Rejected(why)) => Err(failure::rejection(&why)),
        Ok(reply) => Ok(reply),
        Err(stopped) => Err(Problem::failed(stopped.to_string())),
    }
}

fn node_changes(query: &str) -> Result<NodeChanges, Problem> {
    let [
        epoch,
        add,
        remove,
        lost,
        weight,
        zone,
        spread,
        groups,
        group,
        n,
        r,
        w,
        force,
        plan,
        accept,
    ] = params::named(
        query,
        [
            "epoch",
            "add",
            "remove",
            "lost",
            "weight",
            "zone",
            "spread_zones",
            "groups",
            "group",
            "n",
            "r",
            "w",
            "force",
            "plan",
            "accept",
        ],
    )?;
    let size = |name, value: Option<Vec<u8>>| {
        let size = |text: Vec<u8>| number(&text).and_then(|size| usize::try_from(size).ok());
        let size = value.map(|text| size(text).ok_or_else(|| Problem::bad(name, "not a number")));
        size.transpose()
    };
    let is_set =
        |name, value: Option<Vec<u8>>| value.map_or(Ok(false), |text| params::flag(name, &text));
    let text = |value: Option<Vec<u8>>| String::from_utf8(value.unwrap_or_default()).ok();
    let nodes = |name, value| {
        let value = text(value);
        let ids = value.as_deref().map(|value| value.split(',').filter(|id| !id.is_empty()));
        let ids = ids.and_then(|ids| ids.map(|id| NodeId::new(id).ok()).collect());
        ids.ok_or_else(|| Problem::bad(name, "must be a comma-separated list of node ids"))
    };
    let pairs = |name, value| -> Result<Vec<(NodeId, String)>, Problem> {
        let value = text(value);
        let pairs = value.as_deref().map(|value| value.split(',').filter(|it| !it.is_empty()));
        let pair = |pair: &str| {
            let (id, value) = pair.split_once('=')?;
            Some((NodeId::new(id).ok()?, value.to_owned()))
        };
        let pairs = pairs.and_then(|pairs| pairs.map(pair).collect());
        pairs.ok_or_else(|| Problem::bad(name, "must be NODE=VALUE pairs, such as n1=2,n2=3"))
    };
    let weights = pairs("weight", weight)?.into_iter().map(|(id, weight)| {
        let weight = weight.parse().ok();
        weight.map(|weight| (id, weight)).ok_or_else(|| Problem::bad("weight", "not a number"))
    });
    let on_epoch = epoch.map(|epoch| {
        number(&epoch).ok_or_else(|| {
            Problem::bad("epoch", "must be the epoch that the change was planned against")
        })
    });
    if accept.as_deref().is_some_and(|doubt| doubt != b"running-node") {
        return Err(Problem::bad("accept", "must be running-node"));
    }
    Ok(NodeChanges {
        on_epoch: on_epoch.transpose()?,
        add: nodes("add", add)?,
        remove: nodes("remove", remove)?,
        lost: nodes("lost", lost)?,
        accepts_running_node: accept.is_some(),
        weights: weights.collect::<Result<_, _>>()?,
        zones: pairs("zone", zone)?,
        spread_zones: spread.map(|text| params::flag("spread_zones", &text)).transpose()?,
        has_groups: groups.map(|text| params::flag("groups", &text)).transpose()?,
        groups: pairs("group", group)?,
        n: size("n", n)?,
        r: size("r", r)?,
        w: size("w", w)?,
        is_forced: is_set("force", force)?,
        is_plan: is_set("plan", plan)?,
    })
}

fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn is_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(is_plain)
}
