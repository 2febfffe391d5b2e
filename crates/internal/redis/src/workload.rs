//! The origin of slow work, by which a node shares its worker threads.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use crate::{Command, Family};

/// Identifies a client's token. All nodes use the same number for it.
pub type TokenId = u32;

/// The client and the script that a job runs for. The default stands for work without a script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Workload {
    /// The token of the client, if the job has a script.
    pub token: Option<TokenId>,
    /// A hash of the script's text.
    pub script: Option<u64>,
}

impl Workload {
    /// The workload of the first script among `commands`.
    pub fn of<'a>(commands: impl IntoIterator<Item = &'a Command>) -> Self {
        let script = commands.into_iter().find(|it| it.spec().family() == Family::Script);
        script.map(|it| Self::of_script(it.token, &it.args()[1])).unwrap_or_default()
    }

    /// The workload of compiling or running a script.
    #[must_use]
    pub fn of_script(token: Option<TokenId>, body: &[u8]) -> Self {
        Self { token, script: Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(body)) }
    }
}
