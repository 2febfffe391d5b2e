//! `list`, and `delete --prefix`.

use std::{
    ffi::OsStr,
    io::{self, IsTerminal},
    os::unix::ffi::OsStrExt,
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use quorate_client::{BatchItem, Client, GetOptions, KeyStream, ListedKey, PutOptions};
use quorate_record::{Key, Version};
use quorate_transfer::LEDGER_PREFIX;

use crate::{
    args::{DeleteArgs, ListArgs},
    data::requested_quorums,
    database::Database,
    doubt::Doubt,
    escape,
    nodes::{Nodes, block_on},
    terminal::{note, reads_yes, write},
};

/// The maximum number of items in a batch request.
const DELETED_AT_ONCE: usize = 256;
/// The number of keys that `list` prints at a time. It is below the limit of a batch, because values that do not fit
/// into the batch's response are read twice.
const LISTED_AT_ONCE: usize = 64;
/// The timeout for reading values, of which one response may contain 8 MiB.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs `quorate list`: prints the keys with a prefix.
pub(crate) fn list(args: &ListArgs) -> Result<ExitCode> {
    let nodes = Nodes::for_clients(&args.client)?;
    let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
    let format = Format::new(args, io::stdout().is_terminal());
    block_on(async {
        let mut keys = nodes.client.list(prefix).allow_incomplete();
        loop {
            let mut chunk = Vec::new();
            while chunk.len() < LISTED_AT_ONCE
                && let Some(key) = keys.next().await
            {
                chunk.push(nodes.explain(key).await?);
            }
            if chunk.is_empty() {
                break;
            }
            let is_open = if args.values {
                print_values(&nodes, &chunk, format).await?
            } else {
                let lines = chunk.iter().flat_map(|it| format.line(&it.key, &it.version, None));
                write(&lines.collect::<Vec<_>>())?
            };
            if !is_open {
                return Ok(ExitCode::SUCCESS);
            }
        }
        ensure_complete(&keys)?;
        Ok(ExitCode::SUCCESS)
    })
}

/// Reads and prints the values of `keys`, skipping keys that have been deleted since they were listed. Returns whether
/// stdout is still open.
async fn print_values(nodes: &Nodes, keys: &[ListedKey], format: Format) -> Result<bool> {
    let timeout = Some(READ_TIMEOUT);
    let items = keys.iter().map(|listed| BatchItem::get(listed.key.as_bytes()));
    let results = nodes.client.batch(items, &PutOptions { timeout, ..PutOptions::default() }).await;
    let results = nodes.explain(results).await.context("cannot read the values")?;
    for (ListedKey { key, version, .. }, result) in keys.iter().zip(results) {
        let found = match (result.status, result.version.zip(result.value)) {
            (200, Some((version, value))) => Some((version, Some(value))),
            (404, _) => None,
            // The value did not fit into the response, or the read failed. A single read is retried at other nodes.
            _ => {
                let options = GetOptions { timeout, ..GetOptions::default() };
                match nodes.client.get(key.as_bytes(), &options).await {
                    Err(error) if error.is_large_collection() => {
                        let name = escape::bytes(key.as_bytes());
                        note(&format!(
                            "{name} is a large Redis collection; its value is omitted\n"
                        ));
                        Some((*version, None))
                    }
                    found => {
                        let found = nodes.explain(found).await;
                        let found = found.with_context(|| format!("get {key}"))?;
                        found.map(|it| (it.version, Some(it.value)))
                    }
                }
            }
        };
        if let Some((version, value)) = found
            && !write(&format.line(key, &version, value.as_deref()))?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The output format of `list`.
#[derive(Clone, Copy)]
struct Format {
    db: Database,
    has_versions: bool,
    is_escaped: bool,
    terminator: u8,
}

impl Format {
    fn new(args: &ListArgs, is_terminal: bool) -> Self {
        Self {
            db: args.db.unwrap_or_default(),
            has_versions: args.versions,
            // A terminal interprets control characters, and values often contain tabs and newlines.
            is_escaped: is_terminal || (args.values && !args.null),
            terminator: if args.null { 0 } else { b'\n' },
        }
    }

    fn line(self, key: &Key, version: &Version, value: Option<&[u8]>) -> Vec<u8> {
        let field = |bytes: &[u8]| {
            if self.is_escaped { escape::bytes(bytes).into_bytes() } else { bytes.to_vec() }
        };
        let mut line = field(self.db.name_of(key.as_bytes()));
        let version = self.has_versions.then(|| version.to_string().into_bytes());
        for column in version.into_iter().chain(value.map(field)) {
            line.push(b'\t');
            line.extend(column);
        }
        line.push(self.terminator);
        line
    }
}

/// Runs `quorate delete --prefix`: counts the matching keys, asks for confirmation, and deletes them.
pub(crate) fn delete(prefix: &OsStr, args: &DeleteArgs) -> Result<ExitCode> {
    let quorums = requested_quorums(args.consistency, args.r, args.w)?;
    // Without --yes, the question shows how many keys that is.
    if args.yes && args.db.unwrap_or_default().name_of(prefix.as_bytes()).is_empty() {
        args.accept.check(Doubt::AllKeys, "the prefix is empty, so all keys would be deleted")?;
    }
    let nodes = Nodes::for_clients(&args.client)?;
    block_on(async {
        // The first address selects the zone of local quorums, so it must stay first.
        let mut nodes = if quorums.local { nodes } else { nodes.of_one_cluster(None).await? };
        nodes.client = nodes.client.with_quorums(quorums);
        let mut listed = nodes.client.list(prefix.as_bytes()).allow_incomplete();
        let mut keys = Vec::new();
        while let Some(key) = listed.next().await {
            keys.push(nodes.explain(key).await?.key);
        }
        ensure_complete(&listed).context("nothing was deleted")?;
        let shown =
            OsStr::from_bytes(args.db.unwrap_or_default().name_of(prefix.as_bytes())).display();
        if keys.is_empty() {
            note(&format!("no key begins with {shown:?}\n"));
            if prefix.is_empty() && args.yes {
                forget_imports(&nodes.client).await?;
            }
            return Ok(ExitCode::SUCCESS);
        }
        if !args.yes && !agrees(&format!("delete {} keys that begin with {shown:?}?", keys.len()))?
        {
            note("nothing was deleted\n");
            return Ok(ExitCode::FAILURE);
        }
        let mut deleted = 0;
        for some in keys.chunks(DELETED_AT_ONCE) {
            let items = some.iter().map(|key| BatchItem::delete(key.as_bytes()));
            let outcome = delete_all(&nodes.client, items).await;
            outcome
                .with_context(|| format!("only {deleted} of {} keys were deleted", keys.len()))?;
            deleted += some.len();
        }
        if prefix.is_empty() {
            forget_imports(&nodes.client).await?;
        }
        note(&format!("deleted {deleted} keys\n"));
        Ok(ExitCode::SUCCESS)
    })
}

/// Deletes the import ledger, which lists hide. Otherwise an import into the emptied cluster would skip every key that an
/// earlier import has written. The Redis databases 1 to 15 have not been emptied, and keep their markers and start times.
async fn forget_imports(client: &Client) -> Result<()> {
    let mut listed = client.list(LEDGER_PREFIX.as_bytes());
    let mut items = Vec::new();
    while let Some(key) = listed.next().await {
        let key = key?.key;
        let marked = key.as_bytes()[LEDGER_PREFIX.len()..].strip_prefix(b"redis/");
        let marked = marked.map(|it| it.strip_prefix(b"started/").unwrap_or(it));
        if !matches!(marked, Some([b'1'..=b'9', ..])) {
            items.push(BatchItem::delete(key.as_bytes()));
        }
    }
    for some in items.chunks(DELETED_AT_ONCE) {
        delete_all(client, some.iter().cloned()).await?;
    }
    ensure_complete(&listed)
}

async fn delete_all(client: &Client, items: impl Iterator<Item = BatchItem>) -> Result<()> {
    for result in client.batch(items, &PutOptions::default()).await? {
        let why = result.detail.unwrap_or_default();
        ensure!(result.status == 204, "cannot delete a key: {} {why}", result.status);
    }
    Ok(())
}

fn ensure_complete(keys: &KeyStream<'_>) -> Result<()> {
    if !keys.is_complete() {
        let silent: Vec<&str> = keys.unreached().collect();
        bail!("the list may be incomplete: no response from {}", silent.join(", "));
    }
    if keys.unresolved_locks() > 0 {
        bail!(
            "the list may be incomplete: keys are locked by transactions whose journals cannot be read"
        );
    }
    Ok(())
}

/// Asks a yes/no question on the terminal. Fails if stdin is not a terminal.
fn agrees(question: &str) -> Result<bool> {
    ensure!(io::stdin().is_terminal(), "{question} Add --yes to confirm");
    note(&format!("{question} [y/N] "));
    reads_yes()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};

    fn line(options: &[&str], is_terminal: bool, key: &[u8]) -> Vec<u8> {
        let cli = Cli::try_parse_from([&["quorate", "list"], options].concat()).unwrap();
        let Command::List(args) = cli.command else { panic!("{cli:?}") };
        let key = Key::new(key.to_vec());
        let version = "0000000000000001-n1.1".parse();
        let value = args.values.then_some(&b"1\n2"[..]);
        Format::new(&args, is_terminal).line(&key.unwrap(), &version.unwrap(), value)
    }

    #[test]
    fn a_terminal_gets_whole_keys_as_text_without_control_characters() {
        let key = "猫".repeat(300);
        assert_eq!(line(&[], true, key.as_bytes()), format!("{key}\n").as_bytes());
        assert_eq!(line(&[], true, b"\x1b[2J\xff"), b"\\x1b[2J\\xff\n");
        assert_eq!(line(&["--values", "-0"], true, b"k"), b"k\t1\\n2\0");
    }

    #[test]
    fn a_pipe_gets_raw_bytes_except_in_lines_with_values() {
        assert_eq!(line(&[], false, b"\\\t\xff"), b"\\\t\xff\n");
        assert_eq!(line(&["--values", "-0"], false, b"\xff"), b"\xff\t1\n2\0");
        let expected = b"a\\tb\t0000000000000001-n1.1\t1\\n2\n";
        assert_eq!(line(&["--values", "--versions"], false, b"a\tb"), expected);
    }
}
