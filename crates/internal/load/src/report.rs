use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;

use crate::{
    Arrivals, Distribution, Errors, LatencySummary, LoadOperation, Mix, Pace, Percentile, Plan,
    Second, SumCheck, html, table,
    tally::{OperationTally, Tally},
};

/// The name of the mix and of the operation in a run of adds.
const ADD: &str = "add";

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct LoadReport {
    /// The plan of the run.
    pub setup: Setup,
    /// The duration of the measurement, in seconds.
    pub measured_s: f64,
    /// Whether the run was stopped early.
    pub stopped: bool,
    /// The results by kind of operation.
    pub operations: BTreeMap<&'static str, OperationReport>,
    /// The results of all operations together.
    pub total: OperationReport,
    /// The number of open-loop operations that were shed (never sent), because too many others were
    /// outstanding.
    pub shed: u64,
    /// The number of open-loop operations that were still waiting for a connection when the run
    /// ended.
    pub not_begun: u64,
    /// The failed operations by kind of error.
    pub errors: BTreeMap<String, Errors>,
    /// The results for each second of the measurement.
    pub seconds: Vec<Second>,
    /// The latency-by-percentile curve over all operations.
    pub percentiles: Vec<Percentile>,
    /// For [`run_adds`](crate::run_adds), whether the counters have grown by the number of adds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sum: Option<SumCheck>,
}

/// The plan of a run, as part of its report.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Setup {
    /// The addresses of the nodes.
    pub nodes: Vec<String>,
    /// The mix of operations. A run of adds has [`Mix::Put`].
    #[serde(skip)]
    pub mix: Mix,
    /// The name of the mix, or `add` for a run of adds.
    #[serde(rename = "mix")]
    pub mix_name: String,
    /// The distribution of keys.
    pub distribution: Distribution,
    /// The initial number of keys.
    pub keys: u64,
    /// The minimum value size.
    pub min_value_bytes: usize,
    /// The maximum value size.
    pub max_value_bytes: usize,
    /// The number of connections.
    pub connections: usize,
    /// The target rate in operations per second; `None` for a closed loop.
    pub rate: Option<f64>,
    /// How operations are spaced over time; `None` for a closed loop.
    pub arrivals: Option<Arrivals>,
    /// The limit on outstanding operations; `None` for a closed loop.
    pub max_outstanding: Option<usize>,
    /// The duration of the warm-up, in seconds.
    pub warm_up_s: f64,
    /// The random seed from which the operations were generated.
    pub seed: u64,
    /// The requested consistency, if any.
    pub consistency: Option<String>,
    /// The requested read quorum, if any.
    pub r: Option<String>,
    /// The requested write quorum, if any.
    pub w: Option<String>,
}

/// The results of one kind of operation, or of all.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct OperationReport {
    /// The number of successful operations.
    pub done: u64,
    /// The number of failed operations.
    pub failed: u64,
    /// The number of successful reads of absent keys.
    pub absent: u64,
    /// Throughput: the operations per second that succeeded during the measurement, including those
    /// scheduled during the warm-up.
    pub per_second: f64,
    /// The latencies of successful operations, measured from the actual start in a closed loop and
    /// from the scheduled time in an open loop.
    pub latency: LatencySummary,
}

impl LoadReport {
    pub(crate) fn new(plan: &Plan, stopped: bool, tally: &mut Tally) -> Self {
        let measured = tally.measured();
        let mut total = None::<OperationTally>;
        for operation in tally.operations.values() {
            match &mut total {
                Some(total) => total.add(operation),
                None => total = Some(operation.clone()),
            }
        }
        let report = |tally: &OperationTally| OperationReport::new(tally, measured);
        let named = |(operation, tally): (&LoadOperation, _)| (operation.name(), report(tally));
        Self {
            setup: Setup::new(plan),
            measured_s: measured.as_secs_f64(),
            stopped,
            operations: tally.operations.iter().map(named).collect(),
            total: total.as_ref().map(report).unwrap_or_default(),
            shed: tally.shed,
            not_begun: tally.not_begun,
            errors: tally.errors(),
            seconds: tally.seconds(Duration::MAX).to_vec(),
            percentiles: total.map(|total| total.latencies.curve()).unwrap_or_default(),
            sum: None,
        }
    }

    /// Converts the report of a run whose puts were adds.
    pub(crate) fn into_adds(mut self, sum: SumCheck) -> Self {
        self.operations = self.operations.into_values().map(|adds| (ADD, adds)).collect();
        self.setup.mix_name = ADD.to_owned();
        self.sum = Some(sum);
        self
    }

    /// The report as JSON, with a trailing newline.
    #[must_use]
    pub fn to_json(&self) -> String {
        let json = serde_json::to_string_pretty(self);
        json.expect("a report can be serialised") + "\n"
    }

    /// The main results as a table.
    #[must_use]
    pub fn to_table(&self) -> String {
        table::of(self)
    }

    /// The report as a self-contained HTML page with charts and no scripts.
    #[must_use]
    pub fn to_html(&self) -> String {
        html::of(self)
    }
}

impl Setup {
    fn new(plan: &Plan) -> Self {
        let (rate, arrivals, max_outstanding) = match plan.pace {
            Pace::Closed => (None, None, None),
            Pace::Open { rate, arrivals, max_outstanding } => {
                (Some(rate), Some(arrivals), Some(max_outstanding))
            }
        };
        Self {
            nodes: plan.nodes.clone(),
            mix: plan.workload.mix,
            mix_name: plan.workload.mix.to_string(),
            distribution: plan.workload.distribution(),
            keys: plan.workload.keys,
            min_value_bytes: *plan.workload.value_bytes.start(),
            max_value_bytes: *plan.workload.value_bytes.end(),
            connections: plan.connections,
            rate,
            arrivals,
            max_outstanding,
            warm_up_s: plan.warm_up.as_secs_f64(),
            seed: plan.workload.seed,
            consistency: plan.requests.consistency.map(|level| level.to_string()),
            r: plan.requests.r.map(|replicas| replicas.to_string()),
            w: plan.requests.w.map(|replicas| replicas.to_string()),
        }
    }

