use std::{
    sync::{
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc,
    },
    thread,
};

use anyhow::{Context, Result};
use quorate_planted::Bug;
use quorate_simulator::bugs::{FoundBug, hunt, hunt_in_profile, known};

use crate::args::BugHunt;

/// The distance between the first seeds of the independent searches for one bug.
const STRIDE: u64 = 100_000;

/// Searches for each planted bug, and prints which checks found it and after how many seeds. Returns whether all were
/// found.
pub(crate) fn run(options: &BugHunt) -> Result<bool> {
    let bugs = match options.names.as_slice() {
        [] => Bug::ALL.to_vec(),
        names => names.iter().map(|name| named(name)).collect::<Result<_>>()?,
    };
    println!("{:<28} {:>6} {:>6}  {:<8} found by", "bug", "first", "median", "profile");
    Ok(search(&bugs, options.jobs.get(), |bug| look_for(bug, options)))
}

/// Prints each bug with a seed that finds it. Returns whether all were found.
pub(crate) fn print_seeds() -> bool {
    search(Bug::ALL, 2, |bug| {
        let (profile, recorded) = known(bug);
        match hunt(bug, &profile, [recorded].into_iter().chain(0..2_000)) {
            Some(found) => (format!("{bug} {}", found.seed), true),
            None => (format!("{bug} NOT FOUND"), false),
        }
    })
}

/// Calls `look_for` with each bug on several threads, and prints its lines. Returns whether it has found all bugs.
fn search(bugs: &[Bug], jobs: u8, look_for: impl Fn(Bug) -> (String, bool) + Sync) -> bool {
    // A panic in the code under test counts as finding the bug, so suppress its message.
    std::panic::set_hook(Box::new(|_| {}));
    let next = AtomicUsize::new(0);
    let all_found = AtomicBool::new(true);
    let (sender, lines) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..jobs {
            let sender = sender.clone();
            let next = &next;
            let look_for = &look_for;
            let all_found = &all_found;
            scope.spawn(move || {
                while let Some(&bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let (line, found) = look_for(bug);
                    all_found.fetch_and(found, Ordering::Relaxed);
                    if sender.send(line).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        lines.into_iter().for_each(|line| println!("{line}"));
    });
    all_found.into_inner()
}

fn named(name: &str) -> Result<Bug> {
    let names: Vec<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
    Bug::from_name(name).with_context(|| format!("no bug is called {name}; {}", names.join(", ")))
}

/// Searches for one bug. Returns its row of the table, and whether every independent search found it.
fn look_for(bug: Bug, options: &BugHunt) -> (String, bool) {
    let profile = options.profile.clone().unwrap_or_else(|| known(bug).0);
    let starts = (0..u64::from(options.starts.get())).map(|start| options.from + start * STRIDE);
    let hunt = if options.profile.is_some() { hunt_in_profile } else { hunt };
    let hunts = starts.map(|start| hunt(bug, &profile, start..start + options.seeds));
    let hunts: Vec<Option<FoundBug>> = hunts.collect();
    let mut tried: Vec<u64> =
        hunts.iter().map(|hunt| hunt.as_ref().map_or(u64::MAX, |found| found.tried)).collect();
    tried.sort_unstable();
    let name = bug.name();
    let line = match (&hunts[0], tried[tried.len() / 2]) {
        (Some(FoundBug { seed, by, what, .. }), median) if median < u64::MAX => {
            let by: Vec<&str> = by.iter().map(String::as_str).collect();
            let what: String = what.chars().take(100).collect();
            let by = by.join(", ");
            format!("{name:<28} {seed:>6} {median:>6}  {:<8} {by}: {what}", profile.name)
        }
        _ => format!("{name:<28} NOT FOUND within {} seeds of {}", options.seeds, profile.name),
    };
    (line, hunts.iter().all(Option::is_some))
}
