//! The commands that are left out on purpose.

use crate::{Reply, error};

/// A Redis feature that Quorate does not offer.
pub(crate) struct Feature {
    pub(crate) name: &'static str,
    pub(crate) alternative: &'static str,
    /// The names of its commands, separated by spaces.
    pub(crate) commands: &'static str,
}

pub(crate) const FEATURES: [Feature; 2] = [
    Feature {
        name: "functions",
        alternative: "use EVAL or EVALSHA",
        commands: "function fcall fcall_ro",
    },
    Feature {
        name: "Redis Cluster, Sentinel or Redis replication",
        alternative: "connect to any node as to a standalone server",
        commands: "cluster asking readonly readwrite migrate sentinel failover replicaof slaveof \
                   sync psync replconf",
    },
];

/// The commands that a standalone Redis rejects too. Clients such as `redis-cli --bigkeys` continue only after its exact error.
const CLUSTER_COMMANDS: [&str; 4] = ["cluster", "asking", "readonly", "readwrite"];

/// The error for a command that is left out on purpose; `None` for any other name.
pub(crate) fn reply(name: &[u8]) -> Option<Reply> {
    if CLUSTER_COMMANDS.iter().any(|it| it.as_bytes().eq_ignore_ascii_case(name)) {
        return Some(error::fixed("ERR This instance has cluster support disabled"));
    }
    FEATURES.iter().find_map(|Feature { name: feature, alternative, commands }| {
        let command = commands.split(' ').find(|it| it.as_bytes().eq_ignore_ascii_case(name))?;
        Some(error::formatted(format!(
            "ERR unsupported command '{command}': Quorate does not support {feature}; {alternative}"
        )))
    })
}
