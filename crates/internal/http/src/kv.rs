//! `/kv/{key}`: parses a request into a command, and renders its reply.

use std::time::Duration;

use bytes::Bytes;
use hyper::{
    Method, StatusCode,
    header::{
        CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_SECURITY_POLICY, CONTENT_TYPE,
        HeaderMap, HeaderName, HeaderValue,
    },
    http::request::Parts,
};
use quorate_node::{
    Command, PollCommand, ReadCommand, ReadReply, Rejection, UpdateReply, WriteCommand, WriteReply,
};
use quorate_record::{Key, MediaType, NodeId};
use quorate_runtime::Principal;

use super::{
    Answer, answer,
    body::Upload,
    conditions::{self, Precondition},
    failure::{self, Submitted, Success, SuccessRef},
    idempotency, key_path,
    params::{self, KeyParams},
    problem::Problem,
    receipt,
    service::Service,
    siblings::{self, SharedBodies},
    trace, update, value,
};

const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// Parses a request into a command. The value of a `PUT` is empty until [`execute`] has received
/// the body.
///
/// # Errors
/// `400` or `415`.
pub(super) fn command(raw_key: &str, parts: &Parts, service: &Service) -> Result<Command, Problem> {
    let headers = &parts.headers;
    let mut params = params::of_key(parts.uri.query().unwrap_or_default())?;
    params.options.trace = trace::of(headers);
    let KeyParams { options, wait_for_owners, expiry, poll_wait, siblings, .. } = params;
    let key = key_path::key(raw_key)?;

    let mut command = if matches!(parts.method, Method::POST | Method::PATCH) {
        Command::Update(update::command(&parts.method, key, params, headers)?)
    } else if matches!(parts.method, Method::PUT | Method::DELETE) {
        params.check_no_update()?;
        if poll_wait.is_some() {
            return Err(Problem::bad("wait_ms", "only a read can wait for a change"));
        }
        check_representation(headers)?;
        let is_put = parts.method == Method::PUT;
        let mut write = WriteCommand::new(key, is_put.then(Bytes::new));
        write.options = options;
        write.wait_for_owners = wait_for_owners;
        write.expiry = expiry;
        write.condition = conditions::of_write(headers)?;
        write.context = siblings::context_of_write(headers, siblings)?;
        if is_put {
            write.media_type = value::media_type(value::content_type(headers)?)?;
        }
        Command::Write(write)
    } else {
        params.check_no_update()?;
        if let Some(expiry) = expiry {
            return Err(Problem::bad(
                value::name_of(expiry),
                "only a PUT can set an expiry, or a POST or PATCH that updates the key",
            ));
        }
        if wait_for_owners {
            return Err(Problem::bad("wait", "only a write can wait for all owners"));
        }
        idempotency::check_no_marker(&key)?;
        conditions::validate_read(headers)?;
        let mut read = ReadCommand::new(key);
        read.options = options;
        read.siblings = siblings;
        match poll_wait {
            Some(wait) => Command::Poll(PollCommand::new(read, conditions::known(headers), wait)),
            None => Command::Read(read),
        }
    };
    if !parts.method.is_safe()
        && let Some(key) = idempotency::key(parts, service)?
    {
        command = command.with_idempotency_key(key);
    }
    // Reject an invalid request before it waits, takes a slot or has its body read. Other rejections
    // depend on the node's state, which may change meanwhile. So may N, R and W, which is why the
    // node resolves the quorum again when it executes the command.
    match service.node().check(&command) {
        Err(invalid @ Rejection::Invalid { .. }) => Err(failure::rejection(&invalid)),
        _ => Ok(command),
    }
}

