use hyper::{
    Method, StatusCode, Version,
    header::{
        AUTHORIZATION, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue, ORIGIN,
        TRANSFER_ENCODING, WWW_AUTHENTICATE,
    },
    http::request::Parts,
};
use quorate_node::Rejection;
use quorate_runtime::Principal;
use quorate_transport::PeerCertificate;

use super::{
    Access,
    hosts::{Hosts, is_ip_address},
    key_path,
    problem::Problem,
};

/// The kind of caller that a route is meant for. It determines which credentials are required.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// Anyone: load balancers, process supervisors and visitors of the index page. These routes
    /// expose nothing secret.
    Open,
    /// Applications that read and write values.
    Client,
    /// Other nodes of the cluster.
    Peer,
    /// Other nodes that open a peer stream. They authenticate during the stream's handshake.
    Stream,
    /// Other nodes that look for their cluster. They send no token, because they do not know yet who has the address.
    Discovery,
    /// Metrics collectors and operators.
    Monitor,
    /// Administrators of the cluster.
    Operator,
}

/// The maximum number of headers in a request. It is enforced here rather than in hyper, which
/// allows 100 headers and is slower with any other limit.
const MAX_HEADERS: usize = 64;
const MAX_URI_BYTES: usize = 4 * 1024;
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Checks that the sender may call a route of this class. `raw_key` is the key in the path, if any.
///
/// Peers and operators authenticate with the cluster secret. If there is no secret but TLS is
/// configured, they need a client certificate signed by the cluster's CA. With neither, a node
/// listens only on loopback addresses. See [`Access`] for tokens with fewer rights.
///
/// # Errors
/// `401` if the credentials are missing or unknown, `403` if they are valid but do not grant this
/// access (RFC 6750 §3.1).
pub(super) fn admit(
    class: Class,
    raw_key: Option<&str>,
    parts: &Parts,
    access: &Access,
    has_tls: bool,
) -> Result<(), Problem> {
    if !needs_credentials(class, access, has_tls) {
        return Ok(());
    }
    let by_certificate = has_tls && access.cluster_secrets.is_empty();
    let rights = bearer_token(&parts.headers).map(|token| access.rights_of(token));
    let is_open = rights.is_some_and(|rights| match class {
        Class::Client => {
            // A key that cannot be decoded is treated as empty, so it matches no non-empty prefix.
            let key = raw_key.and_then(key_path::decoded).unwrap_or_default();
            client(parts, access).allows_key(&key, !parts.method.is_safe())
        }
        Class::Monitor => rights.is_monitor || rights.is_operator || rights.is_peer,
        Class::Operator => rights.is_operator || rights.is_peer,
        _ => rights.is_peer,
    });
    let shows_certificate = || parts.extensions.get::<PeerCertificate>().is_some();
    if is_open || (class != Class::Client && by_certificate && shows_certificate()) {
        return Ok(());
    }
    let (status, challenge) = match rights {
        Some(rights) if rights.is_known() => {
            (StatusCode::FORBIDDEN, "Bearer error=\"insufficient_scope\"")
        }
        Some(_) => (StatusCode::UNAUTHORIZED, "Bearer error=\"invalid_token\""),
        None => (StatusCode::UNAUTHORIZED, "Bearer"),
    };
    let out_of_scope = Rejection::Forbidden.to_string();
    let detail = match class {
        Class::Client if status == StatusCode::FORBIDDEN => &out_of_scope,
        _ if status == StatusCode::FORBIDDEN => "this token does not permit this request",
        Class::Client if rights.is_some() => "this token is unknown",
        Class::Client => "a client token is required as a bearer token",
        _ if by_certificate => "a client certificate signed by the cluster's CA is required",
        Class::Peer => "the cluster secret is required as a bearer token",
        _ => "the cluster secret or an operator token is required as a bearer token",
    };
    let challenge = HeaderValue::from_static(challenge);
    Err(Problem::new(status, detail.to_owned()).header(WWW_AUTHENTICATE, challenge))
}

