//! Writes a seed input of each kind to the corpora of the binary formats. Run it after changing a format.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_laws::{add_to_corpus, generate_message, small_log, variant_name};
use quorate_layout::{
    Ballot, ChangeProgress, Epoch, EpochAnswer, EpochState, Layout, LayoutNode, Letter, Question,
    Vote,
};
use quorate_node::{
    Cell, Claim, ClusterId, Facts, GroupSketch, Instance, KeyListEntry, Level, Levels, Overview,
    PeerMessage, PeerRequest, PeerResponse, Process, PutOutcome, Refusal, Sketch, Standing,
    TraceId, Usage, WireFormat,
};
use quorate_record::{
    Digest, Hint, HintKind, Key, NodeId, Record, Stamp, Timestamp, Version, Writer, encode_hint,
    encode_record, encode_version,
};
use quorate_ring::{MAX_NODES, MAX_VNODES, RingNode, token};
use quorate_storage::{Log, fault::FaultFs};
use quorate_transport::{
    FRAME_HEADER_BYTES, encode_facts_frame, encode_peer_frame, encode_peer_message,
};

const DIGEST: Digest = Digest { xor: 5, count: 6 };

fn version() -> Version {
    let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 0x5f0c_21aa };
    Version { timestamp: Timestamp::from_bits(0x0191_f3c2_a4b7_0003), writer }
}

fn base_messages() -> Vec<(&'static str, PeerMessage)> {
    let key = || Key::new("cat").unwrap();
    let live = || Record::live(version(), "meow");
    let dead = || Record::tombstone(version());
    let expiring = || Record { expires_ms: Some(1_700_000_000_000), ..live() };
    let records = || vec![(key(), live()), (key(), dead()), (key(), expiring())];
    let hint_for = Some(NodeId::new("n2").unwrap());
    let requests = [
        ("ping", PeerRequest::Ping { wall_ms: 1_700_000_000_000 }),
        ("put", PeerRequest::Put { key: key(), record: live(), hint_for: None }),
        ("put_hint", PeerRequest::Put { key: key(), record: dead(), hint_for }),
        ("get", PeerRequest::Get { key: key(), from_hints: true, known: None }),
        ("version", PeerRequest::Version { key: key() }),
        ("merge", PeerRequest::Merge { records: records() }),
        ("merge_none", PeerRequest::Merge { records: Vec::new() }),
        ("digests", PeerRequest::Digests { spans: vec![0..=u64::MAX, 5..=5] }),
        ("list", PeerRequest::ListStamps { span: 1..=2 }),
        ("fetch", PeerRequest::Fetch { tokens: vec![0, 1, u64::MAX] }),
        ("meet", PeerRequest::Status { wall_ms: 1_700_000_000_000, incarnation: 2, progress: 3 }),
        ("report", PeerRequest::RaiseFloor),
        ("overview", PeerRequest::Overview { salt: 5, whole: DIGEST }),
        ("sketches", PeerRequest::Sketches { groups: vec![vec![1, 0x0fff], vec![2]] }),
    ];
    let outcomes = || {
        [
            PutOutcome::Stored,
            PutOutcome::Superseded(version()),
            PutOutcome::Refused(Refusal::DiskFull),
        ]
    };
    let items = vec![(1, live().stamp()), (2, Stamp { version: version(), content: 7 })];
    let [stored, superseded, refused] = outcomes();
    let lives = vec![(NodeId::new("n2").unwrap(), 5)];
    let standing = Standing { noted: 1, notes: 2, lives, ..Standing::default() };
    let sketch = Sketch::from_cells(vec![Cell::default()]);
    let group = GroupSketch { digest: DIGEST, sketch };
    let responses = [
        ("pong", PeerResponse::Pong { wall_ms: 1_700_000_000_000 }),
        ("stored", PeerResponse::Put(stored)),
        ("superseded", PeerResponse::Put(superseded)),
        ("put_refused", PeerResponse::Put(refused)),
        ("found", PeerResponse::Found(Some(expiring()))),
        ("found_tombstone", PeerResponse::Found(Some(dead()))),
        ("found_none", PeerResponse::Found(None)),
        ("version_held", PeerResponse::Version(Some(version()))),
        ("version_none", PeerResponse::Version(None)),
        ("merged", PeerResponse::Merged(outcomes().to_vec())),
        ("digested", PeerResponse::Digests(vec![DIGEST; 2])),
        ("listed", PeerResponse::Stamps { items, complete: true }),
        ("listed_none", PeerResponse::Stamps { items: Vec::new(), complete: false }),
        ("fetched", PeerResponse::Fetched(records())),
        ("refused", PeerResponse::Refused(Refusal::ClockAhead)),
        ("below", PeerResponse::Put(PutOutcome::Below(Timestamp::from_bits(5)))),
        ("overview_given", PeerResponse::Overview(Overview { whole: DIGEST, short: vec![8, 9] })),
        ("summed_up", PeerResponse::Sketches(vec![group])),
        ("reported", PeerResponse::Floor(Timestamp::from_bits(6))),
        ("uncounted", PeerResponse::Uncounted(Box::new(PeerResponse::Put(PutOutcome::Stored)))),
        ("met", PeerResponse::Status { wall_ms: 1_700_000_000_000, standing: Box::new(standing) }),
    ];
    let requests = requests.map(|(name, body)| (name, request(body)));
    let responses = responses.map(|(name, body)| (name, response(WireFormat::Base, body)));
    requests.into_iter().chain(responses).collect()
}

