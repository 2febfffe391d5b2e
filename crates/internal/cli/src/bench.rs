use std::{fs, io, path::Path, process::ExitCode};

use anyhow::{Context, Result};
use quorate_client::ClientOptions;
use quorate_load::{
    LoadError, LoadProgress, LoadReport, Mix, Pace, Plan, Requests, RunOptions, Workload, Writes,
};
use tokio::{runtime, signal::unix::SignalKind};

use crate::{
    Usage,
    args::{BenchArgs, BenchMix, NodeArgs},
    data::check_local,
    files,
    nodes::{ConfigFile, authority_of, client_addrs, token},
    signals::signal,
    terminal::{can_rewrite_lines, is_dumb, note, print},
    tls::{self, Speaking},
};

/// Runs `quorate bench`.
pub(crate) fn run(args: &BenchArgs) -> Result<ExitCode> {
    files::raise_limit();
    let plan = plan(args)?;
    let shows_progress = args.progress || (!args.quiet && can_rewrite_lines(&io::stderr()));
    let on_progress = |progress: &LoadProgress| {
        if shows_progress {
            note(&if is_dumb() {
                format!("{}\n", progress.line())
            } else {
                // Return to the start of the line, and erase what remains of the previous text.
                format!("\r{}\x1b[K", progress.line())
            });
        }
    };
    let stop = async {
        // If the signal handler cannot be installed, run to completion.
        match signal(SignalKind::interrupt()) {
            Ok(mut interrupted) => _ = interrupted.recv().await,
            Err(_) => std::future::pending().await,
        }
    };
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome =
        runtime.block_on(quorate_load::run_with(&plan, options(args)?, stop, on_progress));
    if shows_progress && !is_dumb() {
        note("\r\x1b[K");
    }
    let report = outcome.map_err(|error| match error {
        LoadError::Plan(_) | LoadError::Address(_) => Usage(error.to_string()).into(),
        error => anyhow::Error::from(error),
    })?;
    write_out(args, &report)?;
    // A run in which no operation succeeded measured nothing, so it counts as a failure.
    let is_nothing = report.total.done == 0 && report.total.per_second == 0.0;
    let is_wrong = report.sum.is_some_and(|sum| !sum.is_correct);
    Ok(if is_nothing || is_wrong { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn options(args: &BenchArgs) -> Result<RunOptions, Usage> {
    let writes = match args.conditions {
        _ if args.mix == BenchMix::Add => Writes::Adds,
        true => Writes::Conditional,
        false => Writes::Plain,
    };
    let mut options = RunOptions { writes, ..RunOptions::default() };
    let is_global = writes != Writes::Plain || args.r.or(args.w).is_some();
    check_local(args.consistency, is_global, "--r, --w, --conditions or --mix add")?;
    options.routes_to_owners = args.route_to_owners;
    options.local_quorums = args.consistency.is_some_and(|it| it.local);
    options.plain = args.consistency.is_some_and(|it| it.plain);
    Ok(options)
}

fn plan(args: &BenchArgs) -> Result<Plan> {
    let pace = match args.rate {
        None => Pace::Closed,
        Some(rate) => {
            let arrivals = args.arrivals;
            let max_outstanding = args.max_outstanding;
            Pace::Open { rate, arrivals, max_outstanding }
        }
    };
    let token = token(&args.token)?;
    let config = config(args)?;
    let node = tls::deciding(args.nodes.iter().map(String::as_str))?;
    let speaking = Speaking { node, ca: args.authority.ca.as_deref(), own: None };
    let client =
        ClientOptions { token, ..speaking.options(config.as_ref().map(|file| &file.config))? };
    let plan = Plan {
        nodes: nodes(args, config.as_ref()),
        workload: Workload {
            mix: match args.mix {
                BenchMix::Standard(mix) => mix,
                BenchMix::Add => Mix::Put,
            },
            distribution: args.distribution,
            keys: args.keys,
            key_prefix: args.key_prefix.clone(),
            value_bytes: args.value_bytes.clone(),
            seed: args.seed,
        },
        pace,
        connections: args.connections,
        load: args.load,
        warm_up: args.warm_up,
        duration: args.secs,
        requests: Requests {
            r: args.r,
            w: args.w,
            consistency: args.consistency.and_then(|it| it.consistency),
            timeout: args.timeout,
            client,
        },
    };
    plan.check().map_err(|error| Usage(error.to_string()))?;
    Ok(plan)
}

/// Loads the file given with `--config`. Without that option, loads the default configuration unless `--nodes` is
/// given.
fn config(args: &BenchArgs) -> Result<Option<ConfigFile>> {
    if args.nodes.is_empty() {
        let authority = args.authority.clone();
        return ConfigFile::find(&NodeArgs { node: None, config: args.config.clone(), authority });
    }
    Ok(args.config.as_ref().map(|path| ConfigFile::load(path, true)).transpose()?)
}

/// Returns the addresses from `--nodes`, or else from the configuration, or else those of the default local cluster.
fn nodes(args: &BenchArgs, config: Option<&ConfigFile>) -> Vec<String> {
    if args.nodes.is_empty() {
        return client_addrs(config);
    }
    args.nodes.iter().map(|node| authority_of(node).to_owned()).collect()
}

/// Writes the report in every requested format, even if one of them fails. The table goes to stdout unless the JSON
/// does.
fn write_out(args: &BenchArgs, report: &LoadReport) -> Result<()> {
    let json_file = args.json.as_deref().filter(|path| path.as_os_str() != "-");
    let is_json = args.json.is_some() && json_file.is_none();
    let text = if is_json { report.to_json() } else { report.to_table() };
    let shown = print(text);
    let html = args.html.as_ref().map_or(Ok(()), |path| write_file(path, &report.to_html()));
    let json = json_file.map_or(Ok(()), |path| write_file(path, &report.to_json()));
    shown.and(html).and(json)
}

fn write_file(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| path.display().to_string())
}
