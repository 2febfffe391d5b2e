use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit on open files to the hard limit. Each connection uses a file descriptor, and a shell's
/// default limit is often lower than a node's connection limit.
///
/// The low default exists only to protect `select`, which this binary does not use.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current == maximum {
        return tracing::debug!(
            open_files = current,
            "the open file limit is already at its maximum"
        );
    }
    match setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        Ok(()) => tracing::info!(from = current, to = maximum, "raised the open file limit"),
        Err(error) => {
            tracing::warn!(%error, open_files = current, "cannot raise the open file limit")
        }
    }
}