fn tagged_messages() -> Vec<(&'static str, PeerMessage)> {
    let key = || Key::new("cat").unwrap();
    let record =
        || Record { expires_ms: Some(1_700_000_000_000), ..Record::live(version(), "meow") };
    let level = Level::new(3);
    let timestamp = Timestamp::from_bits(5);
    let usage = Usage::new(1, 2).with_received(3, 4);
    let timeout = Duration::from_secs(30);
    let requests = [
        ("raise_level", PeerRequest::RaiseLevel { level }),
        ("promise_to_settle", PeerRequest::PromiseToSettle { key: key(), version: version() }),
        ("write_back", PeerRequest::WriteBack { key: key(), record: record() }),
        ("list_promises", PeerRequest::ListPromises { after: Some(7) }),
        ("list_keys", PeerRequest::ListKeys { prefix: "c".into(), after: Some(key()), limit: 9 }),
        ("watch", PeerRequest::Watch { key: key(), above: Some(version()), timeout }),
        ("usage_request", PeerRequest::Usage { own: Some(usage) }),
    ];
    let keys = vec![
        KeyListEntry::new(key(), version(), None, None),
        KeyListEntry::new(key(), version(), Some(version()), Some(7)),
        KeyListEntry::new(key(), version(), Some(Version { timestamp, ..version() }), None),
    ];
    let promises = vec![(key(), version()); 2];
    let responses = [
        ("unsupported", PeerResponse::Unsupported),
        ("level", PeerResponse::Level(level)),
        ("promised", PeerResponse::Promised(Some(record()))),
        ("condition_failed", PeerResponse::ConditionFailed(Some(Record::tombstone(version())))),
        ("below", PeerResponse::Below(timestamp)),
        ("stored", PeerResponse::Put(PutOutcome::Stored)),
        ("superseded", PeerResponse::Put(PutOutcome::Superseded(version()))),
        ("put_refused", PeerResponse::Put(PutOutcome::Refused(Refusal::DiskFull))),
        ("put_below", PeerResponse::Put(PutOutcome::Below(timestamp))),
        ("promises", PeerResponse::Promises { promises, next: Some(4) }),
        ("uncounted", PeerResponse::Uncounted(Box::new(PeerResponse::Promised(None)))),
        ("keys", PeerResponse::Keys { keys, has_more: true, horizon: timestamp }),
        ("changed", PeerResponse::Changed),
        ("usage", PeerResponse::Usage(usage)),
        ("refused", PeerResponse::Refused(Refusal::Overloaded)),
    ];
    let requests = requests.map(|(name, body)| (name, request(body)));
    let responses = responses.map(|(name, body)| (name, response(WireFormat::Tagged, body)));
    requests.into_iter().chain(responses).chain(layout_messages()).collect()
}

