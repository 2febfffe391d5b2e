//! Epochs and votes, by the public interface alone.

mod changes;
mod explored;
mod formats;
mod groups;
mod owners;
mod restores;
mod world;
