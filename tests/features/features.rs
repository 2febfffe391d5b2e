//! Cargo unifies the features of the packages that a command selects. `scripts/test` selects this one beside the package to
//! test, so that all tests share one build of each crate. Only its manifest matters, but a package needs a target.
