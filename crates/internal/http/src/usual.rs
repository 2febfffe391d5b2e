//! The HTTP fast path, for a `GET` or `PUT` of a key.
//!
//! Most requests have a key without percent-encoding, an allowed `Host`, and only a few common parameters and headers.
//! Recognizing them is much cheaper than the general checks in `routes` and `admit`, which handle all other requests.
//! Their responses always have the same few headers, which are formatted into one buffer.

use std::{io::Write, mem};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Body as _, Incoming},
    header::{
        ACCEPT, ACCEPT_ENCODING, ACCEPT_LANGUAGE, AUTHORIZATION, CONNECTION, CONTENT_LENGTH,
        CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH,
        USER_AGENT,
    },
    http::request::Parts,
};
use quorate_node::{
    Command, Condition, Expiry, ReadCommand, ReadReply, RequestOptions, WriteCommand, WriteReply,
};
use quorate_record::{Key, MediaType, NodeId, Version};
use quorate_runtime::Principal;

use super::{
    Answer,
    admit::{self, Class},
    body::Upload,
    conditions,
    connection::{ConnectionState, Pace},
    failure::SuccessRef,
    hosts::Hosts,
    kv,
    listeners::Scope,
    params::{self, KeyParams},
    receipt, revocation,
    service::{FREE_ANSWER_BYTES, Service},
    value,
};

/// Browsers and `fetch` send this header. Unlike `Sec-Fetch-Site`, it does not reveal where a request comes from, so
/// the fast path can ignore it.
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// The initial capacity of the buffer for response headers. It is large enough to avoid a reallocation.
const USUAL_BYTES: usize = 448;

/// The headers that every response to a client has. The leading CRLF ends the preceding header line.
const COMMON_FIELDS: &[u8] = b"\r\nX-Content-Type-Options: nosniff\r\nCache-Control: no-store\r\n";

/// A fast-path request that has been validated and authorized.
pub(super) struct Usual {
    key: Key,
    method: Method,
    /// The media type to store with the value of a `PUT`.
    media_type: Option<MediaType>,
    /// Boxed, because most requests have none.
    extras: Option<Box<Extras>>,
    principal: Principal,
    /// The token of a `PUT`, which is checked again when the body has arrived.
    token: Option<Box<[u8]>>,
    /// The request's header map, emptied for use in the response. hyper parses the next request into the previous
    /// response's map, so one allocation serves the whole connection.
    headers: HeaderMap,
}

/// The parameters and the condition of a request.
struct Extras {
    options: RequestOptions,
    expiry: Option<Expiry>,
    condition: Option<Condition<Version>>,
}

impl Extras {
    /// `None` if they are invalid, or change how the request is executed or rendered.
    fn of(parts: &Parts, is_put: bool) -> Option<Box<Self>> {
        let params = params::of_key(parts.uri.query().unwrap_or_default()).ok()?;
        let options = params.options;
        let expiry = params.expiry.filter(|_| is_put);
        let condition = conditions::of_write(&parts.headers).ok()?;
        let is_usual = params == KeyParams { options, expiry, ..KeyParams::default() };
        (is_usual && options.timeout.is_none())
            .then(|| Box::new(Self { options, expiry, condition }))
    }
}