fn layout_messages() -> Vec<(&'static str, PeerMessage)> {
    let node = NodeId::new("n1").unwrap();
    let known = || BTreeMap::from([(node, 2)]);
    let mut epoch = Epoch::founding(layout(&["n1", "n2"], 8));
    // Many vnodes, to check that the memory for decoding does not depend on their number.
    epoch.after = Some(layout(&["n2", "n3"], MAX_VNODES));
    epoch.lost = BTreeSet::from([node]);
    epoch.incarnations = known();
    let epoch = Arc::new(epoch);
    let ballot = Ballot { round: 1, node, incarnation: 2 };
    let vote = Vote { promised: Some(ballot), accepted: Some((ballot, epoch.clone())) };
    let progress = ChangeProgress {
        done: vec![node],
        missing: vec![NodeId::new("n2").unwrap()],
        ..ChangeProgress::default()
    };
    let requests = [
        ("layout_latest", Question::Latest),
        ("layout_learn", Question::Learn(epoch.clone())),
        ("layout_prepare", Question::Prepare(ballot)),
        ("layout_accept", Question::Accept(ballot, epoch.clone())),
        ("layout_votes_request", Question::Votes),
        ("layout_progress_request", Question::Progress),
        ("layout_join", Question::Join(Some("n3:7001".to_owned()))),
    ];
    let responses = [
        ("layout_epoch", EpochAnswer::Epoch(epoch)),
        ("layout_noted", EpochAnswer::Noted),
        ("layout_promised", EpochAnswer::Promised(ballot, vote, Timestamp::from_bits(5))),
        ("layout_accepted", EpochAnswer::Accepted(ballot)),
        ("layout_outvoted", EpochAnswer::Outvoted(ballot)),
        ("layout_votes", EpochAnswer::Votes(Vote::default(), true)),
        ("layout_progress", EpochAnswer::Progress(progress)),
    ];
    let requests = requests.map(|(name, body)| {
        (name, request(PeerRequest::Layout(Box::new(Letter::new(1, 2, known(), body)))))
    });
    let responses = responses.map(|(name, body)| {
        let body = PeerResponse::Layout(Box::new(Letter::new(1, 2, known(), body)));
        (name, response(WireFormat::Tagged, body))
    });
    requests.into_iter().chain(responses).collect()
}

fn layout(ids: &[&str], vnodes: u32) -> Layout {
    let nodes = ids.iter().map(|id| {
        let place = RingNode { id: NodeId::new(id).unwrap(), zone: Some("a".into()), weight: 1.5 };
        LayoutNode::new(place).at(Some(format!("{id}:7001")))
    });
    Layout::new(nodes.collect(), vnodes, 2, 1, 2).unwrap()
}

fn request(body: PeerRequest) -> PeerMessage {
    PeerMessage::Request { id: 7, time_left: Duration::from_millis(800), body }
}

fn response(format: WireFormat, body: PeerResponse) -> PeerMessage {
    PeerMessage::Response { id: 7, fence: 0, format, body }
}

fn encoded(message: &PeerMessage) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_peer_message(message, &mut bytes);
    bytes
}

/// Tagged messages that the encoder never writes.
fn irregular_messages() -> Vec<(&'static str, Vec<u8>)> {
    let tagged = |body| response(WireFormat::Tagged, body);
    // Replaces the last `cut` bytes of a message with `tail`.
    let with_tail = |message: PeerMessage, cut: usize, tail: &[u8]| {
        let bytes = encoded(&message);
        [&bytes[..bytes.len() - cut], tail].concat()
    };
    let usage = request(PeerRequest::Usage { own: None });
    let uncounted = PeerResponse::Uncounted(Box::new(PeerResponse::Changed));
    let keys = PeerResponse::Keys { keys: Vec::new(), has_more: false, horizon: Timestamp::ZERO };

    let epoch = Arc::new(Epoch::founding(layout(&["n1", "n2"], 8)));
    let learn = Letter::new(1, 2, BTreeMap::new(), Question::Learn(epoch));
    let mut missing_nodes = encoded(&request(PeerRequest::Layout(Box::new(learn))));
    // The node count precedes the first node id.
    let id_at = missing_nodes.windows(3).position(|bytes| bytes == b"\x02n1").unwrap();
    missing_nodes[id_at - 8..id_at].copy_from_slice(&(MAX_NODES as u64).to_le_bytes());

    vec![
        ("unknown_request", with_tail(usage, 3, b"\x00\x77body")),
        ("unknown_response", with_tail(tagged(PeerResponse::Changed), 2, b"\x00\x77body")),
        ("unknown_uncounted", with_tail(tagged(uncounted), 2, b"\x00\x77")),
        ("unknown_refusal", with_tail(tagged(PeerResponse::Refused(Refusal::TooLate)), 1, &[0x77])),
        ("trailing_field", with_tail(tagged(PeerResponse::Changed), 0, b"field")),
        ("missing_keys", with_tail(tagged(keys), 4, &u32::MAX.to_le_bytes())),
        ("layout_missing_nodes", missing_nodes),
    ]
}

