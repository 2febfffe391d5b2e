use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use quorate_storage::{
    RealFs,
    doctor::{Diagnosis, FileProblem, ReadOnlyFs, Salvaged, examine, salvage},
    fs::Fs,
    lock_dir_unchanged,
};
use serde_json::{Value, json};

use crate::{BAD_USAGE, args::DoctorArgs, log, terminal::print};

/// The findings of `quorate doctor`, and the directory and result of the repair, if there was one.
struct Report {
    data_dir: PathBuf,
    found: Diagnosis,
    repaired: Option<(PathBuf, Salvaged)>,
}

/// Runs `quorate doctor`. Exits with 1 if it finds problems, and with 2 if the check or repair could not run.
pub(crate) fn run(args: &DoctorArgs) -> ExitCode {
    let printed = report(args).and_then(|report| {
        let sound = report.found.problems.is_empty();
        let text = if args.json { format!("{:#}\n", report.to_json()) } else { report.to_text() };
        print(text)?;
        Ok(sound)
    });
    match printed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            log::say(&format!("quorate: {error:#}"));
            ExitCode::from(BAD_USAGE)
        }
    }
}

/// Describes the damaged files of a node backup. The text is empty if there are none.
pub(crate) fn damage_in_backup(backup_dir: &Path) -> Result<String> {
    let files: Arc<dyn Fs> = Arc::new(ReadOnlyFs);
    let problems = examine(&files, backup_dir, quorate_ring::token)?.problems;
    // A backup has no such file, so that no node can start in it.
    let damage = problems.iter().filter(|it| !it.file.ends_with("meta"));
    Ok(damage.map(problem_text).collect())
}

fn report(args: &DoctorArgs) -> Result<Report> {
    let data_dir = args.data_dir.clone();
    let new_dir = args.repair.clone().map(|named| named.unwrap_or_else(|| repaired(&data_dir)));
    if let Some(new_dir) = &new_dir {
        check_new(&data_dir, new_dir)?;
    }
    let _lock = lock_dir_unchanged(&data_dir)?;
    let files: Arc<dyn Fs> = Arc::new(ReadOnlyFs);
    let found = examine(&files, &data_dir, quorate_ring::token)?;
    let repaired = match new_dir {
        None => None,
        Some(new_dir) => {
            let real: Arc<dyn Fs> = Arc::new(RealFs);
            let token = quorate_ring::token;
            let salvaged = salvage(&files, &data_dir, &real, &new_dir, token, wall_ms())
                .with_context(|| format!("cannot salvage to {}", new_dir.display()))?;
            Some((new_dir, salvaged))
        }
    };
    Ok(Report { data_dir, found, repaired })
}

fn repaired(data_dir: &Path) -> PathBuf {
    // Remove any trailing slash.
    let mut name: OsString = data_dir.components().as_path().into();
    name.push(".repaired");
    name.into()
}

pub(crate) fn check_new(data_dir: &Path, new_dir: &Path) -> Result<()> {
    let is_empty = match fs::read_dir(new_dir) {
        // The root of a new ext4 file system has this directory.
        Ok(mut entries) => entries.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        Err(error) => return Err(error).with_context(|| format!("{}", new_dir.display())),
    };
    ensure!(is_empty, "{} is not empty; choose a new or empty directory", new_dir.display());
    let old = data_dir.canonicalize().with_context(|| format!("{}", data_dir.display()))?;
    let existing = new_dir.ancestors().find_map(|dir| {
        (if dir.as_os_str().is_empty() { Path::new(".") } else { dir }).canonicalize().ok()
    });
    let is_inside = existing.is_some_and(|dir| dir.starts_with(&old));
    ensure!(
        !is_inside,
        "{} is inside the source directory, which must not be changed; choose another location",
        new_dir.display()
    );
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "a new incarnation is stamped with the current time")]
pub(crate) fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

impl Report {
    fn to_json(&self) -> Value {
        let Diagnosis { meta, files, records, keys, hints, problems } = &self.found;
        json!({
            "data_dir": text(&self.data_dir),
            "node": meta.map(|meta| meta.node.as_str().to_owned()),
            "cluster": meta.map(|meta| format!("{:016x}", meta.cluster)),
            "files": files,
            "records": records,
            "keys": keys,
            "hints": hints,
            "problems": problems.iter().map(problem_json).collect::<Vec<_>>(),
            "repaired": self.repaired.as_ref().map(|(dir, salvaged)| json!({
                "dir": text(dir),
                "records": salvaged.records,
                "keys": salvaged.keys,
                "hints": salvaged.hints,
                "can_start": salvaged.meta.is_some(),
            })),
        })
    }

    fn to_text(&self) -> String {
        let Diagnosis { meta, files, records, keys, hints, problems } = &self.found;
        let whose = meta.map_or("unknown node".to_owned(), |meta| format!("node {}", meta.node));
        let mut out = format!(
            "{}: {whose}, {files} files, {records} records in the log, {keys} keys, {hints} hints\n",
            self.data_dir.display()
        );
        for problem in problems {
            out += &problem_text(problem);
        }
        out += &match problems.len() {
            0 => "No problems found.\n".to_owned(),
            1 => "\n1 problem found.\n".to_owned(),
            count => format!("\n{count} problems found.\n"),
        };
        if let Some((dir, salvaged)) = &self.repaired {
            let Salvaged { records, keys, hints, meta } = salvaged;
            out += &format!(
                "Salvaged {records} records of {keys} keys and {hints} hints to {}.\n",
                dir.display()
            );
            out += if meta.is_some() {
                "Start the node with that directory as its --data-dir. The other replicas must restore the data \
                 that could not be read; until then, treat the node as if it had lost its disk.\n"
            } else {
                "The `meta` file could not be read, and a node cannot start without it. Copy a good one into that directory.\n"
            };
        }
        out
    }
}

fn problem_text(problem: &FileProblem) -> String {
    let FileProblem { file, offset, bytes, what, meaning, advice } = problem;
    let place = match (offset, bytes) {
        (None, _) => String::new(),
        (Some(offset), None) => format!(" at byte {offset}"),
        (Some(offset), Some(bytes)) => format!(" at byte {offset}, {bytes} bytes"),
    };
    format!("\n{}{place}\n  {what}\n  meaning: {meaning}\n  to do: {advice}\n", file.display())
}

fn problem_json(problem: &FileProblem) -> Value {
    let FileProblem { file, offset, bytes, what, meaning, advice } = problem;
    json!({
        "file": text(file), "offset": offset, "bytes": bytes,
        "what": what, "meaning": meaning, "advice": advice,
    })
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
