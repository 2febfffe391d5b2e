//! `quorate history`: the times that an archive can restore, or the versions of some keys.

use std::{
    io::{self, IsTerminal},
    ops::Range,
    process::ExitCode,
};

use anyhow::Result;
use quorate_record::Sibling;
use quorate_transfer::{KeyVersion, Selection, Span, each_version, siblings_to_json};
use serde_json::{Value, json};

use super::{OpenArchive, read_progress};
use crate::{
    Usage,
    args::HistoryArgs,
    database::Database,
    escape,
    terminal::{note, print, write},
    times::{self, Bound, Moment},
};

pub(crate) fn show(args: &HistoryArgs) -> Result<ExitCode> {
    let selection = match (&args.key, &args.prefix) {
        (Some(_), Some(_)) => return Err(Usage("name either a key or --prefix".into()).into()),
        (Some(key), None) => {
            Some(Selection { is_exact: true, ..Database::selection(args.db, key) })
        }
        (None, Some(prefix)) => Some(Database::selection(args.db, prefix)),
        (None, None) if args.from.is_some() || args.to.is_some() || args.db.is_some() => {
            return Err(Usage(
                "--from, --to and --db need a key or --prefix; --prefix '' selects all keys".into(),
            )
            .into());
        }
        (None, None) => None,
    };
    let mut archive = OpenArchive::open(&args.dir, &args.identity)?;
    let window_ms = window_ms(args, archive.latest_s())?;
    if args.verify || (selection.is_none() && archive.archive.is_small()) {
        archive.archive.verify(&mut read_progress())?;
        if args.verify && archive.archive.lacks_keys() {
            note(
                "encrypted files were only compared with their checksums; --identity also decrypts them\n",
            );
        }
    } else if selection.is_none() {
        note(
            "only the headers and sizes of the files were checked; --verify also reads their contents\n",
        );
    }
    match selection {
        Some(selection) => show_versions(&mut archive, &selection, &window_ms, args)?,
        None if args.json => print(escape::json(&format!("{}\n", spans_json(&archive))))?,
        None => print(spans_text(&archive.archive.spans()))?,
    }
    Ok(if archive.report_damage() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// The milliseconds that `--from` and `--to` select.
fn window_ms(args: &HistoryArgs, latest_s: Option<u64>) -> Result<Range<u64>, Usage> {
    let now = times::now();
    let cut_ms = |option, text: &Option<String>, bound| {
        let when = text.as_deref().map(|text| times::parse(option, text, bound, &now));
        let moment =
            when.transpose()?.and_then(|it| it.moment().or(latest_s.map(Moment::of_second)));
        moment.into_iter().for_each(|it| note(&format!("{option} is {}\n", it.describe(&now))));
        Ok(moment.map(Moment::cut_ms))
    };
    let from_ms = cut_ms("--from", &args.from, Bound::Start)?;
    let to_ms = cut_ms("--to", &args.to, Bound::End)?;
    if from_ms.zip(to_ms).is_some_and(|(from_ms, to_ms)| from_ms >= to_ms) {
        return Err(Usage("--from must be earlier than --to".into()));
    }
    Ok(from_ms.unwrap_or(0)..to_ms.unwrap_or(u64::MAX))
}

fn spans_text(spans: &[Span]) -> String {
    let now = times::now();
    let has_one_cluster = spans.iter().all(|span| span.cluster == spans[0].cluster);
    let line = |span: &Span| {
        let cluster = if has_one_cluster {
            String::new()
        } else {
            format!(" of cluster {:016x}", span.cluster)
        };
        format!("{} to {}{cluster}\n", times::show(span.from_s), times::describe(span.to_s, &now))
    };
    match spans {
        [] => "No time can be restored yet.\n".to_owned(),
        _ => {
            format!("These times can be restored:\n{}", spans.iter().map(line).collect::<String>())
        }
    }
}

fn spans_json(archive: &OpenArchive) -> Value {
    let span = |Span { from_s, to_s, cluster }| {
        json!({
            "from": from_s,
            "to": to_s,
            "from_time": times::show(from_s),
            "to_time": times::show(to_s),
            "cluster_id": format!("{cluster:016x}"),
        })
    };
    json!({
        "restorable": archive.archive.spans().into_iter().map(span).collect::<Vec<_>>(),
        "bytes": archive.archive.size_bytes(),
        "damaged": archive.archive.damages().iter().map(ToString::to_string).collect::<Vec<_>>(),
    })
}

fn show_versions(
    archive: &mut OpenArchive,
    selection: &Selection,
    window_ms: &Range<u64>,
    args: &HistoryArgs,
) -> Result<()> {
    let mut count = 0_u64;
    let mut outcome = Ok(true);
    // The progress line would get in between the versions.
    let mut progress = read_progress();
    let shows_progress = !io::stdout().is_terminal();
    let mut progress = move |done| _ = shows_progress.then(|| progress(done));
    let times_s = window_ms.start / 1_000..=window_ms.end.saturating_sub(1) / 1_000;
    each_version(&mut archive.archive, selection, &times_s, &mut progress, |version| {
        if !window_ms.contains(&version.at_ms) {
            return true;
        }
        let key = args.db.unwrap_or_default().name_of(version.key.as_bytes());
        let text = if args.json {
            version_json(key, version)
        } else {
            version_text(key, version, selection)
        };
        count += 1;
        outcome = write(text.as_bytes());
        matches!(outcome, Ok(true))
    })?;
    drop(progress);
    if count == 0 {
        note("the archive has no such version\n");
    }
    outcome.map(drop)
}

/// One line for each value: the time, `put` or `delete`, the key unless there is only one, the value, any expiry,
/// and any transaction.
fn version_text(key: &[u8], version: &KeyVersion, selection: &Selection) -> String {
    let time = times::show_ms(version.at_ms);
    let key = if selection.is_exact { String::new() } else { format!("\t{}", escape::bytes(key)) };
    let verb = if version.values.len() > 1 { "sibling" } else { "put" };
    let commit = version.commit.map(|id| format!("\ttransaction {id}")).unwrap_or_default();
    let line = |it: &Sibling| {
        let expiry = it.expires_ms.map(|ms| format!("\texpires {}", times::show_ms(ms)));
        let value = match version.paged_collection() {
            Some((kind, size)) => {
                format!("({} of {} elements, {} bytes)", kind.name(), size.elements, size.bytes)
            }
            None => escape::bytes(&it.value),
        };
        format!("{time}\t{verb}{key}\t{value}{}{commit}\n", expiry.unwrap_or_default())
    };
    match &version.values[..] {
        [] => format!("{time}\tdelete{key}{commit}\n"),
        values => values.iter().map(line).collect(),
    }
}

fn version_json(key: &[u8], version: &KeyVersion) -> String {
    let mut values: Value =
        serde_json::from_str(&siblings_to_json(&version.values)).unwrap_or_default();
    let mut line = match version.values.len() {
        0 => json!({ "deleted": true }),
        1 => values[0].take(),
        _ => json!({ "siblings": values }),
    };
    if let Some(((_, size), fields)) = version.paged_collection().zip(line.as_object_mut()) {
        fields.retain(|name, _| !name.starts_with("value"));
        line["elements"] = size.elements.into();
        line["bytes"] = size.bytes.into();
    }
    let (field, key) = escape::key_field(key);
    line[field] = key.into();
    line["version"] = version.version.to_string().into();
    version.commit.into_iter().for_each(|id| line["transaction"] = id.to_string().into());
    line["time"] = times::show_ms(version.at_ms).into();
    line["unix_ms"] = version.at_ms.into();
    escape::json(&format!("{line}\n"))
}
