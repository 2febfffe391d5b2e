use std::{assert_matches, future::pending, time::Duration};

use quorate_load::{
    Arrivals, LoadError, LoadReport, Mix, Pace, Phase, Plan, PlanError, Requests, Workload, run,
};
use tokio::net::TcpListener;

use crate::server::{Fault, Server};

const SECOND: Duration = Duration::from_secs(1);

fn plan(server: &Server, mix: Mix) -> Plan {
    Plan {
        nodes: vec![server.addr.to_string()],
        workload: Workload { mix, keys: 50, ..Workload::default() },
        pace: Pace::Closed,
        connections: 4,
        load: true,
        warm_up: Duration::ZERO,
        duration: SECOND,
        requests: Requests::default(),
    }
}

async fn report(plan: &Plan) -> LoadReport {
    run(plan, pending(), |_| {}).await.unwrap()
}

#[tokio::test]
async fn every_operation_is_counted_once() {
    let server = Server::start(Fault::None).await;
    let report = report(&plan(&server, Mix::A)).await;
    let get = &report.operations["get"];
    let put = &report.operations["put"];
    assert_eq!(report.total.done, get.done + put.done);
    assert_eq!(report.total.done, (server.requests() - 50) as u64, "50 requests loaded the keys");
    assert_eq!((report.total.failed, report.total.absent), (0, 0));
    assert_eq!((server.connections(), server.keys()), (4, 50));
}

#[tokio::test]
async fn a_read_modify_write_is_one_operation_and_two_requests() {
    let server = Server::start(Fault::None).await;
    let report = report(&plan(&server, Mix::F)).await;
    let both = report.operations["read-modify-write"].done;
    assert!(both > 0);
    let requests = report.operations["get"].done + 2 * both;
    assert_eq!(requests, (server.requests() - 50) as u64);
}

#[tokio::test]
async fn reads_of_the_latest_keys_find_the_inserted_ones() {
    let server = Server::start(Fault::None).await;
    let report = report(&plan(&server, Mix::D)).await;
    let inserted = report.operations["insert"].done;
    assert_eq!(server.keys() as u64, 50 + inserted);
    assert_eq!(report.total.absent, 0);
}

#[tokio::test]
async fn keys_that_were_not_loaded_are_absent() {
    let server = Server::start(Fault::None).await;
    let report = report(&Plan { load: false, ..plan(&server, Mix::C) }).await;
    assert_eq!((report.total.absent, report.total.failed), (report.total.done, 0));
}

/// A run at 500 operations a second with one stall of 400 ms.
async fn with_a_stall(pace: Pace) -> LoadReport {
    let stall = Duration::from_millis(400);
    let server = Server::start(Fault::StallsAfter(100, stall)).await;
    let plan = Plan { pace, load: false, connections: 1, ..plan(&server, Mix::Put) };
    report(&plan).await
}

#[tokio::test]
async fn an_open_loop_does_not_hide_a_stall() {
    let pace = Pace::Open { rate: 500.0, arrivals: Arrivals::Constant, max_outstanding: 10_000 };
    let report = with_a_stall(pace).await;
    assert_eq!(report.total.done + report.not_begun, 500, "no operation is missing");
    // 200 operations were due during the stall, and half of them waited for at least 200 ms. On a slow
    // machine they wait longer.
    let waited = |point: &&quorate_load::Percentile| point.latency_us >= 195_000;
    let first = report.percentiles.iter().find(waited).unwrap().percentile;
    assert!(first < 85.0, "{first} % waited for less");
}

#[tokio::test]
async fn operations_above_the_limit_are_shed_and_counted() {
    let pace = Pace::Open { rate: 500.0, arrivals: Arrivals::Constant, max_outstanding: 20 };
    let report = with_a_stall(pace).await;
    assert_eq!(report.total.done + report.not_begun + report.shed, 500);
    assert!(report.shed >= 150, "{} shed", report.shed);
    let shed: u64 = report.seconds.iter().map(|second| second.shed).sum();
    assert_eq!(shed, report.shed);
}