/// Whether [`admit`] rejects requests without a token or certificate for routes of this class.
pub(super) fn needs_credentials(class: Class, access: &Access, has_tls: bool) -> bool {
    let authenticates_peers = has_tls || !access.cluster_secrets.is_empty();
    match class {
        Class::Open | Class::Stream | Class::Discovery => false,
        Class::Client => access.clients.is_some(),
        Class::Peer => authenticates_peers,
        Class::Monitor | Class::Operator => authenticates_peers || access.requires_operator_token(),
    }
}

/// Checks that the sender is a client. The runtime checks which keys it may access.
///
/// # Errors
/// See [`admit`].
pub(super) fn admit_client(parts: &Parts, access: &Access) -> Result<(), Problem> {
    if client(parts, access) == Principal::nobody() {
        admit(Class::Client, None, parts, access, false)
    } else {
        Ok(())
    }
}

/// The rights of the sender as a client.
pub(super) fn client(parts: &Parts, access: &Access) -> Principal {
    access.client(access.clients.as_ref().and_then(|_| bearer_token(&parts.headers)))
}

/// The token in `Authorization: Bearer`. Other schemes count as no credentials.
pub(super) fn bearer_token(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.as_bytes().split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then_some(token.trim_ascii())
}

/// Whether the `Host` header must name this node, to protect the route from DNS rebinding.
///
/// Client requests are exempt if they need a token or came with a client certificate: an attacker's
/// web page cannot know the token, and no certificate is issued for the attacker's host name.
///
/// For the same reason, monitors and operators are exempt if the route needs credentials and theirs
/// are valid. Prometheus relies on this when it scrapes a pod's IP address. A request to an IP
/// address cannot be the result of DNS rebinding, so with invalid credentials it is exempt too, and
/// gets the more helpful `401` or `403`.
pub(super) fn needs_known_host(
    class: Class,
    parts: &Parts,
    access: &Access,
    has_tls: bool,
) -> bool {
    match class {
        Class::Open => false,
        Class::Client => {
            access.clients.is_none() && parts.extensions.get::<PeerCertificate>().is_none()
        }
        Class::Monitor | Class::Operator if needs_credentials(class, access, has_tls) => {
            let host = parts.headers.get(HOST).and_then(|host| host.to_str().ok());
            !host.is_some_and(is_ip_address) && admit(class, None, parts, access, has_tls).is_err()
        }
        Class::Peer | Class::Stream | Class::Discovery | Class::Monitor | Class::Operator => true,
    }
}

/// Validates the request line and headers. Rejects requests that are oversized, ambiguous or
/// addressed to another host, and cross-site browser requests other than `GET` and `HEAD`.
///
/// # Errors
/// `400`, `403`, `414`, `415`, `421`, `431` or `501`.
pub(super) fn check_head(
    parts: &Parts,
    hosts: &Hosts,
    needs_known_host: bool,
) -> Result<(), Problem> {
    let uri_bytes = parts.uri.path_and_query().map_or(0, |path| path.as_str().len());
    // A list request can contain two keys: the prefix and the pagination cursor. A watch has a prefix and a position.
    let is_long = matches!(parts.uri.path(), "/keys" | "/watch");
    let max_bytes = if is_long { 2 * MAX_URI_BYTES } else { MAX_URI_BYTES };
    if uri_bytes > max_bytes {
        let detail = format!("the path and query are longer than {max_bytes} bytes");
        return Err(Problem::new(StatusCode::URI_TOO_LONG, detail));
    }
    if parts.headers.len() > MAX_HEADERS {
        let detail = format!("more than {MAX_HEADERS} header lines");
        return Err(Problem::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, detail).closing());
    }
    let host = once(&parts.headers, HOST)?;
    once(&parts.headers, AUTHORIZATION)?;
    check_transfer_coding(&parts.headers)?;
    check_host(parts, host, hosts, needs_known_host)?;
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        let own_host = host.filter(|_| !needs_known_host);
        check_origin(parts, hosts, own_host)?;
    }
    Ok(())
}

