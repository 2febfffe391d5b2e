//! Short descriptions of commands and messages, for the log. Variants without one are printed with `Debug`.

use quorate_node::{
    Command, PeerMessage, PeerRequest, PeerResponse, PutOutcome, Reply, RequestOptions,
};
use quorate_record::{Key, Record, SiblingSet};

/// The keys of a message that belongs to the requests of clients.
pub(crate) fn keys_of_request(request: &PeerRequest) -> Vec<&Key> {
    vec![match request {
        PeerRequest::Get { key, .. }
        | PeerRequest::Version { key }
        | PeerRequest::Announce { key, .. }
        | PeerRequest::Put { key, .. }
        | PeerRequest::PutAndPromise { key, .. }
        | PeerRequest::PromiseToSettle { key, .. }
        | PeerRequest::WriteBack { key, .. } => key,
        PeerRequest::Merge { records } if records.len() == 1 => &records[0].0,
        PeerRequest::Prepare(prepare) => &prepare.key,
        PeerRequest::PutDelta(put) => &put.key,
        PeerRequest::Issue(write) => &write.key,
        PeerRequest::Forward(it) | PeerRequest::ForwardWithTicket(it, _) => &it.key,
        PeerRequest::ReadBatch(all) => return all.iter().map(|it| &it.key).collect(),
        _ => return Vec::new(),
    }]
}

pub(crate) fn describe_command(command: &Command) -> String {
    let action = match command {
        Command::Read(read) => format!("get {}", describe_key(&read.key)),
        Command::Poll(poll) => {
            format!(
                "poll {} for {:?} while {:?}",
                describe_key(&poll.read.key),
                poll.wait,
                poll.known
            )
        }
        Command::Write(write) => {
            let key = describe_key(&write.key);
            let action = match &write.value {
                Some(value) => format!("put {key} ({} bytes)", value.len()),
                None => format!("delete {key}"),
            };
            let action = action
                + &option("after", write.context.as_ref().map(|it| it.version().to_string()));
            action + &option("if", write.condition.as_ref()) + &option("expiry", write.expiry)
        }
        Command::Update(update) => {
            let action = format!("{:?} {}", update.update, describe_key(&update.key));
            action + &option("if", update.condition.as_ref()) + &option("expiry", update.expiry)
        }
        Command::Idempotent(it) => {
            return format!("{} as {}", describe_command(&it.command), it.key.marker());
        }
        other => return format!("{other:?}"),
    };
    action + &command.options().map(describe_options).unwrap_or_default()
}

fn describe_options(options: &RequestOptions) -> String {
    let RequestOptions { consistency, r, w, sloppy, .. } = *options;
    [option("consistency", consistency), option("r", r), option("w", w), option("sloppy", sloppy)]
        .concat()
}

fn option(name: &str, value: Option<impl std::fmt::Debug>) -> String {
    value.map(|value| format!(" {name}={value:?}")).unwrap_or_default()
}

pub(crate) fn describe_reply(reply: &Reply) -> String {
    match reply {
        Reply::Written(written) => {
            let receipt = &written.receipt;
            let sloppy = if receipt.sloppy { " sloppy" } else { "" };
            format!("stored {} acks={:?}{sloppy}", receipt.version, receipt.acks)
        }
        Reply::WriteFailed { failure, .. } => {
            format!("failed: {failure} ({:?})", failure.error.outcome())
        }
        Reply::Read(read) => {
            let found = read.receipt.found.as_ref().map_or("nothing".to_owned(), describe_record);
            format!("{found} from={:?}", read.receipt.from)
        }
        Reply::ReadFailed(failure) => format!("failed: {failure}"),
        Reply::Rejected(why) => format!("rejected: {why}"),
        other => format!("{other:?}"),
    }
}

pub(crate) fn describe_message(message: &PeerMessage) -> String {
    match message {
        PeerMessage::Request { id, body, .. } => format!("?{id} {}", describe_body(body)),
        PeerMessage::Response { id, body, .. } => format!("!{id} {}", describe_response(body)),
    }
}

pub(crate) fn describe_key(key: &Key) -> String {
    String::from_utf8_lossy(key.as_bytes()).into_owned()
}

pub(crate) fn describe_record(record: &Record) -> String {
    match &record.value {
        Some(_) if record.is_sibling_set() => {
            let set = SiblingSet::from(record);
            let values: Vec<_> = set.siblings().map(|sibling| sibling.value).collect();
            format!("{} {values:?}", record.version)
        }
        Some(_) if record.is_journal() => {
            let journal = quorate_node::internal::journal_of(record).unwrap_or_default();
            let closed = journal.closed;
            let committed = journal.committed;
            let writes = journal.writes.len();
            format!(
                "{} (closed {closed:x}, committed {committed:x} with {writes} writes)",
                record.version
            )
        }
        Some(_) if record.is_locked() => {
            format!("{} {:x?}", record.version, record.lock().map(|it| it.holder))
        }
        Some(value) if !record.is_tombstone() => {
            format!("{} ({} bytes)", record.version, value.len())
        }
        _ => format!("{} (deleted)", record.version),
    }
}

