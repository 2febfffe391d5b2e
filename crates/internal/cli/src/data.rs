use std::{
    ffi::{OsStr, OsString},
    io::{self, IsTerminal, Read},
    os::unix::ffi::{OsStrExt, OsStringExt},
    process::ExitCode,
};

use anyhow::{Context, Result, bail};
use quorate_client::{
    Conditional, Content, FoundContent, GetOptions, Match, PutOptions, Quorums, Replicas, Written,
};
use quorate_record::{Key, MAX_VALUE_BYTES};
use quorate_transfer::Entry;

use crate::{
    Usage,
    args::{ClientArgs, DeleteArgs, KeyArgs, PutArgs},
    escape,
    nodes::{Nodes, block_on},
    siblings,
    terminal::{note, print},
};

/// Stores a value.
pub(crate) fn put(args: PutArgs) -> Result<ExitCode> {
    check_local(args.consistency, args.if_absent || args.if_match.is_some(), "a condition")?;
    let key = key(&args.key)?;
    let value = match args.value {
        Some(value) if value != "-" => value.into_vec(),
        _ => read_stdin()?,
    };
    let nodes =
        connect(&args.client, args.consistency, args.r, args.w)?.with_retries(&args.retries);
    let mut value = Content::new(value);
    if let Some(ttl) = args.ttl {
        value = value.with_ttl(ttl);
    }
    if let Some(media_type) = args.media_type {
        value = value.with_type(media_type);
    }
    let wait_for_owners = args.wait_owners;
    let timeout = args.timeout;
    let options = PutOptions { wait_for_owners, timeout, ..PutOptions::default() };
    let bytes = key.as_bytes();
    let client = &nodes.client;
    let call = async {
        let outcome = match (args.if_match, &args.context) {
            (Some(Match::Version(version)), _) => {
                client.replace(bytes, &version, value, &options).await
            }
            (Some(_), _) => client.create(bytes, value, &options).await,
            (_, Some(context)) => client
                .put_with_context(bytes, context, value, &options)
                .await
                .map(Conditional::Written),
            _ if args.if_absent => client.create(bytes, value, &options).await,
            _ => client.put(bytes, value, &options).await.map(Conditional::Written),
        };
        match nodes.explain(outcome).await? {
            Conditional::Refused { current: Some(version) } if args.if_absent => {
                bail!("the key already exists, with the version {version}")
            }
            outcome => done(outcome),
        }
    };
    let written = block_on(call).with_context(|| format!("put {key}"))?;
    show(args.verbose, &written);
    Ok(ExitCode::SUCCESS)
}

/// Prints a value.
pub(crate) fn get(args: &KeyArgs) -> Result<ExitCode> {
    let key = key(&args.key)?;
    let nodes = connect(&args.client, args.consistency, args.r, args.w)?;
    if args.siblings {
        return block_on(siblings::get(&nodes, &key, args)).with_context(|| format!("get {key}"));
    }
    let options = GetOptions::default();
    let call = async {
        let Some(wait) = args.wait else {
            return nodes.explain(nodes.client.get_content(key.as_bytes(), &options).await).await;
        };
        let known = args.if_none_match.as_ref();
        nodes.explain(nodes.wait_for_content(key.as_bytes(), known, wait).await).await
    };
    let found = block_on(call).with_context(|| format!("get {key}"))?;
    let Some(FoundContent { found, expires_ms, media_type, sibling_count, .. }) = found else {
        return Ok(ExitCode::FAILURE);
    };
    show(args.verbose, &Written { version: found.version, receipt: found.receipt });
    if sibling_count > 1 {
        note(&format!(
            "this is the newest of {sibling_count} values; --siblings prints all of them\n"
        ));
    }
    if args.json {
        let mut entry = Entry::new(key, Some(found.value), found.version.timestamp);
        entry.expires_ms = expires_ms;
        entry.media_type = media_type;
        print(escape::json(&String::from_utf8(entry.to_line(&found.version))?))?;
        return Ok(ExitCode::SUCCESS);
    }
    print(&found.value)?;
    if io::stdout().is_terminal() && !found.value.ends_with(b"\n") {
        print("\n")?; // so that the shell prompt starts on a new line
    }
    Ok(ExitCode::SUCCESS)
}

