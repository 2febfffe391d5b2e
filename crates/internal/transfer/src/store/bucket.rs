//! A prefix in an S3-compatible bucket as a [`Store`].
//!
//! | module | job |
//! |---|---|
//! | `settings` | reads the `AWS_*` variables |
//! | `profile` | reads the shared files in `~/.aws` |
//! | `credentials` | gets and renews credentials |
//! | `probe` | tests a bucket before it is used |
//! | `call`, `signature`, `client` | describe, sign and retry requests |
//! | `upload` | writes an object in parts |
//! | `connector`, `http` | send one request |
//! | `response`, `xml` | read a response |
//!
//! The `object_store` crate is not used: it lacks profiles, the correction of clocks and regions, and conditional completion of
//! uploads. It also takes the page of a gateway for an empty listing, and its read timeout ends a slow upload.

mod call;
mod client;
mod connector;
mod credentials;
mod http;
mod probe;
mod profile;
mod response;
mod settings;
mod signature;
mod upload;
mod xml;

use std::{
    hash::{BuildHasher, RandomState},
    io::{self, ErrorKind, Write},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use hyper::Method;

use self::{
    call::Call,
    client::Client,
    http::permanent,
    response::Response,
    upload::{Upload, part_bytes},
};
use super::{Draft, LOCK_FILE, Object, Purpose, Rejection, Store, Variables, has_contents};

/// A follower repeats a failed write itself, and logs the reason meanwhile.
const PUT_PATIENCE: Duration = Duration::from_secs(10);
const UNKNOWN_OUTCOME: &str = "the credentials cannot check whether this one was stored, so write it under another name, or allow s3:GetObject";

#[derive(Clone, Debug)]
pub(super) struct Bucket {
    client: Arc<Client>,
    /// Empty, or with a slash at the end.
    prefix: String,
    location: PathBuf,
}

impl Bucket {
    pub(super) fn endpoint(variables: Variables<'_>) -> io::Result<Option<String>> {
        settings::Settings::new(variables)?.endpoint("S3")
    }

    pub(super) fn new(name: &str, prefix: &str, variables: Variables<'_>) -> io::Result<Self> {
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        let location = format!("s3://{name}/{prefix}").trim_end_matches('/').into();
        Ok(Self { client: Arc::new(Client::new(name, variables)?), prefix, location })
    }

    fn call(&self, method: Method, name: &str) -> Call {
        Call::new(method, format!("{}{name}", self.prefix))
    }

    /// The first request for a new object. S3 rejects the headers for encryption on any other.
    fn creating_call(&self, method: Method, name: &str) -> Call {
        let mut call = self.call(method, name);
        call.headers.extend(self.client.encryption_headers.iter().cloned());
        call
    }

    fn range_call(&self, name: &str, range: &Range<u64>) -> Call {
        self.call(Method::GET, name)
            .header("range", format!("bytes={}-{}", range.start, range.end - 1))
    }

    /// Requests the objects whose names begin with `start`.
    fn listing_call(&self, start: &str) -> Call {
        let call = Call::new(Method::GET, String::new()).query("list-type", "2");
        call.query("delimiter", "/").query("prefix", format!("{}{start}", self.prefix))
    }

    /// Sends a request that makes the object `name` visible, on the condition that it does not exist.
    fn send_if_absent(&self, name: &str, call: &Call) -> io::Result<Response> {
        let mut reason = "the store has no conditional writes".to_owned();
        if self.client.has_conditions() {
            let response = self.client.send(&call.clone().header("if-none-match", "*"))?;
            if !response.is_unsupported() {
                return Ok(response);
            }
            // The same codes stand for other invalid headers, such as those for encryption.
            reason = format!("the store rejects a conditional write ({})", response.describe());
        }
        match self.head(name) {
            Ok(Some(_)) => return Ok(Response { status: 412, ..Response::default() }),
            Ok(None) => {}
            Err(error) if Rejection::Forbidden.matches(&error) => {
                return Err(permanent(format!(
                    "{reason}, so only the permission to read can prevent an overwrite: {error}"
                )));
            }
            Err(error) => return Err(error),
        }
        let response = self.client.send(call)?;
        // Only a success shows that the condition was the problem. A store may lack it only for uploads in parts.
        if response.status == 200 && call.method == Method::PUT {
            self.client.forget_conditions();
        }
        Ok(response)
    }

    fn put_in_parts(&self, name: &str, bytes: &Bytes) -> io::Result<()> {
        if has_contents(self, name, bytes)? {
            return Ok(());
        }
        let mut upload = Upload::new(self.clone(), name);
        upload.write_all(bytes)?;
        upload.finish()?;
        upload.commit()
    }

    fn put_within(&self, name: &str, bytes: &Bytes, patience: Duration) -> io::Result<()> {
        let call = Call { patience, ..self.creating_call(Method::PUT, name).body(bytes.clone()) };
        let response = self.send_if_absent(name, &call)?;
        if response.status != 412 {
            return response.success().map(drop);
        }
        // An attempt whose response was lost may have written it.
        match has_contents(self, name, bytes) {
            Ok(true) => Ok(()),
            Ok(false) => Err(ErrorKind::AlreadyExists.into()),
            Err(error) if Rejection::Forbidden.matches(&error) => {
                Err(Rejection::Forbidden.error(if response.follows_timeout {
                    format!(
                        "a response was lost, and an object of this name exists; {UNKNOWN_OUTCOME}"
                    )
                } else {
                    format!("an object of this name exists already, and cannot be read: {error}")
                }))
            }
            Err(error) => Err(error),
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
            if xml::text(&page, "IsTruncated").is_none_or(|it| it != "true") {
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

    fn objects(&self, listing: &Call) -> io::Result<Vec<Object>> {
        let mut objects = Vec::new();
        self.each_page(
            listing,
            &[("NextContinuationToken", "continuation-token")],
            |page, response| {
                for object in xml::elements(page, "Contents") {
                    let key = xml::text(object, "Key")?;
                    let bytes = xml::text(object, "Size")?;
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

    /// The name, the id and the age of each unfinished upload below the prefix, among those whose key begins with `start`.
    fn uploads(&self, start: &str) -> io::Result<Vec<(String, String, Duration)>> {
        let call = Call::new(Method::GET, String::new())
            .query("uploads", "")
            .query("prefix", start)
            .brief();
        let markers = [("NextKeyMarker", "key-marker"), ("NextUploadIdMarker", "upload-id-marker")];
        let mut uploads = Vec::new();
        self.each_page(&call, &markers, |page, response| {
            for upload in xml::elements(page, "Upload") {
                let key = xml::text(upload, "Key")?;
                let id = xml::text(upload, "UploadId")?;
                // SeaweedFS omits the time.
                let age = xml::text(upload, "Initiated")
                    .and_then(|it| response.age_of(&it))
                    .unwrap_or_default();
                uploads.extend(self.name_of(&key).map(|name| (name.to_owned(), id, age)));
            }
            Some(())
        })?;
        Ok(uploads)
    }

    /// All unfinished uploads below the prefix.
    fn own_uploads(&self) -> io::Result<Vec<(String, String, Duration)>> {
        let mut uploads = match self.uploads(&self.prefix) {
            // rclone returns 404 until the first multipart upload in the bucket.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            uploads => uploads?,
        };
        if uploads.is_empty() && !self.prefix.is_empty() {
            // MinIO lists the uploads of one key or of the whole bucket, but not those of a prefix.
            uploads = self.uploads("").unwrap_or_default();
        }
        Ok(uploads)
    }

    /// The headers of an object; `None` if it does not exist.
    fn head(&self, name: &str) -> io::Result<Option<Response>> {
        let head = self.call(Method::HEAD, name);
        let mut response = self.client.send(&head)?;
        if ![200, 404].contains(&response.status) {
            // Only the response to a GET has the reason. A caching proxy also breaks the signature of a HEAD, by sending a GET.
            response = self.client.send(&self.range_call(name, &(0..1)))?;
        }
        if response.status == 416 {
            response = self.client.send(&self.call(Method::GET, name))?;
        }
        match response.status {
            404 => Ok(None),
            // If a policy limits listings to a prefix, some stores return 403 for a missing object.
            403 if self.is_unlisted(&head.key) => Ok(None),
            _ => response.success().map(Some),
        }
    }

    /// The first key in the bucket that begins with `start`.
    fn first_key(&self, start: &str) -> io::Result<Option<String>> {
        let call = Call::new(Method::GET, String::new()).query("list-type", "2");
        let call = call.query("max-keys", "1").query("prefix", start).brief();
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

    fn prepare(&self, purpose: Purpose) -> io::Result<Vec<String>> {
        probe::run(self, purpose)
    }

    fn check_large_write(&self) -> io::Result<()> {
        probe::write_large(self)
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
        // A backup must not depend on listings, which can be forbidden or slow.
        let inner = Self { prefix: below.clone(), ..root };
        let has_uploads = || inner.own_uploads().is_ok_and(|it| !it.is_empty());
        if self.first_key(&below).is_ok_and(|it| it.is_some() || has_uploads()) {
            Err(permanent(format!("it can hide the objects below {below}; choose another name")))
        } else {
            Ok(())
        }
    }

    fn list(&self) -> io::Result<Vec<Object>> {
        match self.objects(&self.listing_call("").brief()) {
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                // A long wait is useful only if the store responds to other requests.
                self.client.send(&self.call(Method::HEAD, LOCK_FILE)).map_err(|_| error)?;
                self.objects(&self.listing_call("").slow())
            }
            objects => objects,
        }
    }

    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        let Some(response) = self.head(name)? else { return Ok(None) };
        response.object_bytes().map(Some).ok_or_else(malformed)
    }

    fn read(&self, name: &str, mut range: Range<u64>) -> io::Result<Bytes> {
        let mut parts = Vec::new();
        while !range.is_empty() {
            let call = self.range_call(name, &range);
            let response = self.client.send(&call)?;
            if response.status == 416 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            // As in `head`. The object may have been packed or pruned.
            if response.status == 403
                && response.code() == "AccessDenied"
                && self.is_unlisted(&call.key)
            {
                return Err(ErrorKind::NotFound.into());
            }
            let part = response.success()?.part(&range)?;
            range.start += part.len() as u64;
            parts.push(part);
        }
        Ok(if let [whole] = &parts[..] { whole.clone() } else { parts.concat().into() })
    }

    fn put(&self, name: &str, bytes: &Bytes) -> io::Result<()> {
        // The probe has shown that a part fits. One request is still preferred, because more stores check its condition.
        let exceeds_part = bytes.len() > part_bytes(0, self.client.needs_equal_parts());
        match self.put_within(name, bytes, PUT_PATIENCE) {
            Err(error)
                if exceeds_part
                    && (Rejection::TooLarge.matches(&error)
                        || error.kind() == ErrorKind::TimedOut) =>
            {
                self.put_in_parts(name, bytes)
            }
            outcome => outcome,
        }
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn Draft>> {
        Ok(Box::new(Upload::new(self.clone(), name)))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.send_delete(&self.call(Method::DELETE, name))
    }

    fn discard_drafts(&self, is_own: &dyn Fn(&str) -> bool, min_age: Duration) -> io::Result<()> {
        let mut uploads = self.own_uploads()?;
        uploads.retain(|(name, _, age)| is_own(name) && *age >= min_age);
        uploads.into_iter().try_for_each(|(name, id, _)| {
            self.send_delete(&self.call(Method::DELETE, &name).query("uploadId", id))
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

fn random_token() -> String {
    let random = RandomState::new();
    format!("{:016x}{:016x}", random.hash_one(0), random.hash_one(1))
}

fn malformed() -> io::Error {
    io::Error::other("the response is not that of an S3 server; check AWS_ENDPOINT_URL")
}

#[expect(clippy::disallowed_methods, reason = "requests to a bucket take real time")]
fn now() -> Instant {
    Instant::now()
}
