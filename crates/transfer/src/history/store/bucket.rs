//! A prefix in an S3-compatible bucket as a [`Store`].
//!
//! | module | job |
//! |---|---|
//! | `settings` | reads the `AWS_*` variables |
//! | `profile` | reads the shared files in `~/.aws` |
//! | `credentials` | gets and renews credentials |
//! | `client` | signs and retries requests |
//! | `upload` | writes an object in parts |
//! | `http`, `xml` | send one request, and read a response |

mod client;
mod credentials;
mod http;
mod profile;
mod settings;
mod upload;
mod xml;

use std::{
    io::{self, ErrorKind},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use rusty_s3::Method;

use self::{
    client::{Call, Client},
    http::{Response, permanent},
    upload::Upload,
};
use super::{Draft, Object, Store, Variables, has_contents};
use crate::history::lock::LOCK_FILE;

/// A follower repeats a failed write itself, and logs the reason meanwhile.
const PUT_PATIENCE: Duration = Duration::from_secs(10);
const NO_CONDITIONS: &str = "the store does not support conditional writes, so make sure that only one follower uses this prefix";

#[derive(Clone, Debug)]
pub(super) struct Bucket {
    client: Arc<Client>,
    /// Empty, or with a slash at the end.
    prefix: String,
    location: PathBuf,
}

impl Bucket {
    pub(super) fn new(name: &str, prefix: &str, variables: Variables<'_>) -> io::Result<Self> {
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        let location = format!("s3://{name}/{prefix}").trim_end_matches('/').into();
        Ok(Self { client: Arc::new(Client::new(name, variables)?), prefix, location })
    }

    fn call(&self, method: Method, name: &str) -> Call {
        Call::new(method, format!("{}{name}", self.prefix))
    }

    /// Sends a request that makes the object `name` visible, on the condition that it does not exist.
    fn send_if_absent(&self, name: &str, call: Call) -> io::Result<Response> {
        if self.client.has_conditions() {
            let response = self.client.send(&call.clone().header("if-none-match", "*"))?;
            if response.status != 501 {
                return Ok(response);
            }
            // A store may lack conditions only for uploads in parts.
            if call.method == Method::Put {
                self.client.forget_conditions();
            }
        }
        match self.size(name)? {
            Some(_) => Ok(Response { status: 412, ..Response::default() }),
            None => self.client.send(&call),
        }
    }

    fn put_within(&self, name: &str, bytes: &Bytes, patience: Duration) -> io::Result<()> {
        let call = Call { patience, ..self.call(Method::Put, name).body(bytes.clone()) };
        match self.send_if_absent(name, call)? {
            response if response.status != 412 => response.success().map(drop),
            // An attempt whose response was lost may have written it.
            _ if has_contents(self, name, bytes)? => Ok(()),
            _ => Err(ErrorKind::AlreadyExists.into()),
        }
    }

    /// Calls `each` with every page of a listing. `markers` maps the elements that continue it to their parameters.
    fn each_page(
        &self,
        first: &Call,
        markers: &[(&str, &'static str)],
        mut each: impl FnMut(&str, &Response) -> Option<()>,
    ) -> io::Result<()> {
        let mut call = first.clone();
        loop {
            let response = self.client.send(&call)?.success()?;
            let page = response.text();
            each(&page, &response).ok_or_else(malformed)?;
            if xml::text(&page, "IsTruncated").ok_or_else(malformed)? != "true" {
                return Ok(());
            }
            let values = markers.iter().filter_map(|(tag, it)| Some((it, xml::text(&page, tag)?)));
            let next = values.fold(first.clone(), |call, (name, value)| call.query(name, value));
            if next.query == call.query || next.query == first.query {
                return Err(malformed());
            }
            call = next;
        }
    }

    /// The name, the id and the age of each unfinished upload below the prefix, among those whose key begins with `start`.
    fn uploads(&self, start: &str) -> io::Result<Vec<(String, String, Duration)>> {
        let call =
            Call::new(Method::Get, String::new()).query("uploads", "").query("prefix", start);
        let markers = [("NextKeyMarker", "key-marker"), ("NextUploadIdMarker", "upload-id-marker")];
        let mut uploads = Vec::new();
        self.each_page(&call, &markers, |page, response| {
            for upload in xml::elements(page, "Upload") {
                let (key, id) = (xml::text(upload, "Key")?, xml::text(upload, "UploadId")?);
                let age = response.age_of(&xml::text(upload, "Initiated")?).unwrap_or_default();
                uploads.extend(self.name_of(&key).map(|name| (name.to_owned(), id, age)));
            }
            Some(())
        })?;
        Ok(uploads)
    }

    /// The headers of an object; `None` if it does not exist.
    fn head(&self, name: &str) -> io::Result<Option<Response>> {
        let head = self.call(Method::Head, name);
        let mut response = self.client.send(&head)?;
        if ![200, 404].contains(&response.status) {
            // Only the response to a GET has the reason, which may be a region that the client then uses.
            match self.read(name, 0..1) {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    // If a policy limits listings to a prefix, some stores return 403 for a missing object.
                    return if self.is_unlisted(&head.key) { Ok(None) } else { Err(error) };
                }
                _ => response = self.client.send(&head)?,
            }
        }
        if response.status == 404 {
            return Ok(None);
        }
        response.success().map(Some)
    }

    /// The first key in the bucket that begins with `start`.
    fn first_key(&self, start: &str) -> io::Result<Option<String>> {
        let call = Call::new(Method::Get, String::new()).query("list-type", "2");
        let call = call.query("max-keys", "1").query("prefix", start);
        let response = self.client.send(&call)?.success()?;
        let page = response.text();
        let first = xml::elements(&page, "Contents").next();
        first.map(|it| xml::text(it, "Key").ok_or_else(malformed)).transpose()
    }

    /// Whether a listing succeeds, and shows that there is no object with this key.
    fn is_unlisted(&self, key: &str) -> bool {
        self.first_key(key).is_ok_and(|first| first.as_deref() != Some(key))
    }

    fn name_of<'a>(&self, key: &'a str) -> Option<&'a str> {
        key.strip_prefix(&self.prefix).filter(|name| !name.is_empty() && !name.contains('/'))
    }

    fn send_delete(&self, call: &Call) -> io::Result<()> {
        match self.client.send(call)?.success() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            deleted => deleted.map(drop),
        }
    }
}