/// Deletes a value.
pub(crate) fn delete(args: &DeleteArgs) -> Result<ExitCode> {
    let key = key(args.key.as_deref().unwrap_or_default())?;
    check_local(args.consistency, args.if_match.is_some(), "a condition")?;
    let if_match = &args.if_match;
    let nodes =
        connect(&args.client, args.consistency, args.r, args.w)?.with_retries(&args.retries);
    let options = PutOptions::default();
    let bytes = key.as_bytes();
    let client = &nodes.client;
    let call = async {
        let outcome = match (if_match, &args.context) {
            (Some(version), _) => client.delete_if(bytes, version, &options).await,
            (_, Some(context)) => {
                client.delete_with_context(bytes, context, &options).await.map(Conditional::Written)
            }
            _ => client.delete(bytes, &options).await.map(Conditional::Written),
        };
        done(nodes.explain(outcome).await?)
    };
    let written = block_on(call).with_context(|| format!("delete {key}"))?;
    show(args.verbose, &written);
    Ok(ExitCode::SUCCESS)
}

/// Rejects `--consistency local` together with `options` that would override it.
pub(crate) fn check_local(
    consistency: Option<Quorums>,
    are_given: bool,
    options: &str,
) -> Result<(), Usage> {
    if are_given && consistency.is_some_and(|it| it.local) {
        return Err(Usage(format!("--consistency local cannot be combined with {options}")));
    }
    Ok(())
}

/// Creates a client that sends `--consistency`, `--r` and `--w` with every request. The node checks the combination.
pub(crate) fn connect(
    args: &ClientArgs,
    consistency: Option<Quorums>,
    r: Option<Replicas>,
    w: Option<Replicas>,
) -> Result<Nodes> {
    let quorums = requested_quorums(consistency, r, w)?;
    let mut nodes = Nodes::for_clients(args)?;
    nodes.client = nodes.client.with_quorums(quorums);
    Ok(nodes)
}

/// Combines `--consistency`, `--r` and `--w`.
pub(crate) fn requested_quorums(
    consistency: Option<Quorums>,
    r: Option<Replicas>,
    w: Option<Replicas>,
) -> Result<Quorums> {
    let mut quorums = consistency.unwrap_or_default();
    quorums.r = r;
    quorums.w = w;
    check_local(consistency, r.or(w).is_some(), "--r or --w")?;
    Ok(quorums)
}

/// Returns the result of a write, or an error if its condition failed.
pub(crate) fn done(outcome: Conditional) -> Result<Written> {
    match outcome {
        Conditional::Written(written) => Ok(written),
        Conditional::Refused { current: Some(version) } => {
            bail!("nothing has changed: the current value has the version {version}")
        }
        _ => bail!("nothing has changed: the key has no value"),
    }
}

/// With `--verbose`, prints the version and the receipt to stderr.
pub(crate) fn show(is_verbose: bool, Written { version, receipt }: &Written) {
    if is_verbose {
        note(&format!("version {version}, {receipt}\n"));
    }
}

pub(crate) fn key(text: &OsStr) -> Result<Key> {
    let bytes = text.as_bytes().to_vec();
    Key::new(bytes).map_err(|error| Usage(format!("KEY: {error}")).into())
}

/// Reads a value from stdin. Stops one byte past the size limit, which is enough for the value to be rejected as too
/// large.
pub(crate) fn read_stdin() -> Result<Vec<u8>> {
    let mut value = Vec::new();
    let most = MAX_VALUE_BYTES as u64 + 1;
    io::stdin().lock().take(most).read_to_end(&mut value).context("stdin")?;
    Ok(value)
}

impl PutArgs {
    /// Treats the `-v` in `put KEY -v` as the value, for compatibility with scripts that predate the option.
    pub(crate) fn with_value_like_an_option(mut self, line: &[OsString]) -> Self {
        let is_value = |pair: &[OsString]| pair[0] == self.key && pair[1] == "-v";
        if self.value.is_none() && self.verbose && line.windows(2).any(is_value) {
            self.value = Some("-v".into());
            self.verbose = false;
        }
        self
    }
}