impl Usual {
    /// Recognizes a fast-path request, and takes its header map out of `parts`. Returns `None` for any other request,
    /// valid or not, which the general path then handles.
    pub(super) fn of(
        parts: &mut Parts,
        body: &Incoming,
        service: &Service,
        scope: Scope,
        allowed_hosts: &Hosts,
        connection_state: &ConnectionState,
    ) -> Option<Self> {
        let is_put = match parts.method {
            Method::GET => false,
            Method::PUT => true,
            _ => return None,
        };
        // A target that includes a host goes to the general path, which compares that host with the `Host` header.
        let path = parts.uri.path_and_query().filter(|_| parts.uri.authority().is_none())?;
        let raw_key = path.path().strip_prefix("/kv/")?;
        if !scope.serves(Class::Client) || raw_key.contains('%') || service.is_stopping() {
            return None;
        }
        let mut hosts = 0;
        let mut lengths = 0;
        let mut tokens = 0;
        let mut content_type = None;
        let mut has_extras = path.query().is_some();
        for (name, text) in &parts.headers {
            match *name {
                HOST if connection_state.knows_host(text, allowed_hosts) => hosts += 1,
                CONTENT_LENGTH => lengths += 1,
                AUTHORIZATION => tokens += 1,
                USER_AGENT | ACCEPT | ACCEPT_ENCODING | ACCEPT_LANGUAGE | CONNECTION => {}
                CONTENT_TYPE if content_type.is_none() => content_type = Some(text.to_str().ok()?),
                IF_MATCH | IF_NONE_MATCH if is_put => has_extras = true,
                _ if name == SEC_FETCH_MODE => {}
                _ => return None,
            }
        }
        let has_body = if is_put { lengths == 1 } else { !body.is_end_stream() };
        if hosts != 1 || tokens > 1 || has_body != is_put {
            return None;
        }
        let principal = admit::client(parts, &service.node().access());
        if !principal.allows_key(raw_key.as_bytes(), is_put) {
            return None;
        }
        let key = Key::new(Bytes::copy_from_slice(raw_key.as_bytes())).ok()?;
        let media_type = value::media_type(content_type.filter(|_| is_put)).ok()?;
        let extras = if has_extras { Some(Extras::of(parts, is_put)?) } else { None };
        let token = if is_put && tokens == 1 {
            admit::bearer_token(&parts.headers).map(Box::from)
        } else {
            None
        };
        parts.headers.clear();
        let method = parts.method.clone();
        let headers = mem::take(&mut parts.headers);
        Some(Self { key, method, media_type, extras, principal, token, headers })
    }