fn save_messages() {
    let options = [0x83, 0, 10, 200]; // correct the checksums; pieces of 1, 11 and 201 bytes
    let mut stream = options.to_vec();
    for (name, message) in base_messages() {
        add_to_corpus("message", name, &encoded(&message));
        encode_peer_frame(&message, &mut stream).unwrap();
    }
    add_to_corpus("stream", "all", &stream);

    let mut stream = options.to_vec();
    let regular = tagged_messages().into_iter().map(|(name, message)| (name, encoded(&message)));
    for (name, bytes) in regular.chain(irregular_messages()) {
        add_to_corpus("message", &format!("tagged_{name}"), &bytes);
        stream.extend(u32::try_from(bytes.len()).unwrap().to_le_bytes());
        stream.extend(crc32fast::hash(&bytes).to_le_bytes());
        stream.extend(bytes);
    }
    add_to_corpus("stream", "tagged", &stream);
}

/// Saves the first input, from a fixed pseudo-random sequence, that generates each variant.
fn save_generator_inputs() {
    let messages = base_messages().into_iter().chain(tagged_messages());
    let mut missing: BTreeSet<_> = messages.map(|(_, message)| variant_name(&message)).collect();
    for attempt in 0..100_000 {
        let words = (0..32).map(|word| token(format!("{attempt} {word}").as_bytes()));
        let input: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        let Some(message) = generate_message(&input) else { continue };
        if let Some(name) = missing.take(&variant_name(&message)) {
            add_to_corpus("any_message", &name, &input);
        }
        if missing.is_empty() {
            return;
        }
    }
    panic!("no input generates {missing:?}");
}

fn save_short_streams() {
    let short = base_messages().into_iter().filter(|(name, _)| ["ping", "pong"].contains(name));
    let mut good = vec![0x02, 0, 10];
    short.for_each(|(_, message)| encode_peer_frame(&message, &mut good).unwrap());
    add_to_corpus("stream", "good", &good);
    add_to_corpus("stream", "open", &good[..good.len() - 1]);
    let mut bad = good.clone();
    bad[8] ^= 1;
    add_to_corpus("stream", "bad_checksum", &bad);
    bad[0] |= 0x80;
    add_to_corpus("stream", "bad_message", &bad);
    good[3..7].fill(0xff);
    add_to_corpus("stream", "too_long", &good);
    good[3..7].fill(0);
    add_to_corpus("stream", "empty", &good);
}

fn save_facts() {
    let body = |facts: &Facts| {
        let mut frame = Vec::new();
        encode_facts_frame(facts, &mut frame).unwrap();
        frame.split_off(FRAME_HEADER_BYTES)
    };
    let process = |addr: &str| Process::new(Instance::new(8), addr.parse().ok());
    let claim = |addr, ago_ms: Option<u64>| {
        let mut claim = Claim::new(NodeId::new("n1").unwrap(), process(addr));
        claim.is_pending = ago_ms.is_none();
        claim.answered_ago = ago_ms.map(Duration::from_millis);
        claim
    };
    let all = Facts {
        number: 7,
        epoch: Some(2),
        known: Some(5),
        cluster: Some(ClusterId::confirmed(5)),
        wall_ms: Some(1_700_000_000_000),
        claims: Some(vec![claim("[::1]:7001", Some(41)), claim("", None)]),
        rival: Some(process("127.0.0.1:7001")),
        levels: Some(Levels::new(Level::new(2), Level::OLDEST)),
        ..Facts::default()
    };
    // The shortest claims need the most memory per byte, and these have the largest age that can be encoded.
    let claims =
        Facts { claims: Some(vec![claim("", Some(u64::MAX - 2)); 65]), ..Facts::default() };
    let all = body(&all);
    let trace = body(&Facts::of_trace(TraceId::new(7).unwrap()));

    add_to_corpus("facts", "empty", &body(&Facts::default()));
    add_to_corpus("facts", "all", &all);
    add_to_corpus("facts", "many_claims", &body(&claims));
    add_to_corpus("facts", "trace", &trace);
    add_to_corpus("facts", "all_and_trace", &[&all, &trace[1..]].concat());
    add_to_corpus("facts", "cut", &all[..all.len() - 1]);
    add_to_corpus("facts", "missing_content", &[all[0], all[1], 0xff, 0xff, 0xff, 0xff]);
}

