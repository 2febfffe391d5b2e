use quorate_client::internal::{
    Addresses, ClusterView, LayoutEntry, LayoutView, MemberView, PeerView, Quorum, Vnodes, Warning,
};
use quorate_ring::{Ring, RingNode};

use super::*;
use crate::ok_to_stop::{selection::Selection, stalls::Stalls, survey::Member};

/// Parses `id` and `id=zone` words.
fn entries(nodes: &str) -> Vec<LayoutEntry> {
    let entry = |word: &str| {
        let (id, zone) = word.split_once('=').map_or((word, None), |(id, zone)| (id, Some(zone)));
        LayoutEntry {
            id: id.into(),
            zone: zone.map(Into::into),
            weight: 1.0,
            ..LayoutEntry::default()
        }
    };
    nodes.split(' ').map(entry).collect()
}

/// A cluster whose nodes are all ready and reach each other.
fn healthy(nodes: &str, [n, r, w]: [usize; 3]) -> Survey {
    let nodes = entries(nodes);
    let member = |node: &LayoutEntry| {
        let up = PeerView { state: Liveness::Up, ..PeerView::default() };
        let peers = nodes.iter().filter(|it| it.id != node.id);
        let peers = peers.map(|it| (it.id.clone(), up.clone())).collect();
        let status = NodeStatus { sloppy: true, peers, ..NodeStatus::default() };
        (node.id.clone(), Member { status: Some(status), cluster: None, readiness: Ok(()) })
    };
    let members = nodes.iter().map(member).collect();
    let quorum = Quorum { n, r, w };
    let layout = LayoutView {
        nodes,
        quorum,
        vnodes: Vnodes::Count(16),
        spread_zones: true,
        ..LayoutView::default()
    };
    Survey { layout, members, outsiders: [].into() }
}

fn three() -> Survey {
    healthy("n1 n2 n3", [3, 2, 2])
}

fn status<'a>(survey: &'a mut Survey, id: &str) -> &'a mut NodeStatus {
    survey.members.get_mut(id).unwrap().status.as_mut().unwrap()
}

fn view<'a>(survey: &'a mut Survey, id: &str, peer: &str) -> &'a mut PeerView {
    status(survey, id).peers.get_mut(peer).unwrap()
}

fn kill(survey: &mut Survey, id: &str) {
    let member = Member { status: None, cluster: None, readiness: Err("is down".into()) };
    survey.members.insert(id.into(), member);
}

fn verdict(survey: &Survey, ids: &str) -> Verdict {
    judge(survey, &ids.split(' ').collect::<Vec<_>>()).unwrap()
}

#[track_caller]
fn assert_ok(survey: &Survey, ids: &str) {
    assert_eq!(verdict(survey, ids).objections, [""; 0]);
}

#[track_caller]
fn assert_objects(survey: &Survey, ids: &str, text: &str) {
    let objections = verdict(survey, ids).objections;
    assert!(objections.iter().any(|it| it.contains(text)), "{objections:#?}");
}

fn selected(survey: &Survey, name: &str) -> String {
    Selection::new(&[name.parse().unwrap()], &[]).ids(survey).unwrap().join(" ")
}

#[test]
fn a_node_stands_for_the_members_of_its_process() {
    let mut survey = healthy("n1 n2 n3", [3, 2, 2]);
    status(&mut survey, "n2").process_nodes = ["n1", "n2", "removed"].map(Into::into).into();
    assert_eq!(["n1", "n2", "n3"].map(|id| selected(&survey, id)), ["n1 n2", "n1 n2", "n3"]);
    let sentence = "n1, n2 and removed share a process, and stop together";
    assert_eq!(verdict(&survey, "n1 n2").processes, [sentence]);
    assert_eq!(verdict(&survey, "n3").processes, [""; 0]);
    kill(&mut survey, "n1");
    assert_eq!(selected(&survey, "n1"), "n1 n2");
}

#[test]
fn ready_nodes_without_a_status_are_assumed_to_share_a_process_if_others_do() {
    let mut survey = healthy("n1 n2 n3 n4", [3, 2, 2]);
    for id in ["n3", "n4"] {
        survey.members.get_mut(id).unwrap().status = None;
    }
    assert_eq!(selected(&survey, "n3"), "n3");
    status(&mut survey, "n1").process_nodes = vec!["n1".into(), "n2".into()];
    assert_eq!(selected(&survey, "n3"), "n3 n4");
}

#[test]
fn the_id_of_a_host_stands_for_its_nodes_unless_it_may_be_a_node() {
    let mut survey = healthy("a-1 a-2 a-x ab-1 b b-1 c-2 c-3", [3, 2, 2]);
    assert_eq!(["a", "b", "c"].map(|id| selected(&survey, id)), ["a-1 a-2", "b", "c"]);
    status(&mut survey, "c-2").process_nodes = vec!["c-2".into(), "c-3".into()];
    assert_eq!(selected(&survey, "c"), "c-2 c-3");
}