    /// Executes the request and builds its response.
    pub(super) async fn answer(
        mut self,
        body: Incoming,
        service: &Service,
        connection_state: &ConnectionState,
        pace: &Pace,
    ) -> Answer {
        let settings = service.settings();
        let mut upload = Upload::new(&self.headers, body);
        let (came, waited) = service.turn(settings.timeout, pace).await;
        let command = self.command();
        let rights = || match &self.token {
            Some(token) => revocation::current_rights(service.node(), Some(token)),
            None => Ok(self.principal),
        };
        match kv::execute(service, rights, command, &mut upload, waited).await {
            Ok(success)
                if connection_state.takes_fields() && has_usual_fields(success.contents()) =>
            {
                let coordinator = success.coordinator.unwrap_or(settings.node);
                let mut answer = whole(success.contents(), coordinator, connection_state);
                *answer.headers_mut() = self.headers;
                if service.is_stopping() {
                    answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                service.served(Ok(&answer), &self.method, came, pace);
                answer
            }
            success => {
                let answer = success.and_then(|success| {
                    kv::response(&success, &self.headers, settings.node, false, None)
                });
                let result = answer.and_then(|answer| service.with_room(answer, upload.sender()));
                service.served(result.as_ref(), &self.method, came, pace);
                service.finish(result, upload, &head_of(&self.key, self.method))
            }
        }
    }

    fn command(&mut self) -> Box<Command> {
        let mut command = Box::new(match self.method {
            Method::GET => Command::Read(ReadCommand::new(self.key.clone())),
            _ => Command::Write(WriteCommand::new(self.key.clone(), Some(Bytes::new()))),
        });
        if let Command::Write(write) = &mut *command {
            write.media_type = self.media_type.take();
        }
        match (self.extras.take(), &mut *command) {
            (Some(extras), Command::Read(read)) => read.options = extras.options,
            (Some(extras), Command::Write(write)) => {
                write.options = extras.options;
                write.expiry = extras.expiry;
                write.condition = extras.condition;
            }
            _ => {}
        }
        command
    }
}

/// Reconstructs the method and path of a request for logging. The original was dropped so that hyper could reuse its
/// buffer.
fn head_of(key: &Key, method: Method) -> Parts {
    let path = [b"/kv/", key.as_bytes()].concat();
    let request = Request::builder().method(method).uri(&path[..]).body(());
    request.expect("it was one before").into_parts().0
}

/// Whether a result can use the preformatted headers: a write, or a read that found a single value small enough to
/// need no memory reservation.
fn has_usual_fields(success: SuccessRef<'_>) -> bool {
    match success {
        SuccessRef::Written(_) => true,
        SuccessRef::Read(read) if read.sibling_count > 1 => false,
        SuccessRef::Updated(_) => false,
        SuccessRef::Read(read) => read.receipt.found.as_ref().is_some_and(|record| {
            record.value.as_ref().is_some_and(|value| value.len() <= FREE_ANSWER_BYTES)
        }),
    }
}

/// Builds a response without headers, and queues its preformatted headers for insertion when it is written.
fn whole(
    success: SuccessRef<'_>,
    coordinator: NodeId,
    connection_state: &ConnectionState,
) -> Answer {
    let mut fields = Vec::with_capacity(USUAL_BYTES);
    let (status, value) = match success {
        SuccessRef::Written(reply @ WriteReply { receipt, expires_ms, .. }) => {
            add_version(&receipt.version, &mut fields);
            receipt::add_written(reply, coordinator, false, &mut fields);
            add_expiry(*expires_ms, &mut fields);
            fields.extend_from_slice(COMMON_FIELDS);
            (StatusCode::NO_CONTENT, Bytes::new())
        }
        SuccessRef::Updated(_) => unreachable!("an update does not take the fast path"),
        SuccessRef::Read(reply @ ReadReply { receipt, media_type, .. }) => {
            if let Some(record) = &receipt.found {
                add_version(&record.version, &mut fields);
            }
            receipt::add_read(reply, &mut fields);
            add_expiry(receipt.found.as_ref().and_then(|record| record.expires_ms), &mut fields);
            fields.extend_from_slice(COMMON_FIELDS);
            add_type(media_type.as_ref(), &mut fields);
            (
                StatusCode::OK,
                receipt.found.as_ref().and_then(|record| record.value.clone()).unwrap_or_default(),
            )
        }
    };
    connection_state.add_fields(fields);
    let mut answer = Response::new(Full::new(value));
    *answer.status_mut() = status;
    answer
}

/// Ends the preceding header, and appends `Quorate-Expires` without a line break.
fn add_expiry(expires_ms: Option<u64>, fields: &mut Vec<u8>) {
    if let Some(ms) = expires_ms {
        write!(fields, "\r\nQuorate-Expires: {ms}").expect("writing to a Vec cannot fail");
    }
}

/// Appends `Content-Type`, and the security policies that browsers need because a value may be a web page or a script.
fn add_type(media_type: Option<&MediaType>, fields: &mut Vec<u8>) {
    fields.extend_from_slice(b"Content-Type: ");
    fields.extend_from_slice(media_type.map_or(value::ANY_BYTES, MediaType::as_str).as_bytes());
    fields.extend_from_slice(b"\r\nContent-Security-Policy: sandbox\r\n");
    if media_type.is_some() {
        fields.extend_from_slice(b"Cross-Origin-Resource-Policy: same-origin\r\n");
    }
}

/// Appends the `Etag` and `Quorate-Version` headers, and the name of the `Quorate-Receipt` header. The names use the
/// same title case as the headers that hyper writes.
fn add_version(version: &Version, fields: &mut Vec<u8>) {
    fields.extend_from_slice(b"Etag: \"");
    let from = fields.len();
    version.append_to(fields);
    let to = fields.len();
    fields.extend_from_slice(b"\"\r\nQuorate-Version: ");
    fields.extend_from_within(from..to);
    fields.extend_from_slice(b"\r\nQuorate-Receipt: ");
}
