//! `export` and `import`, and the parts that `backup --all` shares with them.

mod decode;
mod export;
mod import;
mod input;
mod members;
mod output;
mod progress;

pub(crate) use export::{export, write_values};
pub(crate) use import::import;
pub(crate) use output::Output;
