mod allocator;
mod node_args;
mod notify;
mod reload;
mod threads;
mod watchdog;

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    thread,
};

use anyhow::{Context, Result, ensure};
use quorate_cli::{
    Candidate, Probe, ServeArgs, Usage, authority_of, block_on, client_as_node, raise_file_limit,
    stricter, usual_config,
};
use quorate_server::{
    Address, Ended, JoinError, JoinInfo, LiveAccess, RequiredAuth, ServeConfig, ServeError,
    config::{ClusterConfig, ClusterNode, Overrides, ValueError, addr_beside},
    http::Access,
    internal::{check_first_run, small_memory_limit},
    local::Local,
};
use quorate_storage::RealFs;
use tokio::sync::oneshot;

use self::{
    node_args::NodeArgs,
    reload::{Reload, TokenFiles, stop_asked, watch_certificates},
};
use crate::signals::Signals;

/// Runs `quorate serve`: runs its nodes until the process is signaled to stop.
pub(crate) fn run(args: &ServeArgs) -> Result<ExitCode> {
    let node_args = node_args::split(args)?;
    let source = ConfigSource {
        file: args.config.clone().or_else(usual_config),
        overrides: args.overrides.clone().into(),
        is_to_join: args.join.is_some(),
    };
    let signals = Signals::handle(node_args.len())?;
    if args.exit_with_stdin {
        signals.stop_with_stdin()?;
    }
    raise_file_limit();
    #[cfg(feature = "test-clock")]
    quorate_server::set_clock_offset_ms(args.test_clock_offset_ms);
    let nodes: Vec<_> = node_args.into_iter().map(|it| (it, TokenFiles::watch(&source))).collect();
    // Loaded once for all nodes, because the file, or one that it names, may be a pipe.
    let config = source.load()?;
    allocator::configure(small_memory_limit(&config, args.nodes_per_host, nodes.len()));
    match <[_; 1]>::try_from(nodes) {
        Ok([(node, tokens)]) => run_node(&node, &source, config, tokens, &signals)?,
        Err(nodes) => threads::run(nodes, &source, &config, &signals)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs one node, and restarts it whenever it needs a new incarnation.
fn run_node(
    args: &NodeArgs,
    source: &ConfigSource,
    mut config: ClusterConfig,
    mut tokens: TokenFiles,
    signals: &Signals,
) -> Result<()> {
    if args.new_cluster {
        let check = async { Ok(check_first_run(args.id, &config, &args.data_dir).await) };
        block_on(check)?.map_err(|error| {
            Usage(format!(
                "{error}, whose data is not in {}. Check that the disk is mounted. To rebuild the node from its peers, start it \
                 without --new-cluster (or QUORATE_NEW_CLUSTER)",
                args.data_dir.display()
            ))
        })?;
    }
    let ignores_new_cluster = args.new_cluster && !declare_new_cluster(&args.data_dir)?;
    watchdog::start(args, config.shutdown_delay, signals).context("cannot start a thread")?;
    loop {
        let access = LiveAccess::new(config.access.clone());
        let ended = serve(
            args,
            source,
            config.clone(),
            tokens,
            access.clone(),
            signals,
            ignores_new_cluster,
        )?;
        let may_restart = signals.may_restart();
        match ended {
            Ended::ToBeginAnew(why) if may_restart => {
                tracing::warn!("starts a new incarnation: {why}");
                tokens = TokenFiles::watch(source);
                // A role whose tokens were all revoked must stay closed.
                if source.is_pipe() {
                    config.access = Access::clone(&access.current())
                } else {
                    config = source.reload(&access.current())?
                }
            }
            Ended::ToBeginAnew(_) | Ended::Stopped => return Ok(()),
        }
    }
}

/// The sources of a node's configuration, kept so that it can be reloaded.
#[derive(Clone)]
struct ConfigSource {
    file: Option<PathBuf>,
    overrides: Overrides,
    is_to_join: bool,
}

impl ConfigSource {
    fn file(&self) -> &Path {
        self.file.as_deref().unwrap_or(Path::new("nodes.json"))
    }

    /// Whether the file can be read only once.
    fn is_pipe(&self) -> bool {
        self.file().metadata().is_ok_and(|it| !it.is_file())
    }

    fn load(&self) -> Result<ClusterConfig> {
        Ok(if self.is_to_join {
            ClusterConfig::load_to_join(self.file.as_deref(), &self.overrides)?
        } else {
            ClusterConfig::load_with(self.file(), &self.overrides)?
        })
    }

    /// Loads the configuration of a running node whose credentials are `current`.
    fn reload(&self, current: &Access) -> Result<ClusterConfig> {
        if self.is_to_join && self.file.is_none() {
            return self.load();
        }
        Ok(ClusterConfig::reload(self.file(), &self.overrides, self.is_to_join, current)?)
    }

    fn log_warnings(&self, config: &ClusterConfig) {
        for warning in &config.warnings {
            tracing::warn!("{}: {warning}", self.file().display());
        }
    }
}

fn has_data(args: &NodeArgs) -> bool {
    args.data_dir.join("meta").exists()
}

/// Records in an empty data directory that the cluster is new. Returns `false` if the directory already has data.
fn declare_new_cluster(data_dir: &Path) -> Result<bool> {
    let dir = data_dir.display();
    let declared = Local::declare_new_cluster(&RealFs, data_dir);
    let declared = declared.with_context(|| format!("cannot write to the data directory {dir}"))?;
    if !declared {
        tracing::warn!(
            "--new-cluster is ignored, because {dir} has data. Remove the option (or QUORATE_NEW_CLUSTER): \
             otherwise, if this node loses its disk, it will treat the cluster as new"
        );
    }
    Ok(declared)
}

/// Runs the node once: opens its files, serves requests, and closes them.
fn serve(
    args: &NodeArgs,
    source: &ConfigSource,
    config: ClusterConfig,
    tokens: TokenFiles,
    access: LiveAccess,
    signals: &Signals,
    ignores_new_cluster: bool,
) -> Result<Ended> {
    let file = source.file();
    source.log_warnings(&config);
    let id = args.id;
    let join_as = join_as(args, &config)?;
    let member = args.join.as_deref().map(authority_of);
    let join = member.map(|member| join_info(member, args, &config)).transpose()?.flatten();
    let mut known = config.clone();
    if let Some(join) = &join {
        join.complete(&mut known);
    }
    let own = own_node(&config, &known, file, join_as.as_ref(), args)?;
    let addr = args.listen.unwrap_or_else(|| own.listen_addr());
    config.check_addr(&addr.into()).map_err(|error| Usage(format!("--listen: {error}")))?;
    let beside = |option, text: &Option<String>| {
        let addr = text.as_ref().map(|text| addr_beside(&own.addr, text)).transpose();
        addr.map_err(|error| Usage(format!("{option}: {error}")))
    };
    let certificates = watch_certificates(&config, id);
    let tls = config.load_tls(id, file)?;
    let scheme = if tls.is_some() { "https" } else { "http" };
    let data_dir = args.data_dir.clone();
    let (required_auth, probe) = match cluster_auth(args, &known, join.as_ref())? {
        ClusterAuth::Reported(required) => (Some(required), None),
        ClusterAuth::NotNeeded => (None, None),
        ClusterAuth::Unknown(probe) => (None, Some(probe)),
    };
    let too_open = until_too_open(probe, access.clone(), tls.is_some());
    let reload = Reload {
        id,
        running: config.clone(),
        source: source.clone(),
        tls: tls.clone(),
        access: access.clone(),
        required_auth: required_auth
            .or_else(|| RequiredAuth::stored(&data_dir))
            .unwrap_or_default(),
        certificates,
        tokens,
    };
    let stop = stop_asked(signals.clone(), reload);
    let serving = signals.clone();
    let mut options = ServeConfig::new(config, id, data_dir);
    options.listen = Some(addr);
    options.join_as = join_as;
    options.peer_addr = beside("--peer-addr", &args.peer_addr)?;
    options.admin_addr = beside("--admin-addr", &args.admin_addr)?;
    options.client_addr = beside("--client-addr", &args.client_addr)?;
    options.redis_addr = beside("--redis-addr", &args.redis_addr)?;
    options.member = member.map(str::to_owned);
    options.join = join;
    options.required_auth = required_auth;
    options.tls = tls;
    options.access = Some(access);
    options.process = args.process.clone();
    options.threads = args.threads;
    options.config.nodes_per_host = args.nodes_per_host;
    options.ignores_new_cluster = ignores_new_cluster;
    let hurried = signals.clone();
    options.hurry = Box::pin(async move { hurried.hurried().await });
    options.on_listening = Box::new(move |addr| {
        if serving.serving() {
            notify::started();
        }
        announce(format!("{id} listening on {scheme}://{addr}\n"));
    });
    let (fail, mut failure) = oneshot::channel();
    let stop = async {
        tokio::select! {
            () = stop => {}
            error = too_open => drop(fail.send(error)),
        }
    };
    let ended = quorate_server::run(options, stop);
    if let Err(ServeError::Exposed(error)) = &ended {
        // Like any other invalid configuration, a restart does not correct it.
        return Err(Usage(format!("node {id}: {error}")).into());
    }
    failure
        .try_recv()
        .map_or(ended, |error| Err(error.into()))
        .with_context(|| format!("node {id}"))
}

/// Returns the address that this node advertises, if it is joining a cluster.
fn join_as(args: &NodeArgs, config: &ClusterConfig) -> Result<Option<Address>> {
    if args.join_as.is_some() || args.join.is_none() {
        return Ok(args.join_as.clone());
    }
    let listen = args.listen.filter(|addr| !addr.ip().is_unspecified() && addr.port() != 0);
    if listen.is_none() && config.node(args.id).is_some() {
        return Ok(None);
    }
    let what = "--join needs an address at which the other nodes can reach this one; add --listen IP:PORT or --join-as HOST:PORT";
    Ok(Some(listen.ok_or_else(|| Usage(what.into()))?.into()))
}

/// Returns the cluster information saved in the data directory, or else fetches it from `member` or a configured node.
fn join_info(member: &str, args: &NodeArgs, config: &ClusterConfig) -> Result<Option<JoinInfo>> {
    block_on(async {
        let mut info = JoinInfo::for_start(&args.data_dir, member, args.id, config).await;
        // That member may be down or may have left, together with the other nodes of its host.
        let others = config.nodes.iter().filter(|it| it.id != args.id);
        let mut others: Vec<_> = others.map(|it| it.operated_at().to_string()).collect();
        let host = member.rsplit_once(':').map(|it| it.0);
        others.sort_by_key(|addr| addr.rsplit_once(':').map(|it| it.0) == host);
        for other in others.iter().filter(|it| *it != member) {
            if matches!(info, Err(JoinError::Request { .. })) {
                let fetched = JoinInfo::fetch(other, args.id, config).await;
                info = fetched.map(Some).or(info);
            }
        }
        info.map_err(|error| match error {
            JoinError::Settings(_) => Usage(format!("--join: {error}")).into(),
            JoinError::Request { .. } => anyhow::Error::new(error).context(
                "--join must name a member that is up, because the data directory has no layout yet",
            ),
            _ => anyhow::Error::new(error).context("--join"),
        })
    })
}

/// The result of checking the cluster's authentication requirements at startup.
enum ClusterAuth {
    /// A member has responded.
    Reported(RequiredAuth),
    /// The node is a founder, or uses what it has stored.
    NotNeeded,
    /// No member responds, and nothing is stored.
    Unknown(Probe),
}

/// Finds out which callers the cluster authenticates, if this node joins it or has joined it.
fn cluster_auth(
    args: &NodeArgs,
    config: &ClusterConfig,
    join: Option<&JoinInfo>,
) -> Result<ClusterAuth> {
    let stored = RequiredAuth::stored(&args.data_dir);
    if args.join.is_none() && config.node(args.id).is_some() && stored.is_none() {
        return Ok(ClusterAuth::NotNeeded);
    }
    let member = args.join.as_deref().map(authority_of).map(|addr| (addr.into(), addr.into()));
    let founders = config.nodes.iter().filter(|node| node.id != args.id);
    let founders = founders.map(|node| (node.addr.to_string(), node.operated_at().to_string()));
    let candidates = member.into_iter().chain(founders);
    let candidates: Vec<_> =
        candidates.map(|(client_addr, admin_addr)| Candidate { client_addr, admin_addr }).collect();
    let Some(first) = candidates.first() else { return Ok(ClusterAuth::NotNeeded) };
    let first = args.join.as_ref().unwrap_or(&first.client_addr);
    let anonymous = Arc::new(client_as_node(first, args.id, config)?);
    let operators_if_unknown = stored.is_some_and(|stored| stored.operators);
    let probe = Probe { anonymous, candidates, operators_if_unknown };
    let found = block_on(async { Ok(probe.run().await) })?;
    let reported = join.and_then(JoinInfo::required_auth);
    if let Some(required) = found.into_iter().chain(reported).reduce(stricter) {
        return Ok(ClusterAuth::Reported(required));
    }
    if stored.is_some() {
        return Ok(ClusterAuth::NotNeeded);
    }
    ensure!(
        config.access.clients.is_some() || join.is_none() || has_data(args),
        "--join: cannot find out whether the cluster requires client tokens; upgrade the member, or make its \
         client address reachable from this node"
    );
    Ok(ClusterAuth::Unknown(probe))
}

/// Waits for the first response of a member. Completes only if the cluster requires more than this node, which must then stop.
async fn until_too_open(probe: Option<Probe>, access: LiveAccess, has_tls: bool) -> ValueError {
    if let Some(probe) = probe {
        tracing::warn!(
            "no member responds; this node checks the cluster's token settings as soon as one does"
        );
        if let Err(error) = probe.until_response().await.check(&access.current(), has_tls) {
            // Stopping may take `shutdown_delay_s`, so reject all clients now.
            let mut closed = Access::clone(&access.current());
            closed.clients = Some(Vec::new());
            let _ = access.replace(closed); // it fails only if the secrets differ
            return error;
        }
    }
    std::future::pending().await
}

/// Returns this node's entry, with its main address. `known` has the nodes that a member has reported.
fn own_node(
    config: &ClusterConfig,
    known: &ClusterConfig,
    file: &Path,
    join_as: Option<&Address>,
    args: &NodeArgs,
) -> Result<ClusterNode> {
    let id = args.id;
    let file = file.display();
    match (join_as, known.node(id)) {
        // A node with data may move. All pods of a StatefulSet have the same options, whether they are founders or join later.
        (Some(addr), Some(node)) if *addr != node.addr && !has_data(args) => {
            let what = format!(
                "{file} has {id} at {}; a new node at {addr} needs a new id. If {id} itself has moved, list it with the new address",
                node.addr
            );
            Err(Usage(what).into())
        }
        (Some(addr), _) => Ok(ClusterNode::new(id, addr.clone())),
        (None, _) => config.node(id).cloned().ok_or_else(|| {
            let listed: Vec<_> = config.nodes.iter().map(|node| node.id.as_str()).collect();
            let listed = listed.join(", ");
            Usage(format!(
                "{file} has no node {id}; it lists {listed}. To add a new node, use --join ADDR"
            ))
            .into()
        }),
    }
}

/// Prints the listening address to stdout. Uses a separate thread, so that a blocked pipe cannot stall the node.
fn announce(line: String) {
    let print = move || {
        let mut stdout = io::stdout().lock();
        drop(stdout.write_all(line.as_bytes()).and_then(|()| stdout.flush()));
    };
    drop(thread::Builder::new().name("announce".into()).spawn(print));
}