fn save_epoch_states() {
    let node = NodeId::new("n1").unwrap();
    let mut epoch = Epoch::founding(layout(&["n1", "n2"], 8));
    let founding = EpochState::new(epoch.clone()).encode();
    add_to_corpus("epoch_state", "founding", &founding);

    // The node count precedes the first node id.
    let id_at = founding.windows(3).position(|bytes| bytes == b"\x02n1").unwrap();
    let mut missing_nodes = founding.clone();
    let mut unsorted = founding;
    missing_nodes[id_at - 8..id_at].copy_from_slice(&(MAX_NODES as u64).to_le_bytes());
    add_to_corpus("epoch_state", "missing_nodes", &missing_nodes);
    unsorted[id_at + 2] = b'3';
    add_to_corpus("epoch_state", "unsorted", &unsorted);

    // Many vnodes, to check that the memory for decoding does not depend on their number.
    epoch.after = Some(layout(&["n2", "n3"], MAX_VNODES));
    epoch.lost = BTreeSet::from([node]);
    epoch.incarnations = BTreeMap::from([(node, 2)]);
    let mut state = EpochState::joining(epoch);
    let ballot = Ballot { round: 1, node, incarnation: 2 };
    state.vote.promised = Some(ballot);
    state.vote.accepted = Some((ballot, state.epoch.clone()));
    state.filled_for = Some(1);
    state.known = BTreeMap::from([(node, 2)]);
    add_to_corpus("epoch_state", "changing", &state.encode());
}

fn save_records() {
    let key = Key::new("cat").unwrap();
    let live = Record::live(version(), "meow");
    let expiring = Record { expires_ms: Some(5), ..live.clone() };
    let dead = Record::tombstone(version());
    for (name, record) in [("live", &live), ("expiring", &expiring), ("tombstone", &dead)] {
        let mut bytes = Vec::new();
        encode_record(&key, record, &mut bytes);
        add_to_corpus("record", name, &bytes);
    }
    for (name, kind) in [("hint_owed", HintKind::Owed), ("hint_courtesy", HintKind::Courtesy)] {
        let target = NodeId::new("n2").unwrap();
        let record = live.clone();
        let mut bytes = Vec::new();
        encode_hint(&Hint { target, key: key.clone(), record, kind, added_ms: 7 }, &mut bytes);
        add_to_corpus("record", name, &bytes);
    }
    let mut bytes = Vec::new();
    encode_version(&version(), &mut bytes);
    add_to_corpus("record", "version", &bytes);
    add_to_corpus("record", "version_text", version().to_string().as_bytes());
}

fn save_segments() {
    let fs = FaultFs::new();
    let opened = Log::open(Arc::new(fs.clone()), "/log".as_ref(), &small_log(), |_| {}, |_| {});
    let (log, _) = opened.unwrap();
    for payload in [&b"one"[..], b"", &[7; 100], b"four"] {
        log.submit(3, payload).unwrap();
        log.turn(Duration::ZERO);
    }
    drop(log);
    let whole = fs.contents("/log/0000000000000001.qlog".as_ref()).unwrap();
    for (name, flags) in [("whole", 0), ("whole_mended", 2)] {
        add_to_corpus("segment", name, &[&[flags], &whole[..]].concat());
    }
    let frames = &whole[512..800];
    add_to_corpus("segment", "frames", &[&[3], frames].concat());
    let mut torn = frames.to_vec();
    torn[30] ^= 1; // in the second frame, which the later frames prove was synced
    add_to_corpus("segment", "damaged", &[&[1], &torn[..]].concat());
    add_to_corpus("segment", "cut", &[&[0], &whole[..700]].concat());
}

fn main() {
    save_messages();
    save_generator_inputs();
    save_short_streams();
    save_facts();
    save_epoch_states();
    save_records();
    save_segments();
}
