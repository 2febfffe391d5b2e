//! `POST /admin/log`: passes a follower's request to a member, and returns its response (`docs/design/archives.md`).

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use hyper::{StatusCode, http::request::Parts};
use quorate_client::internal::{ARCHIVE_FORMAT, ARCHIVE_FORMAT_HEADER, CLIENT_TOKEN_HEADER};
use quorate_node::{Command, PeerResponse, Reply, internal::HistoryRequest};
use quorate_record::NodeId;

use super::{
    Answer,
    admit::{Class, admit, needs_credentials},
    answer, operator, params,
    problem::Problem,
    service::Service,
};

pub(super) async fn call(service: &Service, parts: &Parts, query: &str) -> Result<Answer, Problem> {
    if !may_read_all_keys(service, parts) {
        let detail =
            "reading the log requires the cluster secret, or also a client token for all keys";
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    check_format(parts)?;
    let [node, request] = params::named(query, ["node", "request"])?;
    let node = node.map(|name| {
        let node = str::from_utf8(&name).ok().and_then(|name| NodeId::new(name).ok());
        node.ok_or_else(|| Problem::bad("node", "must be the id of a member"))
    });
    let node = node.transpose()?;
    let request =
        request.and_then(|text| HistoryRequest::decode(URL_SAFE_NO_PAD.decode(text).ok()?.into()));
    let request = request
        .ok_or_else(|| Problem::bad("request", "must be a follower's request in base64url"))?;
    let name = node.unwrap_or(service.settings().node);
    match operator::execute(service, Command::ReadHistory { node, request }).await? {
        Reply::Replica(PeerResponse::History(response)) => {
            let mut body = Vec::new();
            response.encode(&mut body);
            Ok(answer::with_body(StatusCode::OK, Some("application/octet-stream"), body.into()))
        }
        Reply::Replica(_) => Err(member_failed(format!("{name} cannot read its log now"))),
        _ => Err(member_failed(format!("{name} does not respond"))),
    }
}

/// A follower with an earlier format would take roots for values, and could not decode large records.
fn check_format(parts: &Parts) -> Result<(), Problem> {
    let format = parts.headers.get(ARCHIVE_FORMAT_HEADER);
    let format = format.and_then(|it| it.to_str().ok()?.parse::<u32>().ok());
    if format.is_none_or(|it| it < ARCHIVE_FORMAT) {
        let detail =
            "this release of `quorate backup` cannot save all of the cluster's data; upgrade it";
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    Ok(())
}

/// This differs from 503, after which a follower looks for another relay.
fn member_failed(detail: String) -> Problem {
    Problem::new(StatusCode::FAILED_DEPENDENCY, detail)
}

/// An operator token alone gives no access to values.
fn may_read_all_keys(service: &Service, parts: &Parts) -> bool {
    let access = service.node().access();
    let has_tls = service.settings().tls.is_some();
    let is_peer = needs_credentials(Class::Peer, &access, has_tls)
        && admit(Class::Peer, None, parts, &access, has_tls).is_ok();
    let token = parts
        .headers
        .get(CLIENT_TOKEN_HEADER)
        .and_then(|it| it.as_bytes().strip_prefix(b"Bearer "));
    is_peer
        || service.client(parts).allows_key(b"", false)
        || access.client(token).allows_key(b"", false)
}
