//! The requests of a lock over HTTP.

use std::time::Duration;

use super::{Lock, LockError, LockFailure, LockOptions, LockRequest, LockResponse, LockSource};
use crate::{
    Change, Client, ClientError, Conditional, Consistency, Content, Expires, GetOptions, PutOptions,
};

struct HttpSource(Client);

impl Client {
    /// Acquires the lock `key`, waiting for it if it is taken. The [`Lock`] renews its lease in a
    /// background task. Locks are neither reentrant nor fair.
    ///
    /// ```no_run
    /// use quorate_client::{Client, LockError, LockOptions};
    /// # async fn write_report(_: quorate_record::Version) {}
    ///
    /// async fn report(client: &Client) -> Result<(), LockError> {
    ///     let lock = client.lock(b"locks/report", &LockOptions::default()).await?;
    ///     tokio::select! {
    ///         () = write_report(lock.token()) => {}
    ///         lost = lock.lost() => eprintln!("the report was canceled: {lost}"),
    ///     }
    ///     lock.release().await
    /// }
    /// ```
    ///
    /// Nothing else may write the key. The lock ignores the client's default
    /// [`quorums`](Self::quorums). If this future is dropped, a value that it has stored is deleted
    /// in the background.
    ///
    /// # Errors
    /// [`LockError::TimedOut`] if the lock is still taken at the timeout. [`LockError::Failed`] if
    /// the cluster is still unavailable then, or if a request is invalid.
    pub async fn lock(&self, key: &[u8], options: &LockOptions) -> Result<Lock, LockError> {
        self.lock_queues.acquire(HttpSource(self.share()), key, options).await
    }
}

impl HttpSource {
    async fn call(
        &self,
        key: &[u8],
        request: LockRequest,
        timeout: Duration,
    ) -> Result<LockResponse, ClientError> {
        let Self(client) = self;
        let put = &PutOptions { timeout: Some(timeout), ..PutOptions::default() };
        let written = match request {
            LockRequest::Create { value, ttl } => {
                client.create(key, Content::new(value).with_ttl(ttl), put).await?
            }
            LockRequest::Renew { expected, ttl } => {
                client.expire_if(key, &expected, Expires::After(ttl), put).await?
            }
            LockRequest::Delete { expected } => client.delete_if(key, &expected, put).await?,
            LockRequest::Wait { known } => {
                return Ok(match client.wait_for_change(key, Some(&known), timeout).await? {
                    Change::Found(found) => LockResponse::Found(found.value, found.version),
                    Change::Absent => LockResponse::Absent,
                    Change::None => LockResponse::Waited,
                });
            }
            LockRequest::Read => {
                let consistency = Some(Consistency::Atomic);
                let timeout = Some(timeout);
                let get = GetOptions { consistency, timeout, ..GetOptions::default() };
                return Ok(match client.get(key, &get).await? {
                    Some(found) => LockResponse::Found(found.value, found.version),
                    None => LockResponse::Absent,
                });
            }
        };
        Ok(match written {
            Conditional::Written(written) => LockResponse::Written(written.version),
            Conditional::Refused { current } => {
                current.map_or(LockResponse::Absent, LockResponse::Refused)
            }
        })
    }
}

impl LockSource for HttpSource {
    type Error = ClientError;

    fn request_timeout(&self) -> Duration {
        self.0.timeout()
    }

    async fn send(
        &self,
        key: &[u8],
        request: LockRequest,
        timeout: Duration,
    ) -> Result<LockResponse, LockFailure<ClientError>> {
        self.call(key, request, timeout).await.map_err(|error| match error {
            ClientError::Indeterminate { .. } => LockFailure::Indeterminate(error),
            ClientError::Rejected { .. }
            | ClientError::Unavailable { .. }
            | ClientError::TimedOut { .. } => LockFailure::Transient(error),
            _ => LockFailure::Permanent(error),
        })
    }
}
