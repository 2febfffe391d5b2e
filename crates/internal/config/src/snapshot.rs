//! A copy of `nodes.json`, with which a node rereads its token files without applying later edits of that file.

use std::path::{Path, PathBuf};

use quorate_runtime::Access;
use serde_json::Value;

use super::{
    ClusterConfig, ConfigErrors, Overrides,
    load::{self, Purpose},
};

/// The fields of a configuration file at one time.
#[derive(PartialEq, Eq)]
pub struct ConfigSnapshot {
    path: PathBuf,
    fields: Value,
}

impl ConfigSnapshot {
    /// Reads a file. Returns `None` if it is not a JSON object, or if it is a pipe, which can be read only once.
    #[must_use]
    pub fn take(path: &Path) -> Option<Self> {
        let fields = path.is_file().then(|| load::fields(path))?.ok()?;
        Some(Self { path: path.to_owned(), fields: fields.into() })
    }

    /// The files with tokens and secrets that the configuration refers to.
    #[must_use]
    pub fn token_files(&self) -> Vec<PathBuf> {
        let lists = ["client_tokens", "monitoring_tokens", "operator_tokens"].into_iter();
        let tokens = lists.filter_map(|name| self.fields[name].as_array()).flatten();
        let names = tokens.map(|it| &it["file"]).chain([&self.fields["cluster_secret_file"]]);
        names.filter_map(Value::as_str).map(|name| self.directory().join(name)).collect()
    }

    /// Loads the configuration with the current contents of those files, for a node whose credentials are `current`.
    ///
    /// # Errors
    /// [`ConfigErrors`] lists the files that cannot be used.
    pub fn load(
        &self,
        overrides: &Overrides,
        is_joining: bool,
        current: &Access,
    ) -> Result<ClusterConfig, ConfigErrors> {
        let purpose = if is_joining { Purpose::Joining } else { Purpose::of_node(overrides) };
        let text = self.fields.to_string();
        let source = self.path.display().to_string();
        let loaded = load::read(&text, &source, self.directory(), purpose, Some(current));
        let mut config = loaded.map_err(|mut errors| {
            // The positions are those in `text`, and not in the file.
            errors.problems.iter_mut().for_each(|problem| problem.place = None);
            errors
        })?;
        config.apply(overrides)?;
        Ok(config)
    }

    fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new(""))
    }
}
