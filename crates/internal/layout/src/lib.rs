#![doc = include_str!("../README.md")]

mod codec;
mod epoch;
mod epochs;
mod grouping;
mod layout;
mod message;
mod placement;
mod restore;
mod state;
mod suspension;
mod vote;

pub use codec::EpochDecodeError;
pub use epoch::Epoch;
pub use epochs::{
    ChangeError, EpochAction, EpochEvent, Epochs, Joining, LayoutChange, RestoreWait,
};
pub use grouping::{Grouping, GroupingError, initial_groups};
pub use layout::{Layout, LayoutError, LayoutNode, MAX_ADDR_BYTES};
pub use message::{ChangeProgress, EpochAnswer, Letter, Question};
pub use placement::{Placement, gained, lacks_data};
pub use restore::Restore;
pub use state::EpochState;
pub use suspension::Suspension;
pub use vote::{Ballot, Vote};