/// Receives the body, executes the command, and waits for its reply. `elapsed` is the part of its timeout that is already used.
/// `rights` returns the sender's rights once the body has arrived.
pub(super) async fn execute(
    service: &Service,
    rights: impl FnOnce() -> Result<Principal, Problem>,
    mut command: Box<Command>,
    upload: &mut Upload,
    elapsed: Duration,
) -> Result<Success, Problem> {
    let _place = match *command {
        Command::Poll(_) => None, // the caller has taken a slot for long polls
        _ => Some(
            service
                .request_slots(upload.token, 1)
                .map_err(|it| failure::not_started(it, &command, service))?,
        ),
    };

    let mut memory = None; // the body counts against the memory for uploads until the reply
    let inner = match &mut *command {
        Command::Idempotent(it) => &mut it.command,
        command => command,
    };
    let received = match inner {
        Command::Write(WriteCommand { value: Some(value), options, .. }) => {
            let body =
                service.collect(upload, service.settings().max_value_bytes, options.timeout).await;
            body.map(|body| *value = std::mem::take(&mut memory.insert(body).bytes))
        }
        Command::Update(command) => {
            let body = service.collect_unexpected(upload).await;
            body.and_then(|body| update::check_body(&command.update, &body))
        }
        _ => service.ignore(upload).await,
    };
    received.map_err(|problem| failure::not_started(problem, &command, service))?;

    if let Some(options) = command.options_mut() {
        options.elapsed = elapsed;
    }
    let mut submitted = Submitted::new(service, &rights()?, command);
    submitted.reply(service).await
}

/// Renders a successful reply. `headers` are those of the request, and `has_waited` is set for a
/// write with `wait=owners`.
pub(super) fn response(
    success: &Success,
    headers: &HeaderMap,
    this: NodeId,
    has_waited: bool,
    poll: Option<(&Key, &SharedBodies)>,
) -> Result<Answer, Problem> {
    let this = success.coordinator.unwrap_or(this);
    let mut response = match success.contents() {
        SuccessRef::Written(written) => write_response(written, this, has_waited)?,
        SuccessRef::Updated(updated) => update_response(updated, this)?,
        SuccessRef::Read(read) => return read_response(read, headers, poll),
    };
    add_headers(&mut response, idempotency::replayed(success.is_replayed));
    Ok(response)
}

/// A large collection cannot be read, but a client that names its version still learns that it is unchanged.
pub(super) fn unless_not_modified(
    problem: Problem,
    headers: &HeaderMap,
) -> Result<Answer, Problem> {
    let is_known = |(name, value): &(HeaderName, HeaderValue)| {
        name == hyper::header::ETAG
            && matches!(conditions::check(headers, value.as_bytes()), Precondition::NotModified)
    };
    if problem.status() != StatusCode::CONFLICT || !problem.own_headers().iter().any(is_known) {
        return Err(problem);
    }
    let mut response = answer::empty(StatusCode::NOT_MODIFIED);
    add_headers(&mut response, problem.own_headers().iter().cloned());
    Ok(response)
}

/// Rejects headers that ask for something other than storing the body as it is.
fn check_representation(headers: &HeaderMap) -> Result<(), Problem> {
    let reject = |status, name: HeaderName, detail: &'static str| {
        Err(Problem::new(status, detail).field("parameter", name.as_str()))
    };
    let is_identity = |coding: &[u8]| {
        coding.trim_ascii().is_empty() || coding.trim_ascii().eq_ignore_ascii_case(b"identity")
    };
    let mut codings = headers.get_all(CONTENT_ENCODING).iter().map(HeaderValue::as_bytes);
    if codings.any(|codings| !codings.split(|&byte| byte == b',').all(is_identity)) {
        let detail = "Content-Encoding is not supported: values are stored and served as they are";
        return reject(StatusCode::UNSUPPORTED_MEDIA_TYPE, CONTENT_ENCODING, detail);
    }
    if headers.contains_key(CONTENT_RANGE) {
        return reject(StatusCode::BAD_REQUEST, CONTENT_RANGE, "partial writes are not supported");
    }
    Ok(())
}

