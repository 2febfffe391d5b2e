//! Writes an object in parts. One part is sent while the next is filled, so two are in memory.
//!
//! After a lost response, an upload recognizes its object by a random value in the metadata `x-amz-meta-quorate-upload`. If the
//! request that completes an upload gets status 409, the follower takes a new base, and `backup --all` starts again once.

use std::{
    io::{self, ErrorKind, Write},
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::Bytes;
use hyper::Method;

use super::{
    Bucket, UNKNOWN_OUTCOME,
    call::{Call, PATIENCE, SLOW_RESPONSE},
    malformed, none_if_denied, random_token,
    response::Response,
    xml,
};
use crate::{
    retry::Retry,
    store::{Draft, Rejection, UploadConflict},
};

/// S3 takes 10,000 parts of at least 5 MiB. The size doubles after every thousand, five times, which allows for 1.5 TiB.
const FIRST_PART_BYTES: usize = 8 << 20;
/// The size of all parts in a store that needs equal ones, which allows for 625 GiB.
const EQUAL_PART_BYTES: usize = 64 << 20;
/// The metadata that tells which upload in parts has made an object. An ETag cannot, because stores derive it differently.
const TOKEN_HEADER: &str = "x-amz-meta-quorate-upload";
/// The interval at which a slow completion is checked by looking for its object.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Upload {
    bucket: Bucket,
    name: String,
    /// The id of the multipart upload. An object that fits into one part needs none.
    id: Option<String>,
    buffer: Vec<u8>,
    /// The part that is being sent. The thread returns its ETag.
    sending: Option<JoinHandle<io::Result<String>>>,
    etags: Vec<String>,
    /// The random value of [`TOKEN_HEADER`].
    token: String,
    /// All of an object without parts, once it is finished.
    whole: Bytes,
    is_committed: bool,
}

impl Upload {
    pub(super) fn new(bucket: Bucket, name: &str) -> Self {
        let (id, buffer, sending, etags, whole, is_committed) = Default::default();
        let token = random_token();
        Self { bucket, name: name.into(), id, buffer, sending, etags, token, whole, is_committed }
    }

    fn part_bytes(&self) -> usize {
        part_bytes(self.etags.len(), self.bucket.client.needs_equal_parts())
    }

    fn send_part(&mut self) -> io::Result<()> {
        self.wait_for_part()?;
        let id = match self.id.clone() {
            Some(id) => id,
            None => {
                let call = self.bucket.creating_call(Method::POST, &self.name).query("uploads", "");
                let call = call.header(TOKEN_HEADER, &*self.token);
                let response = self.bucket.client.send(&call)?.success()?;
                self.id
                    .insert(xml::text(&response.text(), "UploadId").ok_or_else(malformed)?)
                    .clone()
            }
        };
        let part = Bytes::from(std::mem::take(&mut self.buffer));
        let call = self.bucket.call(Method::PUT, &self.name).query("uploadId", id);
        let call = call.query("partNumber", (self.etags.len() + 1).to_string());
        let bucket = self.bucket.clone();
        self.sending = Some(thread::Builder::new().spawn(move || {
            let response = bucket.client.send(&call.body(part))?.success()?;
            response.header("etag").map(str::to_owned).ok_or_else(malformed)
        })?);
        Ok(())
    }

    fn wait_for_part(&mut self) -> io::Result<()> {
        if let Some(thread) = self.sending.take() {
            self.etags
                .push(thread.join().map_err(|_| io::Error::other("the upload has panicked"))??);
        }
        Ok(())
    }

