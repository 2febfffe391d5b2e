//! Tests a bucket before it is used: a write, a condition, a range and a listing.
//!
//! A writer runs these tests when it starts, so that it fails then and not at its first large upload.
//!
//! They use a small object, because a bucket with versioning keeps each test object, and a follower that fails is restarted every few
//! seconds. The test of a large write is separate, and runs only once the cluster has accepted the follower.

use std::{
    io::{self, ErrorKind},
    ops::Range,
    time::Duration,
};

use bytes::Bytes;
use hyper::Method;

use super::{Bucket, PUT_PATIENCE, http::permanent, random_token, upload::part_bytes};
use crate::store::{LOCK_FILE, Purpose, Rejection, Store, UNLISTED_CAUSES};

/// The start of the name of a test object.
const NAME: &str = ".quorate-test";
const SMALL_BYTES: usize = 4 << 10;
const RANGE: Range<usize> = 1_000..1_100;
/// A test object of this age belongs to a process that was killed.
const ABANDONED_AFTER: Duration = Duration::from_mins(10);
const NO_CONDITIONS: &str = "the store does not support conditional writes, so make sure that only one follower uses this prefix";
const NO_RANGES: &str = "the store or a proxy ignores the Range header, so large objects cannot be read; turn off the proxy's cache";

struct Probe<'a> {
    bucket: &'a Bucket,
    purpose: Purpose,
    name: String,
    contents: Bytes,
    warnings: Vec<String>,
}

/// Returns warnings, such as what the credentials did not allow to be tested.
pub(super) fn run(bucket: &Bucket, purpose: Purpose) -> io::Result<Vec<String>> {
    let contents = pattern(SMALL_BYTES);
    let name = format!("{NAME}-{}", random_token());
    let mut probe = Probe { bucket, purpose, name, contents, warnings: Vec::new() };

    // Objects that cannot be deleted must not pile up, so a follower reuses one.
    let delete = bucket.call(Method::DELETE, &probe.name);
    match bucket.send_delete(&delete) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::TimedOut => return Err(error),
        Err(_) if purpose == Purpose::Archive => probe.name = NAME.into(),
        Err(error) => {
            return Ok(vec![format!(
                "the store was not tested, because a test object could not be deleted: {error}"
            )]);
        }
    }
    let outcome = probe.run();
    drop(bucket.send_delete(&delete.brief()));
    outcome.map(|()| probe.warnings)
}

/// Writes an object of the size of a part, which a proxy may reject.
pub(super) fn write_large(bucket: &Bucket) -> io::Result<()> {
    let mut name = format!("{NAME}-{}", random_token());
    let delete = bucket.call(Method::DELETE, &name).brief();
    // If it cannot be deleted, the object of an earlier start shows that the test has passed.
    if bucket.send_delete(&delete).is_err() {
        name = format!("{NAME}.large");
        if bucket.size(&name)?.is_some() {
            return Ok(());
        }
    }
    let contents = pattern(part_bytes(0, bucket.client.needs_equal_parts()));
    let written = bucket.put_within(&name, &contents, PUT_PATIENCE);
    drop(bucket.send_delete(&delete));
    written.map_err(|error| failed("a large write", &error))
}

fn pattern(len: usize) -> Bytes {
    let period = Vec::from_iter(0..=250_u8);
    Bytes::from(period.repeat(len.div_ceil(period.len()))).slice(..len)
}

fn failed(what: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("the test of {what} has failed: {error}"))
}

impl Probe<'_> {
    fn run(&mut self) -> io::Result<()> {
        if self.step("a write", Self::write)? {
            self.step("a conditional write", Self::write_again)?;
            self.step("reading a range", Self::read_range)?;
            self.step("a listing", Self::list)?;
        }
        Ok(())
    }

    /// Returns `false` if the credentials do not permit the step. Only a backup can do without it.
    fn step(&mut self, what: &str, test: fn(&mut Self) -> io::Result<()>) -> io::Result<bool> {
        match test(self) {
            Ok(()) => Ok(true),
            Err(error) if self.purpose == Purpose::Backup && Rejection::prevents_check(&error) => {
                self.warnings.push(format!("{what} could not be checked: {error}"));
                Ok(false)
            }
            Err(error) => Err(failed(what, &error)),
        }
    }

    fn write(&mut self) -> io::Result<()> {
        // If a proxy caches the 404 for this request, the later read fails.
        if matches!(self.bucket.size(&self.name), Ok(Some(_))) {
            return Ok(());
        }
        self.bucket.put_within(&self.name, &self.contents, PUT_PATIENCE)
    }

    /// Some stores ignore the condition. Only a second write shows that.
    fn write_again(&mut self) -> io::Result<()> {
        let bucket = self.bucket;
        let (name, contents) = match self.purpose {
            Purpose::Backup => (&*self.name, self.contents.clone()),
            // This object stays, because readers recognize a new archive by it.
            Purpose::Archive => {
                bucket.put(LOCK_FILE, &Bytes::new())?;
                (LOCK_FILE, Bytes::new())
            }
        };
        let call = bucket.creating_call(Method::PUT, name).body(contents);
        let response = bucket.send_if_absent(name, &call)?;
        if response.status != 412 {
            response.success()?;
            bucket.client.forget_conditions();
        }
        if self.purpose == Purpose::Archive && !bucket.client.has_conditions() {
            self.warnings.push(NO_CONDITIONS.into());
        }
        Ok(())
    }

    fn read_range(&mut self) -> io::Result<()> {
        let range = RANGE.start as u64..RANGE.end as u64;
        let response = self.bucket.client.send(&self.bucket.range_call(&self.name, &range))?;
        if response.status == 404 {
            return Err(permanent(
                "a new object is missing; the store has dropped it, or a proxy caches responses",
            ));
        }
        let response = response.success()?;
        if response.part(&range)? != self.contents[RANGE] {
            return Err(permanent("the store returns other bytes than were written"));
        }
        match self.purpose {
            _ if response.body.len() < self.contents.len() => {}
            Purpose::Archive => return Err(permanent(NO_RANGES)),
            Purpose::Backup => self.warnings.push(NO_RANGES.into()),
        }
        Ok(())
    }

    fn list(&mut self) -> io::Result<()> {
        let objects = match self.bucket.objects(&self.bucket.listing_call(NAME).brief()) {
            Ok(objects) => objects,
            // A policy may allow listing only the exact prefix, so a later listing can still succeed.
            Err(error) => {
                self.warnings.push(format!("a listing could not be checked: {error}"));
                return Ok(());
            }
        };
        if !objects.iter().any(|it| it.name == self.name) {
            let problem = format!("a new object is not listed; {UNLISTED_CAUSES}");
            match self.purpose {
                Purpose::Archive => return Err(permanent(problem)),
                Purpose::Backup => self.warnings.push(problem),
            }
        }
        for object in objects {
            if object.name.starts_with(&format!("{NAME}-")) && object.age > Some(ABANDONED_AFTER) {
                drop(self.bucket.delete(&object.name));
            }
        }
        Ok(())
    }
}