fn describe_body(body: &PeerRequest) -> String {
    match body {
        PeerRequest::Ping { .. } => "ping".to_owned(),
        PeerRequest::Put { key, record, hint_for } => {
            let hint = hint_for.map_or(String::new(), |target| format!(" for {target}"));
            format!("put {} {}{hint}", describe_key(key), describe_record(record))
        }
        PeerRequest::Get { key, from_hints, known } => {
            let hints = if *from_hints { " from hints" } else { "" };
            let known = known.map_or(String::new(), |known| format!(" unless {}", known.version));
            format!("get {}{hints}{known}", describe_key(key))
        }
        PeerRequest::ReadBatch(lookups) => {
            let keys: Vec<String> = lookups.iter().map(|it| describe_key(&it.key)).collect();
            format!("get {}", keys.join(", "))
        }
        PeerRequest::PutAndPromise { key, record, next } => {
            format!(
                "put {} {} and promise {:016x}",
                describe_key(key),
                describe_record(record),
                next.bits()
            )
        }
        PeerRequest::PutDelta(put) => {
            let key = describe_key(&put.key);
            let delta = &put.delta;
            let next =
                put.next.map_or(String::new(), |it| format!(" and promise {:016x}", it.bits()));
            format!("put {key} {} as a delta from {}{next}", delta.stamp.version, delta.base)
        }
        PeerRequest::Prepare(prepare) => {
            let manner = if prepare.gives_way { " unless taken" } else { "" };
            format!("promise {} {}{manner}", describe_key(&prepare.key), prepare.version)
        }
        PeerRequest::Announce { key, timestamp } => {
            format!("announce {} {:016x}", describe_key(key), timestamp.bits())
        }
        PeerRequest::LeaveRounds { key, timestamp } => {
            format!("leave rounds {} {:016x}", describe_key(key), timestamp.bits())
        }
        PeerRequest::Issue(write) => {
            format!("issue {} {:?}", describe_key(&write.key), write.value)
        }
        PeerRequest::Merge { records } => format!("merge {}", describe_records(records)),
        PeerRequest::Digests { spans } => format!("digests of {} spans", spans.len()),
        PeerRequest::Overview { .. } => "overview".to_owned(),
        PeerRequest::Sketches { groups } => format!("sketches of {} groups", groups.len()),
        PeerRequest::ListStamps { span } => {
            format!("list {:016x}..{:016x}", span.start(), span.end())
        }
        PeerRequest::Fetch { tokens } => format!("fetch {} tokens", tokens.len()),
        other => format!("{other:?}"),
    }
}

fn describe_response(body: &PeerResponse) -> String {
    match body {
        PeerResponse::Pong { .. } => "pong".to_owned(),
        PeerResponse::Put(outcome) => describe_outcome(outcome),
        PeerResponse::Issued(record) => format!("issued {}", describe_record(record)),
        PeerResponse::Promised(Some(record)) => {
            format!("promised, with {}", describe_record(record))
        }
        PeerResponse::Below(least) => format!("below {:016x}", least.bits()),
        PeerResponse::Found(None) => "found nothing".to_owned(),
        PeerResponse::Found(Some(record)) => format!("found {}", describe_record(record)),
        PeerResponse::Merged(outcomes) => {
            let outcomes: Vec<String> = outcomes.iter().map(describe_outcome).collect();
            format!("merged: {}", outcomes.join(", "))
        }
        PeerResponse::Digests(digests) => format!("{} digests", digests.len()),
        PeerResponse::Overview(overview) => match overview.short.len() {
            0 => "all is equal".to_owned(),
            count => format!("overview of {count} buckets"),
        },
        PeerResponse::Sketches(groups) => format!("{} sketches", groups.len()),
        PeerResponse::Stamps { items, complete } => {
            format!("{} listed{}", items.len(), if *complete { "" } else { ", more to come" })
        }
        PeerResponse::Fetched(records) => format!("fetched {}", describe_records(records)),
        PeerResponse::Refused(why) => format!("refused: {why}"),
        other => format!("{other:?}"),
    }
}

fn describe_outcome(outcome: &PutOutcome) -> String {
    match outcome {
        PutOutcome::Stored => "stored".to_owned(),
        PutOutcome::Superseded(by) => format!("superseded by {by}"),
        PutOutcome::Below(least) => format!("below {:016x}", least.bits()),
        PutOutcome::Refused(why) => format!("refused: {why}"),
    }
}

fn describe_records(records: &[(Key, Record)]) -> String {
    let described = records
        .iter()
        .map(|(key, record)| format!("{} {}", describe_key(key), describe_record(record)));
    described.collect::<Vec<_>>().join(", ")
}