#[tokio::test]
async fn failures_are_counted_by_kind() {
    let server = Server::start(Fault::Refuses).await;
    let report = report(&Plan { load: false, ..plan(&server, Mix::Put) }).await;
    assert_eq!((report.total.done, report.total.failed > 0), (0, true));
    let rejected = &report.errors["rejected"];
    assert_eq!(rejected.count, report.total.failed);
    assert_eq!(rejected.first, "the write was rejected: the disk is full");
}

#[tokio::test]
async fn keys_that_cannot_be_loaded_end_the_run() {
    let server = Server::start(Fault::Refuses).await;
    let outcome = run(&plan(&server, Mix::Put), pending(), |_| {}).await;
    assert_matches!(outcome, Err(LoadError::Loading { .. }));
}

#[tokio::test]
async fn after_an_indeterminate_write_loading_reads_the_key_and_does_not_write_it_again() {
    let server = Server::start(Fault::Indeterminate(3)).await;
    let report = report(&plan(&server, Mix::C)).await;
    assert_eq!((server.writes(), server.keys()), (50, 50), "each key was written once");
    assert_eq!((report.total.absent, report.total.failed), (0, 0));
}

#[tokio::test]
async fn an_unreachable_node_is_skipped_unless_it_is_the_only_one() {
    let unused_addr =
        TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    let server = Server::start(Fault::None).await;
    let nodes = vec![unused_addr.clone(), server.addr.to_string()];
    let report = report(&Plan { nodes, ..plan(&server, Mix::A) }).await;
    assert_eq!((report.total.failed, server.connections()), (0, 4));
    let plan = Plan { nodes: vec![unused_addr], ..plan(&server, Mix::A) };
    let outcome = run(&plan, pending(), |_| {}).await;
    assert_matches!(outcome, Err(LoadError::NobodyReached { .. }));
}

#[tokio::test]
async fn a_node_that_closes_every_connection_is_skipped() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let closing_addr = listener.local_addr().unwrap().to_string();
    let closing = tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let server = Server::start(Fault::None).await;
    let nodes = vec![closing_addr, server.addr.to_string()];
    let report = report(&Plan { nodes, load: false, ..plan(&server, Mix::A) }).await;
    closing.abort();
    assert!(report.total.done > 0);
    let failed = report.total.failed;
    assert!((1..=8).contains(&failed), "at most two for each session that started there: {failed}");
    assert_eq!(server.connections(), 4);
}

#[tokio::test]
async fn a_stopped_run_has_a_report() {
    let server = Server::start(Fault::None).await;
    let plan = Plan { duration: SECOND * 3600, ..plan(&server, Mix::A) };
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let mut stop = Some(stop);
    let report = run(&plan, async { drop(stopped.await) }, |progress| {
        if progress.phase == Phase::Measuring && !progress.elapsed.is_zero() {
            stop.take();
        }
    });
    let report = report.await.unwrap();
    assert!(report.stopped && report.measured_s < 3600.0);
}

#[tokio::test]
async fn an_invalid_plan_is_refused() {
    let server = Server::start(Fault::None).await;
    let plan = Plan { nodes: vec![], ..plan(&server, Mix::A) };
    let outcome = run(&plan, pending(), |_| {}).await;
    assert_matches!(outcome, Err(LoadError::Plan(PlanError::NoNode)));
    assert_eq!(server.requests(), 0);
}

#[tokio::test]
async fn a_node_without_batches_is_loaded_key_by_key() {
    let server = Server::start(Fault::None).await;
    let mut plan = plan(&server, Mix::C);
    plan.workload.keys = 1_001;
    let report = report(&plan).await;
    assert_eq!((server.keys(), server.writes()), (1_001, 1_001));
    let batches = server.requests() as u64 - 1_001 - report.total.done;
    assert!((1..=4).contains(&batches), "each connection tries one at most: {batches}");
}