impl Store for Bucket {
    fn location(&self) -> &Path {
        &self.location
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn prepare(&self) -> io::Result<Option<&'static str>> {
        // Some stores ignore the condition. Only a second write shows that.
        for _ in 0..2 {
            let call = self.call(Method::Put, LOCK_FILE).body(Bytes::new());
            let response =
                self.send_if_absent(LOCK_FILE, Call { patience: PUT_PATIENCE, ..call })?;
            if response.status == 412 {
                return Ok((!self.client.has_conditions()).then_some(NO_CONDITIONS));
            }
            response.success()?;
        }
        self.client.forget_conditions();
        Ok(Some(NO_CONDITIONS))
    }

    fn check_name(&self, name: &str) -> io::Result<()> {
        let root = Self { prefix: String::new(), ..self.clone() };
        for (end, _) in self.prefix.match_indices('/') {
            let key = &self.prefix[..end];
            if none_if_denied(root.head(key))?.is_some() {
                return Err(permanent(format!(
                    "the object {key} can hide everything below {key}/; choose another prefix"
                )));
            }
        }
        let below = format!("{}{name}/", self.prefix);
        match none_if_denied(self.first_key(&below))? {
            Some(_) => Err(permanent(format!(
                "it can hide the objects below {below}; choose another name"
            ))),
            None => Ok(()),
        }
    }

    fn list(&self) -> io::Result<Vec<Object>> {
        let call = Call::new(Method::Get, String::new()).query("list-type", "2");
        let call = call.query("delimiter", "/").query("prefix", &*self.prefix);
        let mut objects = Vec::new();
        self.each_page(
            &call,
            &[("NextContinuationToken", "continuation-token")],
            |page, response| {
                for object in xml::elements(page, "Contents") {
                    let (key, bytes) = (xml::text(object, "Key")?, xml::text(object, "Size")?);
                    let age = xml::text(object, "LastModified").and_then(|it| response.age_of(&it));
                    let bytes = bytes.parse().ok()?;
                    objects.extend(self.name_of(&key).map(|it| Object {
                        name: it.into(),
                        bytes,
                        age,
                    }));
                }
                Some(())
            },
        )?;
        Ok(objects)
    }

    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        let Some(response) = self.head(name)? else { return Ok(None) };
        let bytes = response.header("content-length").and_then(|it| it.parse().ok());
        bytes.map(Some).ok_or_else(malformed)
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let header = format!("bytes={}-{}", range.start, range.end - 1);
        let response = self.client.send(&self.call(Method::Get, name).header("range", header))?;
        let start = match response.status {
            416 => return Err(ErrorKind::UnexpectedEof.into()),
            206 => 0,
            _ => range.start,
        };
        let body = response.success()?.body;
        let index = |offset| usize::try_from(offset).ok().filter(|it| *it <= body.len());
        match index(start).zip(index(start + range.end - range.start)) {
            Some((start, end)) => Ok(body.slice(start..end)),
            None => Err(ErrorKind::UnexpectedEof.into()),
        }
    }

    fn put(&self, name: &str, bytes: &Bytes) -> io::Result<()> {
        self.put_within(name, bytes, PUT_PATIENCE)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn Draft>> {
        Ok(Box::new(Upload::new(self.clone(), name)))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.send_delete(&self.call(Method::Delete, name))
    }

    fn discard_drafts(&self, is_own: &dyn Fn(&str) -> bool, min_age: Duration) -> io::Result<()> {
        let mut uploads = self.uploads(&self.prefix)?;
        if uploads.is_empty() && !self.prefix.is_empty() {
            // MinIO lists the uploads of one key or of the whole bucket, but not those of a prefix.
            uploads = self.uploads("").unwrap_or_default();
        }
        uploads.retain(|(name, _, age)| is_own(name) && *age >= min_age);
        uploads.into_iter().try_for_each(|(name, id, _)| {
            self.send_delete(&self.call(Method::Delete, &name).query("uploadId", id))
        })
    }
}

/// Credentials may be limited to writes, or to a prefix.
fn none_if_denied<T>(found: io::Result<Option<T>>) -> io::Result<Option<T>> {
    match found {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(None),
        found => found,
    }
}

fn malformed() -> io::Error {
    io::Error::other("the response is not that of an S3 server; check AWS_ENDPOINT_URL")
}
