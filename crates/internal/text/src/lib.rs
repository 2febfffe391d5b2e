#![doc = include_str!("../README.md")]

mod decode;
#[cfg(feature = "pem")]
pub mod pem;

pub use decode::{NotText, decode};