    /// The plan in one line.
    pub(crate) fn line(&self) -> String {
        let values = match (self.min_value_bytes, self.max_value_bytes) {
            _ if self.mix_name == ADD => "counters".to_owned(),
            (least, most) if least == most => format!("values of {most} bytes"),
            (least, most) => format!("values of {least} to {most} bytes"),
        };
        let pace = match (self.rate, self.arrivals) {
            (Some(rate), Some(arrivals)) => {
                format!("open loop at {rate} ops/s, {arrivals} arrivals")
            }
            _ => "closed loop".to_owned(),
        };
        let options = [("r", &self.r), ("w", &self.w), ("consistency", &self.consistency)];
        let options = options.map(|(name, value)| {
            value.as_ref().map(|value| format!(", {name}={value}")).unwrap_or_default()
        });
        format!(
            "mix {}, {} keys ({}), {values}, {pace}, {} connections to {} nodes{}",
            self.mix_name,
            self.keys,
            self.distribution,
            self.connections,
            self.nodes.len(),
            options.concat(),
        )
    }
}

impl OperationReport {
    fn new(tally: &OperationTally, measured: Duration) -> Self {
        let seconds = measured.as_secs_f64();
        let per_second = if seconds > 0.0 { tally.done_in_time as f64 / seconds } else { 0.0 };
        Self {
            done: tally.done,
            failed: tally.failed,
            absent: tally.absent,
            per_second: (per_second * 10.0).round() / 10.0,
            latency: tally.latencies.summary(),
        }
    }
}

impl Default for OperationReport {
    fn default() -> Self {
        let done = 0;
        let failed = 0;
        let absent = 0;
        Self { done, failed, absent, per_second: 0.0, latency: LatencySummary::default() }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::{
        Requests, Workload,
        tally::{OperationFailure, OperationOutcome},
    };

    /// Three seconds of mix A: gets of 1 ms to 1,000 ms, a put of 2 ms, one that failed, two shed.
    pub(crate) fn report() -> LoadReport {
        let plan = Plan {
            nodes: vec!["127.0.0.1:9001".to_owned(), "<n2>:9002".to_owned()],
            workload: Workload::default(),
            pace: Pace::Open { rate: 400.0, arrivals: Arrivals::Poisson, max_outstanding: 8 },
            connections: 4,
            load: false,
            warm_up: Duration::from_secs(1),
            duration: Duration::from_secs(3),
            requests: Requests::default(),
        };
        let ms = Duration::from_millis;
        let mut tally = Tally::new(plan.warm_up, plan.warm_up + plan.duration);
        for took in 1..=1_000 {
            tally.ended(LoadOperation::Get, ms(1_000), ms(1_000 + took), OperationOutcome::Done);
        }
        tally.ended(LoadOperation::Put, ms(3_000), ms(3_002), OperationOutcome::Done);
        let failure = OperationFailure {
            kind: "rejected".to_owned(),
            detail: "a < b".to_owned(),
            took: Duration::ZERO,
        };
        tally.ended(LoadOperation::Put, ms(3_000), ms(3_003), OperationOutcome::Failed(failure));
        tally.shed(ms(3_100));
        tally.shed(ms(3_200));
        LoadReport::new(&plan, false, &mut tally)
    }

    #[test]
    fn the_total_is_the_sum_of_the_operations() {
        let report = report();
        assert_eq!((report.total.done, report.total.failed, report.shed), (1_001, 1, 2));
        assert_eq!(report.operations["get"].latency.p99_us, 990_207);
        assert_eq!(report.operations["put"].latency.max_us, 2_000);
        assert_eq!(report.total.per_second, 333.7);
        let done: u64 = report.seconds.iter().map(|second| second.done).sum();
        assert_eq!((report.seconds.len(), done), (3, 1_001));
    }

    #[test]
    fn json_has_all_parts_of_the_report() {
        let json: serde_json::Value = serde_json::from_str(&report().to_json()).unwrap();
        assert_eq!(json["setup"]["mix"], "a");
        assert_eq!(json["setup"]["distribution"], "zipfian");
        assert_eq!(json["setup"]["arrivals"], "poisson");
        assert_eq!(json["operations"]["get"]["done"], 1_000);
        assert_eq!(json["errors"]["rejected"]["count"], 1);
        assert_eq!(json["seconds"][2]["shed"], 2);
        assert_eq!(json["percentiles"][0]["percentile"], 0.0);
    }

    #[test]
    fn a_run_without_operations_has_a_report() {
        let mut tally = Tally::new(Duration::ZERO, Duration::from_secs(2));
        let plan = Plan {
            nodes: vec!["a:1".to_owned()],
            workload: Workload::default(),
            pace: Pace::Closed,
            connections: 1,
            load: false,
            warm_up: Duration::ZERO,
            duration: Duration::from_secs(2),
            requests: Requests::default(),
        };
        let report = LoadReport::new(&plan, true, &mut tally);
        assert_eq!((report.total, report.seconds.len()), (OperationReport::default(), 2));
        assert!(report.to_table().contains("stopped"));
        assert!(report.to_html().contains("<svg"));
    }
}
