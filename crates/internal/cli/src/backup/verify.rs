//! `quorate backup --verify`: proves without a cluster that an archive or a backup file can be restored.

use std::{io, path::Path, process::ExitCode};

use anyhow::{Context, Result, bail, ensure};
use quorate_transfer::{
    Entries, Identities, InputFile, Integrity, Rehearsed, Retention, Span, decrypted,
    detect_encryption, has_age_suffix, is_url, rehearse_ends, verify_checksum,
};

use crate::{
    Usage,
    args::BackupArgs,
    history::{OpenArchive, read_progress},
    terminal::{note, print},
    times,
};

pub(super) fn run(args: &BackupArgs) -> Result<ExitCode> {
    if args.all || args.follow || args.unfollow {
        return Err(
            Usage("--verify cannot be combined with --all, --follow or --unfollow".into()).into()
        );
    }
    let path = &*args.name;
    // Some stores show a prefix as an empty object.
    let is_object = || matches!(InputFile::open(path), Ok(InputFile::Object { bytes: 1.., .. }));
    if if is_url(path) { !is_object() } else { path.is_dir() } {
        verify_directory(args)
    } else {
        verify_backup(path, &Identities::load(&args.identity)?)
    }
}

/// Verifies an archive, or each backup of `--all --keep`.
fn verify_directory(args: &BackupArgs) -> Result<ExitCode> {
    let path = &*args.name;
    let backups =
        Retention::backups_at(path).with_context(|| format!("cannot read {}", path.display()))?;
    if backups.is_empty() {
        return verify_archive(OpenArchive::open(path, &args.identity)?, path);
    }
    let identities = Identities::load(&args.identity)?;
    let mut failed = 0;
    for error in backups.iter().filter_map(|it| verify_backup(it, &identities).err()) {
        note(&format!("{error:#}\n"));
        failed += 1;
    }
    ensure!(failed == 0, "{failed} of {} backups have failed the check", backups.len());
    Ok(ExitCode::SUCCESS)
}

/// Reads every file, and then restores the last second of each cluster.
fn verify_archive(mut open: OpenArchive, path: &Path) -> Result<ExitCode> {
    let shown = path.display();
    ensure!(
        !open.archive.lacks_keys(),
        "{shown} is encrypted; name the file with the private key in --identity"
    );
    let verified = open.archive.verify(&mut read_progress());
    open.explain(verified)?;
    ensure!(
        open.archive.damages().is_empty(),
        "{shown} is damaged; `quorate history` lists the times that it can still restore"
    );
    let rehearsed = rehearse_ends(&mut open.archive, &mut read_progress());
    let rehearsed = open.explain(rehearsed)?;
    let spans = open.archive.spans();
    let now = times::now();
    ensure!(
        !spans.is_empty(),
        "{shown} cannot restore any time, because its follower has not completed a base; a new follower logs \"the archive is complete up to\" when it has"
    );
    for Rehearsed { cluster, at_s, keys } in rehearsed {
        print(format!(
            "restored {keys} keys of cluster {cluster:016x} as of {}\n",
            times::describe(at_s, &now)
        ))?;
    }
    ensure!(open.archive.damages().is_empty(), "{shown} is damaged");
    let span = |it: &Span| format!("{} to {}\n", times::show(it.from_s), times::show(it.to_s));
    print(format!(
        "All files are intact, and these times can be restored:\n{}",
        spans.iter().map(span).collect::<String>()
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn verify_backup(path: &Path, identities: &Identities) -> Result<ExitCode> {
    let mut by_label = Integrity::Unchecked;
    let (name, input): (_, Box<dyn io::Read>) = match path.to_str() {
        Some("-") => ("stdin".to_owned(), Box::new(io::stdin().lock())),
        _ => {
            by_label = verify_checksum(path)?;
            (path.display().to_string(), InputFile::open(path)?.reader()?)
        }
    };
    let cannot_read = || format!("cannot read {name}");
    let (is_encrypted, input) = detect_encryption(input).with_context(cannot_read)?;
    ensure!(is_encrypted || !has_age_suffix(path), "{name} is not encrypted, despite its name");
    if !is_encrypted && !identities.is_empty() {
        note(&format!("warning: {name} is not encrypted\n"));
    }
    let input = decrypted(input, identities).with_context(cannot_read)?;
    let mut entries = Entries::new(input, &name)?;
    let mut values = 0_u64;
    let mut partial = Vec::new();
    while let Some(entry) = entries.read()? {
        values += 1;
        partial.extend(entry.is_partial().then_some(entry.key));
    }
    quorate_transfer::TransferError::check_lost_pages(&partial).context(name.clone())?;
    ensure!(
        entries.has_backup(),
        "{name} is not a file of `quorate backup --all`, so nothing shows that it is complete"
    );
    match (entries.integrity(), by_label) {
        (Integrity::Edited, _) | (_, Integrity::Edited) => {
            bail!("{name} does not match its checksum, so it was edited or is damaged")
        }
        (Integrity::Unchecked, Integrity::Unchecked) if !is_encrypted => {
            note(&format!(
                "warning: {name} has no checksum, so a changed value would go unnoticed\n"
            ));
        }
        _ => {}
    }
    print(format!("{name} is complete, and has {values} values\n"))?;
    Ok(ExitCode::SUCCESS)
}
