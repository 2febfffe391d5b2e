//! `ok-to-stop --pre-stop`: the wait of a node that will be stopped whatever the result, as in a Kubernetes `preStop` hook.
//!
//! Such a node looks healthy until its hook ends, so the hooks announce themselves in keys that expire. That lets them take
//! turns, and shows when the whole cluster is being stopped. It is best effort, because the cluster may have no quorum.

use std::{collections::BTreeMap, env, time::Duration};

use anyhow::Result;
use futures_util::future::join_all;
use quorate_client::{Client, Content, GetOptions, PutOptions};
use quorate_record::NodeId;
use quorate_transfer::{Retry, STOPPING_PREFIX};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    check,
    selection::Selection,
    survey::Survey,
    verdict::{Verdict, judge},
};
use crate::{
    Usage,
    args::{OkToStopArgs, OperatorArgs, TokenArgs},
    nodes::Nodes,
    times,
};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Waiting must look futile for this long, so that one lost response does not end it.
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);
/// Each check renews the announcement, and takes several seconds if a node hangs.
const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(20);

/// The state of one node's hook.
struct Hook {
    id: NodeId,
    since_ms: Option<u64>,
    /// The other hooks, by the id of their node. An entry stays while its key cannot be read.
    others: BTreeMap<String, Announcement>,
}

#[derive(Deserialize, Serialize)]
struct Announcement {
    /// The process that will be stopped. The announcement does not apply to its successor.
    instance: String,
    /// The Unix time of the hook's first announcement. The earliest hook goes first.
    since_ms: u64,
}

/// Repeats the check until it passes, until `patience` has run out, or until waiting cannot help.
pub(super) async fn wait(args: &OkToStopArgs, patience: Duration) -> Result<Verdict> {
    let mut hook = Hook { id: own_id(args)?, since_ms: None, others: BTreeMap::new() };
    let retry = Retry::start(patience, CHECK_EVERY);
    let mut futile_since = None;
    loop {
        let outcome = hook.check(&args.operator).await;
        let (is_final, is_futile) = match &outcome {
            Ok((verdict, reason)) => (verdict.is_ok(), reason.is_some()),
            // Not even the hook's own node responds, for example because the DNS names have been deleted.
            Err(error) => (error.is::<Usage>(), true),
        };
        futile_since = is_futile.then(|| futile_since.unwrap_or_else(Instant::now));
        let gives_up = futile_since.is_some_and(|since| since.elapsed() >= GIVE_UP_AFTER);
        if is_final || gives_up || retry.is_over() {
            let (mut verdict, reason) = outcome?;
            verdict
                .objections
                .extend(reason.map(|it| format!("waiting cannot help, because {it}")));
            return Ok(verdict);
        }
        retry.pause().await;
    }
}

/// Kubernetes does not expand variables in the command of a hook, and the image has no shell.
fn own_id(args: &OkToStopArgs) -> Result<NodeId, Usage> {
    let id = match (&args.ids[..], &args.host[..]) {
        ([id], []) => Some(*id),
        ([], []) => env::var("POD_NAME").ok().and_then(|name| name.parse().ok()),
        _ => None,
    };
    id.ok_or_else(|| Usage("--pre-stop needs one node id, as an argument or in POD_NAME".into()))
}

impl Hook {
    /// Judges the cluster without this node and those of earlier hooks. Also returns why waiting cannot help, if it cannot.
    async fn check(&mut self, args: &OperatorArgs) -> Result<(Verdict, Option<&'static str>)> {
        // The credentials may be renewed during the wait.
        let nodes = Nodes::for_operators(args)?;
        let client = Nodes::for_peers(args, &TokenArgs { token: None })?.0.client;
        let survey = Survey::take(&nodes, &Selection::new(&[self.id], &[])).await?;
        self.announce(&client, &survey).await;
        self.read_others(&client, &survey).await;

        let own = (self.since_ms.unwrap_or(u64::MAX), self.id.as_str());
        let earlier = self.others.iter().filter(|(id, it)| (it.since_ms, id.as_str()) < own);
        let ids: Vec<_> = earlier.filter_map(|(id, _)| id.parse().ok()).chain([self.id]).collect();
        let verdict = check(&nodes, &Selection::new(&ids, &[])).await?;
        let reason = if verdict.is_ok() { None } else { self.futility(&survey)? };
        Ok((verdict, reason))
    }

    async fn announce(&mut self, client: &Client, survey: &Survey) {
        let id = self.id.as_str();
        let Some(instance) = instance_of(survey, id).cloned() else { return };
        let now_ms = || times::now().timestamp().as_millisecond().unsigned_abs();
        let since_ms = *self.since_ms.get_or_insert_with(now_ms);
        let value = serde_json::json!(Announcement { instance, since_ms }).to_string();
        let content = Content::new(value).with_ttl(ANNOUNCEMENT_TTL);
        if let Err(error) = client.put(&key_of(id), content, &PutOptions::default()).await {
            tracing::debug!(%error, "cannot announce the stop");
        }
    }

    async fn read_others(&mut self, client: &Client, survey: &Survey) {
        let others = survey.members.keys().filter(|id| *id != self.id.as_str());
        let reads = others
            .map(|id| async move { (id, client.get(&key_of(id), &GetOptions::default()).await) });
        for (id, found) in join_all(reads).await {
            let Ok(found) = found else { continue };
            match found.and_then(|it| serde_json::from_slice(&it.value).ok()) {
                Some(announcement) => self.others.insert(id.clone(), announcement),
                None => self.others.remove(id),
            };
        }
        self.others.retain(|id, it| instance_of(survey, id) == Some(&it.instance));
    }

    fn futility(&self, survey: &Survey) -> Result<Option<&'static str>> {
        let own = self.id.as_str();
        let process = Selection::new(&[self.id], &[]).ids(survey)?;
        let process: Vec<_> = process.iter().map(String::as_str).collect();
        let announced = self.others.keys().filter_map(|id| id.parse().ok()).chain([self.id]);
        let stopping = Selection::new(&announced.collect::<Vec<_>>(), &[]).ids(survey)?;
        let mut ready = survey.members.iter().filter(|(_, member)| member.readiness.is_ok());
        Ok(if judge(survey, &process)?.has_no_spare {
            Some("the cluster can never spare this node")
        } else if survey.members.get(own).is_some_and(|member| member.readiness.is_err()) {
            Some("this node is not ready")
        } else if ready.all(|(id, _)| stopping.contains(id)) {
            Some("all other nodes are down or being stopped")
        } else {
            None
        })
    }
}

fn instance_of<'a>(survey: &'a Survey, id: &str) -> Option<&'a String> {
    survey.members.get(id)?.status.as_ref()?.instance.as_ref()
}

fn key_of(id: &str) -> Vec<u8> {
    [STOPPING_PREFIX, id.as_bytes()].concat()
}