fn write_response(written: &WriteReply, this: NodeId, has_waited: bool) -> Result<Answer, Problem> {
    let receipt = &written.receipt;
    let proof = receipt::written(written, this, has_waited);
    let headers = receipt::version(&receipt.version).into_iter().chain([proof]);
    if has_waited && !receipt.lacking.is_empty() {
        let lacking: Vec<&str> = receipt.lacking.iter().map(NodeId::as_str).collect();
        let detail = format!("acknowledged, but not yet held by {}", lacking.join(", "));
        let problem = Problem::new(StatusCode::GATEWAY_TIMEOUT, detail);
        return Err(failure::with_acks(problem, receipt.w, receipt.acks.len())
            .field("outcome", "acknowledged")
            .field("lacking", lacking)
            .headers(headers));
    }
    let mut response = answer::empty(StatusCode::NO_CONTENT);
    add_headers(&mut response, headers.chain(value::expires(written.expires_ms)));
    Ok(response)
}

/// The response to a write, with the new value as its body if the update has computed one.
fn update_response(updated: &UpdateReply, this: NodeId) -> Result<Answer, Problem> {
    let mut response = write_response(&updated.written, this, false)?;
    if let Some(value) = updated.value.clone() {
        let text = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, text);
        *response.status_mut() = StatusCode::OK;
        *response.body_mut() = value.into();
    }
    Ok(response)
}

fn read_response(
    read: &ReadReply,
    request: &HeaderMap,
    poll: Option<(&Key, &SharedBodies)>,
) -> Result<Answer, Problem> {
    let proof = receipt::read(read);
    let found = read.receipt.found.as_ref();
    let version = found.map(|record| receipt::version(&record.version));
    let precondition =
        version.as_ref().map(|[(_, etag), _]| conditions::check(request, etag.as_bytes()));
    let expires = found.and_then(|record| record.expires_ms);
    let headers = version.into_iter().flatten().chain([proof]).chain(value::expires(expires));
    let headers = headers.chain(siblings::count_header(read.sibling_count));
    // A 304 or 412 has no context, because it could cover values that the client has not seen.
    let context = read.siblings.as_ref().map(|all| siblings::context_header(&all.context));
    let Some(value) = found.and_then(|record| record.value.clone()) else {
        let problem = Problem::new(StatusCode::NOT_FOUND, "no value under this key");
        return Err(problem.headers(headers.chain(context)));
    };
    match precondition.unwrap_or(Precondition::Holds) {
        Precondition::Holds => match read.siblings.as_ref().filter(|all| all.values.len() > 1) {
            Some(all) => {
                let mut response = siblings::response(&all.values, poll);
                add_headers(&mut response, headers.chain(context));
                Ok(response)
            }
            None => Ok(value_response(value, read.media_type.as_ref(), headers.chain(context))),
        },
        Precondition::NotModified => {
            let mut response = answer::empty(StatusCode::NOT_MODIFIED);
            add_headers(&mut response, headers);
            Ok(response)
        }
        Precondition::Failed => {
            Err(Problem::new(StatusCode::PRECONDITION_FAILED, failure::NO_MATCH).headers(headers))
        }
    }
}

fn value_response(
    value: Bytes,
    media_type: Option<&MediaType>,
    headers: impl Iterator<Item = (HeaderName, HeaderValue)>,
) -> Answer {
    // hyper omits the length of an empty body in the response to a HEAD request.
    let no_length = value.is_empty().then_some((CONTENT_LENGTH, HeaderValue::from_static("0")));
    let mut response = answer::with_body(StatusCode::OK, Some(value::ANY_BYTES), value);
    // A value may be HTML that contains a script.
    let sandbox = (CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    add_headers(&mut response, headers.chain([sandbox]).chain(no_length));
    if let Some(media_type) = media_type {
        let text = HeaderValue::from_str(media_type.as_str()).expect("it is printable");
        // Otherwise a page from another origin could load the value as a script and read it.
        let own_pages = HeaderValue::from_static("same-origin");
        add_headers(&mut response, [(CONTENT_TYPE, text), (RESOURCE_POLICY, own_pages)]);
    }
    response
}

/// Inserts headers one by one, because `HeaderMap::extend` would allocate room for twice as many.
fn add_headers(
    response: &mut Answer,
    headers: impl IntoIterator<Item = (HeaderName, HeaderValue)>,
) {
    for (name, value) in headers {
        response.headers_mut().insert(name, value);
    }
}