#[test]
fn a_node_whose_log_stands_still_under_writes_does_not_count() {
    for (written, is_stalled) in [("n1 n2", true), ("n1 n2 n3", false), ("", false)] {
        let mut survey = three();
        view(&mut survey, "n1", "n3").in_flight = 4;
        let mut stalls = Stalls::new(&survey);
        for (id, observer) in [("n1", "n2"), ("n2", "n3"), ("n3", "n2")] {
            view(&mut survey, observer, id).progress += u64::from(written.contains(id));
        }
        stalls.observe(&survey);
        stalls.mark(&mut survey);
        if is_stalled {
            assert_objects(&survey, "n1", "n3 has stored nothing")
        } else {
            assert_ok(&survey, "n1")
        }
        assert_ok(&survey, "n3");
    }
}

#[test]
fn a_node_whose_status_is_out_of_reach_is_judged_by_its_view_of_the_cluster() {
    let with_n3 = |state| {
        let view = |id: &str, state| MemberView { id: id.into(), state, ..MemberView::default() };
        let nodes = vec![view("n1", MemberState::Up), view("n3", state)];
        let cluster = Some(ClusterView { nodes, ..ClusterView::default() });
        let mut survey = three();
        survey.members.insert("n2".into(), Member { status: None, cluster, readiness: Ok(()) });
        survey
    };
    assert_ok(&with_n3(MemberState::Up), "n1");
    assert_objects(&with_n3(MemberState::Down), "n1", "n2 cannot reach n3");
}

#[test]
fn only_the_node_that_is_down_can_be_spared() {
    let mut survey = three();
    assert_ok(&survey, "n2");
    assert_objects(&survey, "n1 n2", "stop fewer at a time");
    kill(&mut survey, "n1");
    assert_ok(&survey, "n1");
    let expected = [
        "reads would fail for all keys: they need 2 of 3 replicas",
        "writes would fail for all keys: they need 2 of 3 replicas",
        "atomic requests and Redis commands would fail for all keys: they need 2 of 3 replicas",
        "n1 is down",
    ];
    assert_eq!(verdict(&survey, "n2").objections, expected);
}

#[test]
fn a_running_node_may_not_count() {
    type Change = fn(&mut Survey);
    let changes: [(&str, Change); 7] = [
        ("n1 is suspended", |it| it.layout.suspended.push("n1".into())),
        ("n1 is declared lost", |it| it.layout.lost.push("n1".into())),
        ("n1 is run by two processes", |it| view(it, "n2", "n1").disputed = true),
        ("n3 has not learned yet that n1", |it| view(it, "n3", "n1").recovering = true),
        ("n1 rejects the writes of n3", |it| status(it, "n3").peers_behind.push("n1".into())),
        ("n1 has not learned of epoch 2", |it| {
            it.layout.epoch = 2;
            status(it, "n2").epoch = 2;
            status(it, "n3").epoch = 2;
        }),
        ("the disk of n1 is full", |it| {
            let full =
                Warning { kind: WarningKind::DiskFull, node: "n1".into(), ..Warning::default() };
            status(it, "n1").summary.warnings.push(full);
        }),
    ];
    for (cause, change) in changes {
        let mut survey = three();
        change(&mut survey);
        assert_objects(&survey, "n2", cause);
        assert_ok(&survey, "n1");
    }
}

#[test]
fn with_a_cut_link_only_its_ends_can_be_spared() {
    let mut survey = three();
    view(&mut survey, "n1", "n2").state = Liveness::Down;
    assert_objects(&survey, "n3", "at n1, reads would fail for all keys");
    assert_objects(&survey, "n3", "n1 cannot reach n2");
    assert_ok(&survey, "n1");
    assert_ok(&survey, "n2");
}

#[test]
fn reads_writes_and_majorities_each_need_their_quorum() {
    assert_objects(&healthy("n1", [1, 1, 1]), "n1", "If no node can be spared");
    assert_objects(&healthy("n1 n2 n3", [1, 1, 1]), "n1", "% of the keys");
    assert_objects(&healthy("n1 n2 n3", [2, 1, 1]), "n1", "atomic requests");
    assert_objects(&healthy("n1 n2 n3", [3, 3, 1]), "n1", "reads would fail");
    assert_objects(&healthy("n1 n2 n3", [3, 1, 3]), "n1", "writes would fail");
    assert_ok(&healthy("n1 n2 n3 n4 n5", [5, 3, 3]), "n1 n2");
}