    fn complete(&self, id: &str) -> io::Result<()> {
        // Some stores ignore the condition only on this request.
        if none_if_denied(self.is_stored().map(Some))? == Some(true) {
            return Ok(());
        }
        let part = |(etag, number): (&String, u32)| {
            format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>",
                xml::escaped(etag)
            )
        };
        let parts: String = self.etags.iter().zip(1..).map(part).collect();
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>").into();
        // On this request, some stores take a digest for that of the whole object.
        let call =
            Call { body, ..self.bucket.call(Method::POST, &self.name).query("uploadId", id) };
        let Some(sent) = self.send_completion(call.slow())? else { return Ok(()) };
        if sent.as_ref().is_ok_and(Response::is_conflict) {
            return match none_if_denied(self.is_stored().map(Some))? {
                Some(true) => Ok(()),
                _ => Err(io::Error::new(ErrorKind::NotFound, UploadConflict)),
            };
        }
        // An attempt whose response was lost may have completed it. Stores then return 412, 404 or even 500. They also return
        // 404 while they are still working on it.
        let is_running = sent.as_ref().is_ok_and(|it| it.follows_timeout && it.status == 404);
        let Err(error) = sent.and_then(Response::success) else { return self.confirm() };
        let retry = Retry::start(SLOW_RESPONSE, POLL_INTERVAL);
        let unknown = |it: io::Error| {
            if Rejection::Forbidden.matches(&it) {
                io::Error::new(it.kind(), format!("{error}; {UNKNOWN_OUTCOME}"))
            } else {
                it
            }
        };
        while !self.is_stored().map_err(unknown)? {
            if !is_running || retry.is_over() {
                // The store works, and rejects this upload. Only a new one can succeed.
                return Err(io::Error::new(ErrorKind::NotFound, error.to_string()));
            }
            retry.pause_blocking();
        }
        Ok(())
    }

    /// Returns `None` if the object appears before the response. Closing the connection could cancel the store's work.
    fn send_completion(&self, call: Call) -> io::Result<Option<io::Result<Response>>> {
        let bucket = self.bucket.clone();
        let name = self.name.clone();
        let (sender, outcome) = mpsc::channel();
        thread::Builder::new()
            .spawn(move || drop(sender.send(bucket.send_if_absent(&name, &call))))?;
        loop {
            match outcome.recv_timeout(POLL_INTERVAL) {
                Err(RecvTimeoutError::Timeout) if self.is_stored().unwrap_or(false) => {
                    return Ok(None);
                }
                Err(RecvTimeoutError::Timeout) => {}
                sent => return sent.map(Some).map_err(io::Error::other),
            }
        }
    }

    /// Whether this multipart upload has completed. Fails if another object has the name.
    fn is_stored(&self) -> io::Result<bool> {
        match self.bucket.head(&self.name)? {
            Some(object) if object.header(TOKEN_HEADER) != Some(&*self.token) => {
                Err(ErrorKind::AlreadyExists.into())
            }
            object => Ok(object.is_some()),
        }
    }

    /// Checks that the object exists after the store has reported success, if the credentials permit.
    fn confirm(&self) -> io::Result<()> {
        match self.bucket.head(&self.name) {
            Ok(None) => Err(io::Error::new(
                ErrorKind::NotFound,
                "the store has reported success, but does not have the object",
            )),
            Err(error) if !Rejection::Forbidden.matches(&error) => Err(error),
            _ => Ok(()),
        }
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() >= self.part_bytes() {
            self.send_part()?;
        }
        let length = bytes.len().min(self.part_bytes() - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Draft for Upload {
    fn finish(&mut self) -> io::Result<()> {
        if self.id.is_none() {
            self.whole = std::mem::take(&mut self.buffer).into();
        } else if !self.buffer.is_empty() {
            self.send_part()?;
        }
        self.wait_for_part()
    }

    fn rename(&mut self, name: &str) -> bool {
        if self.id.is_none() && !self.is_committed {
            name.clone_into(&mut self.name);
        }
        self.name == name
    }

    fn commit(&mut self) -> io::Result<()> {
        match &self.id {
            _ if self.is_committed => {}
            Some(id) => self.complete(id)?,
            None => {
                self.bucket.put_within(&self.name, &self.whole, PATIENCE)?;
                self.confirm()?;
            }
        }
        self.is_committed = true;
        Ok(())
    }
}

impl Drop for Upload {
    /// Tries once to abort the upload. If that fails, [`discard_drafts`](super::Store::discard_drafts) finds it later.
    fn drop(&mut self) {
        if let Some(id) = self.id.take().filter(|_| !self.is_committed) {
            let call = self.bucket.call(Method::DELETE, &self.name).query("uploadId", id);
            drop(self.bucket.send_delete(&Call { patience: Duration::ZERO, ..call }));
        }
    }
}

pub(super) fn part_bytes(parts_sent: usize, needs_equal_parts: bool) -> usize {
    if needs_equal_parts {
        EQUAL_PART_BYTES
    } else {
        FIRST_PART_BYTES << (parts_sent / 1_000).min(5)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_grow_unless_the_store_needs_equal_ones() {
        let sizes_mib = |equal| [0, 999, 1_000, 5_000, 9_999].map(|it| part_bytes(it, equal) >> 20);
        assert_eq!(sizes_mib(false), [8, 8, 16, 256, 256]);
        assert_eq!(sizes_mib(true), [64; 5]);
    }
}
