use std::env;

/// Reports that a test is skipped because a tool is not installed.
///
/// # Panics
/// With `CI=true`: `.ci/run` installs every tool, so a missing one would silently disable the test.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(env::var_os("CI").is_none_or(|ci| ci != "true"), "cannot skip with CI=true: {reason}");
    eprintln!("skipped: {reason}");
}
