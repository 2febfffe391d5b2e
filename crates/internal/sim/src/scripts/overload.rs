//! One token sends far more than a node can serve.

use std::time::Duration;

use quorate_node::{Command, ReadCommand, Refusal, Reply, WriteCommand, internal::Sender};
use quorate_record::Key;

use super::Scripted;
use crate::Deadline;

/// A round trip takes longer than the target latency, so the limit drops to this minimum.
const SLOTS: usize = 8;
const ROUND_TRIP_MS: u64 = 100;

/// The requests of another token all succeed, without waiting behind the queue.
pub(crate) fn one_token_floods_a_node(cluster: &mut Scripted) {
    cluster.world.config.limits.min_admitted = SLOTS;
    let target_latency = Duration::from_millis(ROUND_TRIP_MS / 3);
    cluster.configure(&quorate_node::NodeOptions {
        max_in_flight: 8 * SLOTS,
        target_latency,
        ..Default::default()
    });
    cluster.begin(3, 0);
    let key = |name: String| Key::new(name).expect("a short key");
    let mut flood = Vec::new();
    let mut light = None;
    for round in 0..60 {
        for peer in [1, 2] {
            cluster.world.clog(0, peer, Duration::from_millis(ROUND_TRIP_MS / 2));
        }
        for number in 0..5 * SLOTS {
            let read = ReadCommand::new(key(format!("flood{round}-{number}")));
            flood.push(submit(cluster, "flood", 8, Command::Read(read)));
        }
        cluster.world.run_for(Duration::from_millis(ROUND_TRIP_MS / 4));
        if round % 3 == 0 {
            let write = WriteCommand::new(key(format!("light{round}")), Some("value".into()));
            light = Some(submit(cluster, "light", 2, Command::Write(write)));
        } else if let Some(request) = light.take_if(|_| round % 3 == 2) {
            // One round trip has passed.
            let reply = cluster.world.take_result(request).map(|it| it.reply);
            if !matches!(reply, Some(Ok(Reply::Written(_)))) {
                cluster.world.breaks(format!(
                    "[available] another token's load causes {reply:?} in round {round}"
                ));
            }
        }
        cluster.world.run_for(Duration::from_millis(ROUND_TRIP_MS / 4));
    }
    let sent = flood.len();
    flood.retain(|it| cluster.reply_to(*it) == Some(Refusal::Overloaded.into()));
    assert!(flood.len() > sent / 10, "the node is not overloaded");
}

/// Submits a command whose timeout allows this many round trips.
fn submit(cluster: &mut Scripted, token: &str, round_trips: u64, mut command: Command) -> u64 {
    let timeout = Duration::from_millis(round_trips * ROUND_TRIP_MS);
    command.options_mut().expect("it has options").timeout = Some(timeout);
    cluster.world.submit_as(
        Sender::with_token(token.as_bytes()),
        0,
        command,
        Deadline::after(timeout),
    )
}