/// Rejects every transfer coding but `chunked`. hyper decodes only that one, and would pass on a
/// body that is still encoded with the others (RFC 9112 §6.1).
fn check_transfer_coding(headers: &HeaderMap) -> Result<(), Problem> {
    match headers.get(TRANSFER_ENCODING) {
        Some(coding) if !coding.as_bytes().trim_ascii().eq_ignore_ascii_case(b"chunked") => Err(
            Problem::new(StatusCode::NOT_IMPLEMENTED, "only chunked transfer coding is supported")
                .field("parameter", TRANSFER_ENCODING.as_str())
                .closing(),
        ),
        _ => Ok(()),
    }
}

/// Returns the value of a header, or `400` if the header is repeated.
fn once(headers: &HeaderMap, name: HeaderName) -> Result<Option<&HeaderValue>, Problem> {
    let mut values = headers.get_all(&name).iter();
    let first = values.next();
    match values.next() {
        Some(_) => Err(Problem::bad(name.as_str(), "given more than once").closing()),
        None => Ok(first),
    }
}

fn check_host(
    parts: &Parts,
    host: Option<&HeaderValue>,
    hosts: &Hosts,
    needs_known_host: bool,
) -> Result<(), Problem> {
    let Some(host) = host else {
        return match parts.version {
            Version::HTTP_10 => Ok(()), // no browser uses HTTP/1.0
            _ => Err(Problem::bad("host", "missing").closing()),
        };
    };
    let host = host.to_str().unwrap_or_default();
    if let Some(authority) = parts.uri.authority()
        && !authority.as_str().eq_ignore_ascii_case(host)
    {
        return Err(Problem::bad("host", "differs from the host in the request URL").closing());
    }
    if needs_known_host && !hosts.allow(host) {
        let detail = "not a known name of this node; add it to allowed_hosts";
        return Err(
            Problem::new(StatusCode::MISDIRECTED_REQUEST, detail).field("parameter", "host")
        );
    }
    Ok(())
}

/// Rejects cross-site requests from browsers. `own_host` is the request's `Host` header if the
/// route accepts any host name; an `Origin` that equals it is allowed too.
fn check_origin(
    parts: &Parts,
    hosts: &Hosts,
    own_host: Option<&HeaderValue>,
) -> Result<(), Problem> {
    let foreign = |name: &HeaderName| {
        let detail = "cross-origin requests may not modify anything";
        Problem::new(StatusCode::FORBIDDEN, detail).field("parameter", name.as_str())
    };
    for origin in parts.headers.get_all(ORIGIN) {
        let origin = origin.to_str().unwrap_or_default();
        let host = origin.split_once("://").map(|(_, host)| host);
        let is_own = host.is_some_and(|host| own_host.is_some_and(|own| own == host));
        if !is_own && !hosts.allow_origin(origin) {
            return Err(foreign(&ORIGIN));
        }
    }
    if parts.headers.get_all(SEC_FETCH_SITE).iter().any(|site| site == "cross-site") {
        return Err(foreign(&SEC_FETCH_SITE));
    }
    // Browsers send some other content types across origins without a CORS preflight. curl's
    // default type is one of them, so the check applies only to browsers.
    let from_browser = parts.headers.contains_key(ORIGIN);
    if parts.method == Method::POST && from_browser && !is_json(&parts.headers) {
        let detail = "a POST from a browser must be application/json";
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail)
            .field("parameter", CONTENT_TYPE.as_str()));
    }
    Ok(())
}

fn is_json(headers: &HeaderMap) -> bool {
    let essence = |value: &HeaderValue| {
        let text = value.to_str().unwrap_or_default();
        text.split(';')
            .next()
            .is_some_and(|text| text.trim().eq_ignore_ascii_case("application/json"))
    };
    headers.get(CONTENT_TYPE).is_some_and(essence)
}
