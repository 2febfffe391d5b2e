use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::OnceLock,
};

/// The root directory of the workspace.
///
/// # Panics
/// If this crate's directory has no parent.
#[must_use]
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("this crate has a workspace")
}

/// The path of the `quorate` binary: `QUORATE_BIN` if that is set, or else the one in Cargo's
/// target directory. `cargo test --workspace` and `just test` build it, but `cargo test --package` does not.
///
/// # Panics
/// If it has not been built.
pub fn program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| match env::var_os("QUORATE_BIN") {
        Some(path) => path.into(),
        None => built(),
    })
}

fn built() -> PathBuf {
    let test = env::current_exe().expect("a test program has a path");
    let folder = test.parent().expect("a file has a folder");
    // Cargo puts binaries in `<target>/<profile>`, and each test in an `out` directory four levels below that.
    let profile = if folder.ends_with("out") { folder.ancestors().nth(4) } else { Some(folder) };
    let profile = profile.expect("tests are in <target>/<profile>/build/<package>/<hash>/out");
    let program = profile.join("quorate");
    assert!(program.exists(), "{} is missing: use `just test cluster`", program.display());
    program
}

/// The exit code and output of a finished process.
#[derive(Clone, Debug)]
pub struct Finished {
    /// The exit code; `None` if the process was killed by a signal.
    pub code: Option<i32>,
    /// The output on stdout.
    pub stdout: String,
    /// The output on stderr.
    pub stderr: String,
}

/// Runs `quorate` with these arguments in the workspace root, and waits for it to exit.
///
/// # Panics
/// If it cannot be started.
#[must_use]
pub fn run(args: &[&str]) -> Finished {
    run_in(root(), args, &[])
}

/// Runs `quorate` in the directory `folder` with extra environment variables, and waits for it to
/// exit.
///
/// # Panics
/// If it cannot be started.
#[must_use]
pub fn run_in(folder: &Path, args: &[&str], env: &[(&str, &str)]) -> Finished {
    let mut command = Command::new(program());
    let words = args.iter().copied().chain(env.iter().map(|(_, value)| *value));
    command.envs(crate::separate::config_for(words).map(|path| ("QUORATE_CONFIG", path)));
    command.args(args).current_dir(folder).envs(env.iter().copied()).stdin(Stdio::null());
    command.output().expect("quorate starts").into()
}

/// Whether the test is allowed to create a private mount namespace.
///
/// # Panics
/// If `unshare` is not installed and `CI=true`; see [`skip`](crate::skip).
#[must_use]
pub fn can_mount() -> bool {
    let mut command = Command::new("unshare");
    command.args(["--mount", "true"]).stdin(Stdio::null()).stderr(Stdio::null());
    let status = command.status();
    if status.is_err() && cfg!(target_os = "linux") {
        crate::skip("unshare is not installed");
    }
    status.is_ok_and(|status| status.success())
}

impl From<Output> for Finished {
    fn from(output: Output) -> Self {
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        Self {
            code: output.status.code(),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        }
    }
}
