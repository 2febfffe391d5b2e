//! Rounds whose scripts build large replies.

use std::assert_matches;

use bytes::Bytes;
use quorate_redis::{Reply as RedisReply, Script, ScriptEngine};

use super::{redis::update, *};
use crate::{Envelope, Output, PeerMessage, context::memory::Share, request::report::Report};

const LARGE_BYTES: usize = 1 << 20;

/// A script is the name of a command for its key. Its argument is the size of its reply.
#[derive(Debug)]
struct Scripts;

impl ScriptEngine for Scripts {
    fn check(&self, _: &[u8]) -> Result<(), RedisReply> {
        Ok(())
    }

    fn run(
        &self,
        script: Script<'_>,
        call: &mut dyn FnMut(Vec<Bytes>) -> RedisReply,
    ) -> Result<RedisReply, RedisReply> {
        call(vec![Bytes::copy_from_slice(script.body), script.keys[0].clone()]);
        let bytes = str::from_utf8(&script.args[0]).unwrap().parse().unwrap();
        Ok(RedisReply::Bulk(vec![0; bytes].into()))
    }
}

fn script(command: &str, reply_bytes: usize) -> Update {
    update(&format!("EVAL {command} 1 k {reply_bytes}"))
}

impl Case {
    /// Runs the jobs of a round that finds a counter, and returns the responses to peers.
    fn run_jobs(&mut self) -> Vec<PeerResponse> {
        self.promise(counter("1"));
        let mut outputs = self.surroundings.actions();
        let mut responses = Vec::new();
        while let Some(output) = outputs.pop() {
            match output {
                Output::Evaluate(job) => {
                    let evaluated = job.run(Some(&Scripts), &Duration::default);
                    self.call(|it, cx| it.evaluated(evaluated, cx));
                    outputs.extend(self.surroundings.actions());
                }
                Output::Respond {
                    envelope: Envelope { message: PeerMessage::Response { body, .. }, .. },
                    ..
                } => responses.push(body),
                Output::Reply { request, .. } => panic!("{request} has ended before its write"),
                _ => {}
            }
        }
        responses
    }

    /// Uses up the share for replies, including its reserve for small ones.
    fn use_up_memory(&mut self) {
        let cx = self.surroundings.context();
        let bytes = cx.memory.capacity_bytes(Share::Values) / 64;
        (100..200).for_each(|id| cx.memory.set((Share::Values, id), bytes));
    }

    fn waits_for_memory(&mut self) -> bool {
        std::iter::from_fn(|| self.coordinator.poll_report())
            .any(|it| matches!(it, Report::NeedsMemory { request: 1, bytes: LARGE_BYTES.., .. }))
    }
}

#[test]
fn a_large_reply_is_reserved_before_its_write_and_a_small_one_needs_no_room() {
    for (bytes, is_large) in [(LARGE_BYTES, true), (1_000, false)] {
        let mut case = Case::preferred();
        if !is_large {
            case.use_up_memory();
        }
        case.start(1, Action::Update(script("INCR", bytes)), None, TIMEOUT);
        case.run_jobs();
        let held = case.surroundings.context().memory.held_bytes((Share::Values, 1));
        assert_eq!(held >= Some(bytes), is_large);
        case.store();
        assert_matches!(&case.surroundings.replies()[..], [(1, it)] if it.value_bytes() >= bytes);
    }
}

#[test]
fn a_script_whose_reply_cannot_be_reserved_leaves_its_round_without_an_effect() {
    for (command, is_for_neighbor) in [("INCR", false), ("GET", false), ("INCR", true)] {
        let mut case = Case::preferred();
        if is_for_neighbor {
            case.surroundings.context().mark_for_neighbor(1)
        } else {
            case.use_up_memory()
        }
        case.start(1, Action::Update(script(command, LARGE_BYTES)), None, TIMEOUT);
        case.run_jobs();
        assert!(case.waits_for_memory());
        assert!(case.is_idle(), "the round has nothing to store");
    }
}

#[test]
fn a_forwarded_script_is_declined_only_if_it_builds_a_large_reply() {
    for (bytes, is_large) in [(LARGE_BYTES, true), (1_000, false)] {
        let mut case = Case::preferred();
        case.surroundings.enable_scripts();
        case.serve(KeyAction::Update(script("INCR", bytes)), START_MS + 700);
        assert_eq!(case.run_jobs() == [PeerResponse::Declined], is_large);
        assert_eq!(case.is_idle(), is_large);
    }
}