#[test]
fn fallbacks_count_only_toward_sloppy_writes() {
    let mut survey = healthy("n1 n2 n3 n4", [3, 1, 3]);
    assert_ok(&survey, "n1");
    status(&mut survey, "n2").sloppy = false;
    assert_objects(&survey, "n1", "writes would fail");
}

#[test]
fn two_nodes_can_be_spared_if_they_share_no_key() {
    let ids: Vec<String> = (1..=12).map(|number| format!("n{number}")).collect();
    let mut survey = healthy(&ids.join(" "), [3, 2, 2]);
    survey.layout.vnodes = Vnodes::Count(1);
    kill(&mut survey, "n1");
    let ring = Ring::new(ids.iter().cloned().map(RingNode::new).collect(), 1, 3).unwrap();
    let spared: Vec<_> = ids[1..].iter().filter(|id| verdict(&survey, id).is_ok()).collect();
    let unrelated = ids[1..].iter().filter(|id| ring.co_owned(&ids[0], id).is_empty());
    assert_eq!((spared.len(), spared), (7, unrelated.collect()));
}

#[test]
fn a_change_needs_the_quorums_of_both_layouts() {
    let mut survey = healthy("n1 n2 n3 n4", [3, 2, 2]);
    survey.layout.nodes = entries("n1 n2 n3");
    survey.layout.after = Some(entries("n2 n3 n4"));
    assert_ok(&survey, "n4");
    assert_eq!(
        verdict(&survey, "n1 n4").objections,
        ["n1 is leaving, but the layout change still needs it"]
    );
    assert_objects(&survey, "n1 n2", "in the old layout");
    assert_objects(&survey, "n2 n4", "in the new layout");
    survey.layout.after_sizes = Some(Quorum { n: 3, r: 1, w: 3 });
    assert_objects(&survey, "n4", "they need 3 of 3 replicas in the new layout");
}

#[test]
fn a_removed_node_is_needed_until_it_has_learned_of_its_removal() {
    let mut survey = healthy("n1 n2 n3 n4", [3, 2, 2]);
    survey.layout.nodes = entries("n1 n2 n3");
    assert_objects(&survey, "n4", "n4 has yet to learn that it has left");
}

#[test]
fn a_zone_keeps_its_local_quorums_if_it_has_replicas_to_spare() {
    let mut survey = healthy("a1=a a2=a a3=a b1=b b2=b b3=b c1=c c2=c c3=c", [9, 5, 5]);
    assert_ok(&survey, "a1 a2 a3");
    kill(&mut survey, "a1");
    assert_ok(&survey, "b1");
    assert_objects(&survey, "a2", "local requests in zone a would fail for all keys");

    let verdict = verdict(&healthy("a1=a a2=a b1=b b2=b c1=c c2=c", [3, 2, 2]), "a1");
    assert!(
        verdict.is_ok() && verdict.notes[0].contains("local requests in zone a"),
        "{verdict:?}"
    );
}

#[test]
fn a_node_that_is_not_a_member_must_be_known_and_unneeded() {
    let mut survey = three();
    assert!(judge(&survey, &["n1", "n4"]).unwrap_err().is::<Usage>());
    survey.layout.joining.push("n4".into());
    assert_ok(&survey, "n4");
    for may_stop in [false, true] {
        let layout = LayoutView { may_stop, ..LayoutView::default() };
        survey.outsiders.insert("n5".into(), Outsider { layout, ..Outsider::default() });
        assert_eq!(verdict(&survey, "n5").is_ok(), may_stop);
    }
}

#[test]
fn a_host_stands_for_all_nodes_at_its_address() {
    let mut survey = healthy("a1=a a2=a b1=b b2=b c1=c", [3, 2, 2]);
    let addrs = ["db1:1", "db1:2", "[fd00::2]:1", "[fd00::2]:2", "db10:1"];
    for (node, addr) in survey.layout.nodes.iter().zip(addrs) {
        let addresses = Addresses { addr: addr.into(), ..Addresses::default() };
        survey.layout.addresses.insert(node.id.clone(), addresses);
    }
    survey.outsiders.insert("c0".into(), Outsider { addr: "db10:2".into(), ..Outsider::default() });
    let ids = |host: &str| Selection::new(&[], &[host.into()]).ids(&survey).map(|it| it.join(" "));
    let hosts = ["DB1", "fd00:0::2", "[fd00::2]", "db10"];
    assert_eq!(hosts.map(|it| ids(it).unwrap()), ["a1 a2", "b1 b2", "b1 b2", "c0 c1"]);
    assert!(ids("db").unwrap_err().0.ends_with("the cluster has db1, db10 and fd00::2"));
}
