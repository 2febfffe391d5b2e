#![doc = include_str!("../README.md")]

/// Names all variants of an enum, so that the simulator can check that it reaches each. A missing one does not compile.
#[macro_export]
macro_rules! name_variants {
    ($enum:ident: $($variant:ident),+ $(,)?) => {
        #[doc(hidden)]
        impl $enum {
            pub const VARIANTS: &'static [&'static str] =
                &[$(concat!(stringify!($enum), "::", stringify!($variant))),+];

            #[must_use]
            pub const fn variant(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => concat!(stringify!($enum), "::", stringify!($variant))),+
                }
            }
        }
    };
}

pub mod absent_deletes;
pub mod bounded_add;
pub mod cluster_id;
pub mod command;
pub mod delegation;
pub mod envelope;
pub mod facts;
pub mod history;
pub mod idempotency;
pub mod level;
pub mod lists;
pub mod operation;
pub mod options;
pub mod outcome;
pub mod peer;
pub mod pubsub;
pub mod read_batch;
pub mod redis_call;
pub mod reply;
pub mod roots;
pub mod siblings;
pub mod staging;
pub mod step;
#[cfg(test)]
mod testing;
pub mod trace;
pub mod transaction;
pub mod tree_keys;
pub mod usage;
pub mod watch;
pub mod watch_position;

pub use quorate_antientropy::{Cell, GroupSketch, Overview, Sketch};
pub use quorate_quorum::Condition;

pub use self::{
    absent_deletes::*, bounded_add::*, cluster_id::*, command::*, delegation::*, envelope::*,
    facts::*, history::*, idempotency::*, level::*, lists::*, operation::*, options::*, outcome::*,
    peer::*, pubsub::*, read_batch::*, redis_call::*, reply::*, roots::*, siblings::*, staging::*,
    step::*, trace::*, transaction::*, tree_keys::*, usage::*, watch::*, watch_position::*,
};
