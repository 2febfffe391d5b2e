//! `GET /collections/page`: one page of a Redis collection, as the web console shows it.
//!
//! A request becomes two read-only Redis commands in one atomic read: one for the length, and one for the page.

mod request;
mod rows;

use hyper::{StatusCode, http::request::Parts};
use quorate_node::{RedisCall, RequestOptions};
use quorate_redis::{Completion, Reply};

use self::request::PageRequest;
use super::{Answer, answer, failure, failure::Submitted, problem::Problem, service::Service};

pub(super) async fn call(service: &Service, parts: &Parts, query: &str) -> Result<Answer, Problem> {
    let request = PageRequest::parse(query)?;
    let handle = service.node().handle().ok_or_else(|| Problem::not_yet("/collections/page"))?;
    let call = RedisCall::new(request.key.clone(), request.operation().into());
    // The limit on values applies only to writes.
    let command = call.command(RequestOptions::default(), 0);
    // It holds the memory of the reply until the response is built.
    let mut submitted = Submitted::new(service, &service.client(parts), command);
    let reply = submitted.redis_reply(service).await?;
    let replies = match handle.complete_redis(call, reply).await {
        Completion::Applied(replies) => replies,
        Completion::Aborted(error) | Completion::Rejected(error) => vec![error],
        Completion::WatchFailed | Completion::Unknown(_) => Vec::new(),
    };
    if let Some(problem) = replies.iter().find_map(problem_of) {
        return Err(problem);
    }
    let page = rows::page(&request, &replies).ok_or_else(failure::unexpected_reply)?;
    Ok(answer::json(&page))
}

/// The response for a reply that is an error.
fn problem_of(reply: &Reply) -> Option<Problem> {
    let Reply::Error(text) = reply else { return None };
    let detail = String::from_utf8_lossy(text).into_owned();
    if reply.is_retryable() {
        return Some(Problem::unavailable(detail));
    }
    let reason = match detail.split(' ').next() {
        Some("WRONGTYPE") => "wrong_type",
        Some("NOGROUP") => "no_group",
        _ => "command_failed",
    };
    Some(Problem::new(StatusCode::CONFLICT, detail).field("reason", reason))
}
