//! `POST /collections/hold` and `POST /collections/stage`, with which exports and imports handle large
//! collections (`docs/design/archives.md`).

use hyper::{StatusCode, http::request::Parts};
use quorate_node::{
    Command, Consistency, Expiry, ReadCommand, Rejection, UpdateCommand, WriteCommand,
    internal::{Append, HOLD_TTL, TreeKey, staging_key},
};
use quorate_runtime::Principal;
use quorate_tree::Part;

use super::{
    Answer, answer,
    body::Upload,
    failure::{self, Submitted, SuccessRef},
    params,
    problem::Problem,
    service::Service,
};

/// Roots and pages are not covered by the prefix of a token.
///
/// # Errors
/// `403` unless the sender may read all keys.
pub(super) fn check_reads_all(principal: &Principal) -> Result<(), Problem> {
    let detail = "copying a large collection requires a token for all keys";
    if principal.allows_key(b"", false) {
        Ok(())
    } else {
        Err(Problem::new(StatusCode::FORBIDDEN, detail))
    }
}

/// Keeps the pages of a tree from being deleted for a while. This changes no data, so a read-only token is enough.
pub(super) async fn hold(service: &Service, parts: &Parts, query: &str) -> Result<Answer, Problem> {
    check_reads_all(&service.client(parts))?;
    let [tree] = params::named(query, ["tree"])?;
    let tree = tree.and_then(|it| str::from_utf8(&it).ok()?.parse().ok());
    let tree = tree.ok_or_else(|| Problem::bad("tree", "must be the id of a tree"))?;
    // Otherwise a reader could create any number of keys.
    if !exists(service, TreeKey::Home(tree)).await? {
        return Err(Problem::new(StatusCode::NOT_FOUND, "no such tree"));
    }
    let mut write = WriteCommand::new(TreeKey::Hold(tree).key(), Some(Default::default()));
    write.expiry = Some(Expiry::AfterMs(HOLD_TTL.as_secs() * 1_000));
    write.options.consistency = Some(Consistency::Atomic);
    Submitted::new(service, &Principal::client(), Command::Write(write)).reply(service).await?;
    Ok(answer::empty(StatusCode::NO_CONTENT))
}

/// Adds the part in the body to a staged collection.
pub(super) async fn stage(
    service: &Service,
    parts: &Parts,
    upload: &mut Upload,
    query: &str,
) -> Result<Answer, Problem> {
    let [id, offset, timeout] = params::named(query, ["id", "offset", "timeout_ms"])?;
    let id = id.and_then(|it| u128::from_str_radix(str::from_utf8(&it).ok()?, 16).ok());
    let key = staging_key(id.ok_or_else(|| Problem::bad("id", "must be up to 32 hex digits"))?);
    let offset = offset.and_then(|it| usize::try_from(params::number(&it)?).ok());
    let offset = offset.ok_or_else(|| Problem::bad("offset", "must be a number"))?;
    let timeout = timeout.map(|it| params::duration("timeout_ms", &it)).transpose()?;
    if !service.client(parts).allows_key(key.as_bytes(), true) {
        return Err(failure::rejection(&Rejection::Forbidden));
    }

    // The body counts against the memory for uploads until the reply.
    let received = service.collect(upload, Part::MAX_BYTES, timeout).await?;
    if received.bytes.is_empty() {
        return Err(Problem::new(
            StatusCode::BAD_REQUEST,
            "the body must be a part of a collection",
        ));
    }
    let mut update = UpdateCommand::append(key, Append { offset, part: received.bytes.clone() });
    update.options.timeout = timeout;
    let principal = service.current_rights(parts)?;
    Submitted::new(service, &principal, Command::Update(update)).reply(service).await?;
    Ok(answer::empty(StatusCode::NO_CONTENT))
}

/// Whether a key of the trees has a value.
pub(super) async fn exists(service: &Service, key: TreeKey) -> Result<bool, Problem> {
    let read = Command::Read(ReadCommand::new(key.key()));
    let success = Submitted::new(service, &Principal::client(), read).reply(service).await?;
    let SuccessRef::Read(read) = success.contents() else { unreachable!("it is a read") };
    Ok(read.receipt.found.as_ref().is_some_and(|it| it.value.is_some()))
}
