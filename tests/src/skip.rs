use std::env;

/// Reports that a test is skipped because a tool is not installed.
///
/// # Panics
/// If `CI=true`. In CI, `.ci/run` installs every tool, and a missing one must not silently disable
/// a test.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(env::var_os("CI").is_none_or(|ci| ci != "true"), "cannot skip with CI=true: {reason}");
    eprintln!("skipped: {reason}");
}

/// The path of an earlier release's binary, or `None` if the test must be skipped.
///
/// That is no failure with `CI=true`, because a plain `cargo test` has no such binary. `.ci/run` fails if it cannot build one.
#[must_use]
pub fn earlier_release() -> Option<String> {
    let path = env::var("QUORATE_EARLIER_BIN").ok();
    if path.is_none() {
        eprintln!("skipped: QUORATE_EARLIER_BIN is not set; see scripts/upgrade");
    }
    path
}
