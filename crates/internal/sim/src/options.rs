//! The options with which a client requests a quorum.
//!
//! A workload first decides which guarantee it wants, and checks the reply against that guarantee. This module encodes
//! the guarantee in one of the ways that the API documents. It deliberately does not use the node's code for resolving
//! options, so a bug in that code shows up as a violation.

use std::time::Duration;

use quorate_node::{Consistency, Replicas, RequestOptions};
use quorate_quorum::Quorum;

use crate::{Random, Scenario};

/// The quorum of requests that do not specify one.
pub(crate) fn default_quorum(scenario: &Scenario) -> Quorum {
    let quorum = scenario.quorum;
    Quorum::new(quorum.n(), quorum.r(), quorum.w(), scenario.sloppy > 0.0).expect("it is valid")
}

/// Draws options that request the quorum `wanted` from a node whose defaults are `default` and `timeout`.
pub(crate) fn for_quorum(
    wanted: Quorum,
    (default, timeout): (Quorum, Duration),
    random: &mut Random,
) -> RequestOptions {
    let n = wanted.n();
    let majority = Quorum::majority(wanted.n());
    let mut options = RequestOptions::default();
    let mut r = default.r();
    let mut w = default.w();
    let mut sloppy = default.sloppy();
    if wanted.r() + wanted.w() > n && !wanted.sloppy() && random.chance(0.3) {
        options.consistency = Some(Consistency::Quorum);
        r = majority;
        w = majority;
        sloppy = false;
    } else if wanted.r().min(wanted.w()) == 1 && random.chance(0.3) {
        options.consistency = Some(Consistency::Eventual);
        r = 1;
        w = 1;
    }
    let mut replicas = |count: usize, implied: usize| match random.below(4) {
        0..3 if count == implied => None,
        _ if count == majority && random.chance(0.5) => Some(Replicas::Majority),
        _ if count == n && random.chance(0.5) => Some(Replicas::All),
        _ => Some(Replicas::Count(count)),
    };
    options.r = replicas(wanted.r(), r);
    options.w = replicas(wanted.w(), w);
    options.sloppy = (wanted.sloppy() != sloppy || random.chance(0.1)).then_some(wanted.sloppy());
    options.timeout = random.chance(0.3).then_some(timeout);
    options
}

/// Options for a linearizable request. A condition makes a write atomic by itself.
pub(crate) fn atomic(
    has_condition: bool,
    timeout: Duration,
    random: &mut Random,
) -> RequestOptions {
    RequestOptions {
        consistency: (!has_condition || random.chance(0.3)).then_some(Consistency::Atomic),
        r: random.chance(0.1).then_some(Replicas::Majority),
        w: random.chance(0.1).then_some(Replicas::Majority),
        timeout: Some(timeout),
        ..RequestOptions::default()
    }
}
