use std::{io::Write, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_client::{
    AddressError, BatchItem, BatchResult, Client, ClientError, ClientOptions, Conditional,
    Connection, Expires, GetOptions, PutOptions,
};

use crate::{
    LoadOperation, Requests,
    tally::{OperationFailure, OperationOutcome},
    workload::PlannedOperation,
};

/// Executes operations on one connection.
pub(crate) struct Session {
    nodes: Arc<[String]>,
    /// The index of the connected node.
    node_index: usize,
    connection: Connection,
    client: ClientOptions,
    get: GetOptions,
    put: PutOptions,
    /// The client for conditional writes, if the run measures them.
    conditional: Option<Client>,
    /// The client that replaces `connection` for reads and unconditional writes, if they are routed, local or plain.
    plain: Option<Arc<Client>>,
    /// The client for batched writes during preloading. `None` afterwards, or if the node has
    /// failed or does not support batches.
    batches: Option<Client>,
    /// Whether a put adds 1 to a counter instead of storing its value.
    puts_add: bool,
    key: KeyBuffer,
    reached: bool,
    /// Whether the last operation got a response, even an error. Initially true.
    was_answered: bool,
}

/// A reusable buffer that holds the key prefix followed by the most recent key's number.
struct KeyBuffer {
    bytes: Vec<u8>,
    prefix_bytes: usize,
}

impl KeyBuffer {
    fn numbered(&mut self, number: u64) -> &[u8] {
        self.bytes.truncate(self.prefix_bytes);
        write!(self.bytes, "{number}").expect("writing to a vector cannot fail");
        &self.bytes
    }
}

impl Session {
    /// Creates a session with the node at index `first`, or with a later one if that is unreachable.
    pub(crate) fn new(
        nodes: &Arc<[String]>,
        first: usize,
        key_prefix: &str,
        requests: &Requests,
    ) -> Result<Self, AddressError> {
        let node_index = first % nodes.len();
        let nodes = Arc::clone(nodes);
        let client = requests.client();
        let connection = Connection::new(&nodes[node_index], &client)?;
        let batches =
            Client::fixed([&nodes[node_index]], ClientOptions { retries: 0, ..client.clone() })?;
        Ok(Self {
            batches: Some(batches),
            nodes,
            node_index,
            connection,
            client,
            get: requests.get(),
            put: requests.put(),
            conditional: None,
            plain: None,
            puts_add: false,
            key: KeyBuffer { bytes: key_prefix.into(), prefix_bytes: key_prefix.len() },
            reached: true,
            was_answered: true,
        })
    }

    /// Makes all later inserts and read-modify-writes conditional on the key's current value.
    pub(crate) fn expect_conditions(&mut self) -> Result<(), AddressError> {
        let options = ClientOptions { retries: 0, ..self.client.clone() };
        let (later, first) = self.nodes.split_at(self.node_index);
        self.conditional = Some(Client::new(first.iter().chain(later), options)?);
        Ok(())
    }

    /// Sends all later plain requests through the client for this session's node.
    pub(crate) fn use_client(&mut self, clients: &[Arc<Client>]) {
        self.plain = Some(Arc::clone(&clients[self.node_index]));
    }

    /// Makes all later puts add 1 to the counter under their key.
    pub(crate) fn add_instead_of_put(&mut self) {
        self.puts_add = true;
    }

    /// Whether the last attempt to reach a node failed, in which case the caller should back off.
    pub(crate) fn is_out_of_reach(&self) -> bool {
        !self.reached
    }

    /// Connects if there is no connection. After a failure the next attempt uses the next node.
    pub(crate) async fn open(&mut self) -> Result<(), ClientError> {
        let opened = self.connection.open().await;
        self.reached = opened.is_ok();
        if opened.is_err() {
            self.select_next_node();
        }
        opened
    }

    fn select_next_node(&mut self) {
        self.end_batches(); // the batch client is tied to the failed node
        self.node_index = (self.node_index + 1) % self.nodes.len();
        self.connection = Connection::new(&self.nodes[self.node_index], &self.client)
            .expect("`new` accepted the addresses");
    }

    /// Executes an operation, without retries.
    pub(crate) async fn perform(&mut self, operation: &PlannedOperation) -> OperationOutcome {
        if !self.connection.is_open()
            && let Err(error) = self.open().await
        {
            let kind = "not connected".to_owned();
            let detail = error.to_string();
            let took = Duration::ZERO;
            return OperationOutcome::Failed(OperationFailure { kind, detail, took });
        }
        let performed = self.perform_connected(operation).await;
        let answered = performed.is_ok() || self.connection.is_open();
        // A node that accepts connections and closes them counts as unreachable.
        if !answered && !self.was_answered {
            self.reached = false;
            self.select_next_node();
        }
        self.was_answered = answered;
        performed.unwrap_or_else(|error| failed(&error))
    }

    /// Writes several keys in one batch, and returns each key's outcome. The result is empty if no
    /// batch was sent.
    pub(crate) async fn put_all(&mut self, puts: &[PlannedOperation]) -> Vec<OperationOutcome> {
        let Some(client) = self.batches.as_ref().filter(|_| puts.len() > 1) else {
            return Vec::new();
        };
        let items =
            puts.iter().map(|put| BatchItem::put(self.key.numbered(put.key), put.value.clone()));
        match client.batch(items, &self.put).await {
            Ok(results) => results.into_iter().map(batched).collect(),
            Err(error) => {
                if matches!(error, ClientError::BadRequest { .. }) {
                    self.end_batches();
                }
                puts.iter().map(|_| failed(&error)).collect()
            }
        }
    }

    /// Closes the connection for batches.
    pub(crate) fn end_batches(&mut self) {
        self.batches = None;
    }

    async fn perform_connected(
        &mut self,
        operation: &PlannedOperation,
    ) -> Result<OperationOutcome, ClientError> {
        let connection = &mut self.connection;
        let key = self.key.numbered(operation.key);
        if let Some(client) = &self.conditional {
            let value = operation.value.clone();
            let get = &self.get;
            // Conditional writes are always atomic, so the quorum and consistency options do not
            // apply.
            let put = &PutOptions { timeout: self.put.timeout, ..PutOptions::default() };
            match operation.operation {
                LoadOperation::Insert => return client.create(key, value, put).await.map(outcome),
                LoadOperation::ReadModifyWrite => {
                    let written = match client.get(key, get).await? {
                        Some(found) => client.replace(key, &found.version, value, put).await,
                        None => client.create(key, value, put).await,
                    };
                    return written.map(outcome);
                }
                _ => {}
            }
        }
        let client = self.plain.as_deref();
        match operation.operation {
            LoadOperation::Get => read(client, connection, key, &self.get).await,
            LoadOperation::Put if self.puts_add => {
                let added = connection.add(key, 1, Expires::Never, &self.put).await;
                added.map(|_counter| OperationOutcome::Done)
            }
            LoadOperation::Put | LoadOperation::Insert => {
                write(client, connection, key, &operation.value, &self.put).await
            }
            LoadOperation::ReadModifyWrite => {
                read(client, connection, key, &self.get).await?;
                write(client, connection, key, &operation.value, &self.put).await
            }
            LoadOperation::Delete => {
                let deleted = match client {
                    Some(client) => client.delete(key, &self.put).await,
                    None => connection.delete(key, &self.put).await,
                };
                deleted.map(|_written| OperationOutcome::Done)
            }
        }
    }
}

fn failed(error: &ClientError) -> OperationOutcome {
    let detail = error.to_string();
    let took = Duration::ZERO;
    OperationOutcome::Failed(OperationFailure { kind: kind(error), detail, took })
}

fn batched(result: BatchResult) -> OperationOutcome {
    let kind = match result.status {
        204 => return OperationOutcome::Done,
        _ if result.is_indeterminate => OperationFailure::INDETERMINATE.to_owned(),
        status => format!("status {status}"),
    };
    let detail = result.detail.unwrap_or_default();
    let took = Duration::ZERO;
    OperationOutcome::Failed(OperationFailure { kind, detail, took })
}

fn outcome(written: Conditional) -> OperationOutcome {
    match written {
        Conditional::Written(_) => OperationOutcome::Done,
        _ => OperationOutcome::Failed(OperationFailure {
            kind: "refused".to_owned(),
            detail: "the condition failed".to_owned(),
            took: Duration::ZERO,
        }),
    }
}

async fn read(
    client: Option<&Client>,
    connection: &mut Connection,
    key: &[u8],
    options: &GetOptions,
) -> Result<OperationOutcome, ClientError> {
    let found = match client {
        Some(client) => client.get(key, options).await?,
        None => connection.get(key, options).await?,
    };
    Ok(if found.is_some() { OperationOutcome::Done } else { OperationOutcome::Absent })
}

async fn write(
    client: Option<&Client>,
    connection: &mut Connection,
    key: &[u8],
    value: &Bytes,
    options: &PutOptions,
) -> Result<OperationOutcome, ClientError> {
    let written = match client {
        Some(client) => client.put(key, value.clone(), options).await,
        None => connection.put(key, value.clone(), options).await,
    };
    written.map(|_written| OperationOutcome::Done)
}

/// The kind of an error in the report.
fn kind(error: &ClientError) -> String {
    match error {
        ClientError::Indeterminate { .. } => OperationFailure::INDETERMINATE.to_owned(),
        ClientError::Lacking { .. } => "lacking".to_owned(),
        ClientError::Rejected { .. } => "rejected".to_owned(),
        ClientError::Unavailable { .. } => "unavailable".to_owned(),
        ClientError::TimedOut { .. } => "timed out".to_owned(),
        ClientError::TooLarge { .. } => "status 413".to_owned(),
        ClientError::BadKey(_) => "bad key".to_owned(),
        ClientError::BadRequest { status, .. } => format!("status {status}"),
        ClientError::BadAnswer { .. } => "bad answer".to_owned(),
    }
}
