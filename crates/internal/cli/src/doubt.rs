//! Doubts about data, each of which stops a command unless the user accepts it by name.

use clap::{Args, ValueEnum};

/// A reason to suspect that a command would lose data, leak it or write wrong values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Doubt {
    /// A backup does not match its checksum.
    EditedBackup,
    /// A file with a name such as `*.age` is not encrypted.
    NotEncrypted,
    /// A copy to or from Redis would drop or replace data.
    LossyCopy,
    /// An export would replace keys of a Redis server.
    ExistingKeys,
    /// A node backup does not name its cluster.
    UnknownCluster,
    /// A node that is declared lost still responds.
    RunningNode,
    /// Unfinished transactions could change keys after an import has restored them.
    UnfinishedTransactions,
    /// Records of a mini-dynamo data directory are unreadable.
    DamagedSource,
    /// A node's data was already damaged when it was backed up.
    DamagedBackup,
    /// An archive has a gap before its latest second, in which nodes may have lost data.
    ArchiveGap,
    /// Writes are dated just before --from, but may have been made after it.
    UncertainStart,
    /// The prefix of a delete is empty, as it is if a variable of a script is unset.
    AllKeys,
    /// An input has no content, as after a failed download.
    EmptyInput,
}

/// The doubts that the user has accepted.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct AcceptArgs {
    /// Continue despite this doubt about the data. Can be repeated. --yes accepts none.
    #[arg(long, value_name = "DOUBT", value_delimiter = ',')]
    accept: Vec<Doubt>,
}

impl AcceptArgs {
    pub(crate) fn accepts(&self, doubt: Doubt) -> bool {
        self.accept.contains(&doubt)
    }

    /// Fails with `problem` and the option that overrides it, unless the user has accepted `doubt`.
    pub(crate) fn check(&self, doubt: Doubt, problem: &str) -> anyhow::Result<()> {
        let value = doubt.to_possible_value().expect("no doubt is hidden");
        anyhow::ensure!(
            self.accepts(doubt),
            "{problem}; to continue anyway, add --accept {}",
            value.get_name()
        );
        Ok(())
    }
}
