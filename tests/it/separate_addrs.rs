//! The tests of commands, repeated with separate addresses for peers and operators.

use quorate_tests::{Cluster, rerun_with_separate_addrs, run};

#[test]
#[ignore = "slow"]
fn data_and_status() {
    rerun_with_separate_addrs(&["commands::", "bench::", "lists::", "waits::", "status::"]);
}

#[test]
#[ignore = "slow"]
fn converge_and_gone() {
    rerun_with_separate_addrs(&["convergence::", "incarnations::recovery_does_not_wait"]);
}

#[test]
#[ignore = "slow"]
fn layout_changes() {
    rerun_with_separate_addrs(&["layout::", "plans::", "discovery::"]);
}

#[test]
#[ignore = "slow"]
fn backup_export_and_import() {
    rerun_with_separate_addrs(&["backup::", "transfer::"]);
}

#[test]
fn without_a_configuration_an_operator_needs_the_admin_addr() {
    let cluster = Cluster::of(2).separate_addrs().start();
    let node = cluster.node("n1");
    let addr = node.addr().to_string();
    let both = format!("{},{}", node.addr(), node.admin_addr());
    for args in [
        &["status"][..],
        &["converge", "--wait", "--timeout", "20s"],
        &["layout"],
        &["layout", "wait"],
        &["upgrade", "finish"],
        &["backup", "monday"],
        &["gone", "n2"],
    ] {
        let done = run(&[args, &["--node", &both]].concat());
        assert_eq!(done.code, Some(0), "{args:?}: {done:?}");
    }
    let failed = run(&["status", "--node", &addr]);
    assert!(failed.code == Some(1) && failed.stderr.contains("admin_addr"), "{failed:?}");
}
