//! The report of a run.

use std::{
    collections::BTreeMap,
    fmt, fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::Kind;

/// The time after the last fault within which the replicas must become equal.
const EQUAL_WITHIN: Duration = Duration::from_secs(30);

/// The time within which a node that lost data must recover.
pub(crate) const RECOVERED_WITHIN: Duration = Duration::from_mins(2);

/// The minimum success rate, in percent, among the requests that the faults allowed to succeed.
const MIN_AVAILABLE: f64 = 99.0;

/// The maximum number of violations and of failed requests in the printed report. The report file lists all of them.
const SHOWN: usize = 10;

/// The success rate of the requests that the faults allowed to succeed: their coordinator was up, and could reach a
/// majority of nodes and enough replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Availability {
    /// The number of requests that the faults allowed to succeed.
    pub requests: u64,
    /// The number of those requests that succeeded.
    pub succeeded: u64,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The kind of faults.
    pub kind: Kind,
    /// The seed.
    pub seed: u64,
    /// The duration of the faults.
    pub time: Duration,
    /// The number of faults by name.
    pub counts: BTreeMap<&'static str, u64>,
    /// The number of requests by outcome.
    pub outcomes: BTreeMap<&'static str, u64>,
    /// The success rate of the requests that the faults allowed to succeed.
    pub available: Availability,
    /// The requests that failed although the faults allowed them to succeed, with the reasons.
    pub missed: Vec<String>,
    /// The time from the last fault until all replicas were equal; `None` if they did not become equal.
    pub equal_after: Option<Duration>,
    /// The time from the last fault until all hints were delivered; `None` if some were left.
    pub hintless_after: Option<Duration>,
    /// The longest time that a node took to recover lost data; `None` if no node lost any.
    pub longest_recovery: Option<Duration>,
    /// The violated guarantees.
    pub violations: Vec<String>,
    /// For each key with a violation: all requests, and the record on each node.
    pub tables: Vec<String>,
    /// The fault events, each with its time in microseconds since the start.
    pub log: Vec<(u64, String)>,
    /// The log of each node.
    pub node_logs: Vec<(String, String)>,
}

impl Availability {
    /// The success rate in percent; 100 if there were no requests.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "a run has fewer than 2^53 requests")]
    pub fn percent(self) -> f64 {
        if self.requests == 0 {
            100.0
        } else {
            100.0 * self.succeeded as f64 / self.requests as f64
        }
    }
}

impl Report {
    /// Whether no guarantee was violated, and the replicas became equal.
    #[must_use]
    pub fn is_correct(&self) -> bool {
        self.violations.is_empty() && self.equal_after.is_some()
    }

    /// Whether the run is correct, and availability and recovery times are within their limits.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.is_correct()
            && self.is_available()
            && self.is_equal_in_time()
            && self.is_recovered_in_time()
    }

    /// The number of violations by checker.
    fn violation_counts(&self) -> BTreeMap<&str, u64> {
        let mut counts = BTreeMap::new();
        for what in &self.violations {
            let name = what.strip_prefix('[').and_then(|rest| rest.split(']').next());
            *counts.entry(name.unwrap_or("other")).or_default() += 1;
        }
        counts
    }

    fn is_available(&self) -> bool {
        self.available.percent() >= MIN_AVAILABLE
    }

    fn is_equal_in_time(&self) -> bool {
        self.equal_after.is_some_and(|after| after <= EQUAL_WITHIN)
    }

    fn is_recovered_in_time(&self) -> bool {
        self.longest_recovery.is_none_or(|took| took <= RECOVERED_WITHIN)
    }

    /// Writes the report, the history and the node logs to files in `folder`. Returns the path of the report.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn write(&self, folder: &Path) -> io::Result<PathBuf> {
        fs::create_dir_all(folder)?;
        let name = format!("{}-{}", self.kind, self.seed);
        for (node, log) in &self.node_logs {
            fs::write(folder.join(format!("{name}-{node}.log")), log)?;
        }
        let mut text = format!("{self}\n");
        text.extend(self.violations.iter().map(|what| format!("{what}\n")));
        text.extend(self.tables.iter().map(|table| format!("\n{table}")));
        text += "\nfaults\n";
        text.extend(self.log.iter().map(|(at_us, what)| format!("{at_us:>12} µs  {what}\n")));
        text += "\nfailed, although they could succeed\n";
        text.extend(self.missed.iter().map(|what| format!("{what}\n")));
        let path = folder.join(format!("{name}.txt"));
        fs::write(&path, text)?;
        Ok(path)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |counts: &BTreeMap<&str, u64>| {
            let each = counts.iter().map(|(name, count)| format!("{count} {name}"));
            each.collect::<Vec<_>>().join(", ")
        };
        let verdict = |ok| if ok { "ok" } else { "MISSED" };
        let after = |after: Option<Duration>| match after {
            Some(after) => format!("{:.1} s after the last fault", after.as_secs_f64()),
            None => "never".to_owned(),
        };
        writeln!(f, "{}: {} s, seed {}", self.kind, self.time.as_secs(), self.seed)?;
        writeln!(f, "  faults      {}", list(&self.counts))?;
        writeln!(f, "  requests    {}", list(&self.outcomes))?;
        let Availability { requests, .. } = self.available;
        writeln!(
            f,
            "  available   {:.2} % of the {requests} that could succeed (>= {MIN_AVAILABLE} %)  {}",
            self.available.percent(),
            verdict(self.is_available())
        )?;
        writeln!(
            f,
            "  equal       {} (<= {} s)  {}",
            after(self.equal_after),
            EQUAL_WITHIN.as_secs(),
            verdict(self.is_equal_in_time())
        )?;
        if let Some(took) = self.longest_recovery {
            writeln!(
                f,
                "  recovered   {:.1} s after a loss of data, at the latest (<= {} s)  {}",
                took.as_secs_f64(),
                RECOVERED_WITHIN.as_secs(),
                verdict(self.is_recovered_in_time())
            )?;
        }
        writeln!(f, "  hints gone  {}", after(self.hintless_after))?;
        match self.violations.len() {
            0 => write!(f, "  guarantees  kept")?,
            count => write!(
                f,
                "  guarantees  VIOLATED {count} times: {}",
                list(&self.violation_counts())
            )?,
        }
        for what in self.violations.iter().take(SHOWN) {
            write!(f, "\n    {what}")?;
        }
        if !self.is_available() {
            for what in self.missed.iter().take(SHOWN) {
                write!(f, "\n    failed: {what}")?;
            }
        }
        Ok(())
    }
}
