use std::collections::BTreeSet;

use super::*;
use crate::{Change, Command, Environment, Operation, integer, unsupported::FEATURES};

/// The rows of the first table after a heading of the manual.
fn manual_rows(heading: &str) -> Vec<&'static str> {
    let manual = include_str!("../../../../../docs/reference/redis.md");
    let lines = manual.lines().skip_while(|line| *line != heading);
    let table = lines.skip_while(|line| !line.starts_with("|-")).skip(1);
    table.take_while(|line| line.starts_with('|')).collect()
}

fn cell<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<_> = names.map(str::to_uppercase).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

#[test]
fn the_manual_lists_the_supported_commands() {
    let rows = TABLE.chunk_by(|a, b| a.family == b.family).map(|specs| {
        let [reads, writes] = [false, true].map(|is_write| {
            cell(specs.iter().filter(|spec| spec.is_write == is_write).map(|spec| spec.name))
        });
        format!("| `{}` | {reads} | {writes} |", specs[0].family.name())
    });
    assert_eq!(manual_rows("## Commands"), rows.collect::<Vec<_>>());
}

#[test]
fn the_manual_lists_the_commands_that_are_left_out() {
    let rows = FEATURES.map(|feature| {
        let commands = cell(feature.commands.split(' '));
        format!("| {} | {commands} | {} |", feature.name, feature.alternative)
    });
    assert_eq!(manual_rows("## Absent commands")[..rows.len()], rows);
}

#[test]
fn the_manual_calls_no_supported_command_absent() {
    for row in &manual_rows("## Absent commands")[FEATURES.len()..] {
        for name in row.split(" | ").nth(1).unwrap().split(", ") {
            assert!(CommandSpec::find(name.as_bytes()).is_none(), "{name} is supported");
        }
    }
}

#[test]
fn no_name_is_listed_twice() {
    let left_out = FEATURES.iter().flat_map(|feature| feature.commands.split(' '));
    // One subcommand of it is supported.
    let left_out = left_out.filter(|name| *name != "function");
    let mut names = BTreeSet::new();
    for name in TABLE.iter().map(|spec| spec.name).chain(left_out) {
        assert!(names.insert(name), "{name}");
    }
}

/// The names and arities of the commands that every node of level 4 executes. This list is final.
const RELEASED_AT_LEVEL_4: &str = "\
    get/2 mget/-2 strlen/2 getrange/4 set/-3 setnx/3 setex/4 psetex/4 mset/-3 getset/3 getdel/2 \
    getex/-2 incr/2 incrby/3 decr/2 decrby/3 incrbyfloat/3 append/3 setrange/4 exists/-2 \
    touch/-2 type/2 memory/-2 ttl/2 pttl/2 expiretime/2 pexpiretime/2 del/-2 unlink/-2 expire/-3 \
    pexpire/-3 expireat/-3 pexpireat/-3 persist/2 hget/3 hmget/-3 hgetall/2 hexists/3 hlen/2 \
    hkeys/2 hvals/2 hstrlen/3 hscan/-3 hset/-4 hsetnx/4 hmset/-4 hdel/-3 hincrby/4 \
    hincrbyfloat/4 smembers/2 sismember/3 smismember/-3 scard/2 sscan/-3 sadd/-3 srem/-3 spop/-2 \
    llen/2 lindex/3 lrange/4 lpush/-3 rpush/-3 lpop/-2 rpop/-2 ltrim/4 lrem/4 lset/4 zscore/3 \
    zcard/2 zcount/4 zrank/3 zrevrank/3 zrange/-4 zrevrange/-4 zrangebyscore/-4 \
    zrevrangebyscore/-4 zscan/-3 zadd/-4 zincrby/4 zrem/-3 zremrangebyscore/4 zremrangebyrank/4 \
    zpopmin/-2 zpopmax/-2";

#[test]
fn a_new_command_has_a_new_level() {
    for spec in TABLE.iter().filter(|spec| spec.has_handler() && spec.level <= LEVEL_4) {
        let entry = format!("{}/{}", spec.name, spec.arity);
        assert!(RELEASED_AT_LEVEL_4.split(' ').any(|it| it == entry), "{entry} needs a new level");
    }
}

#[test]
fn the_table_knows_which_commands_create_a_key() {
    for spec in TABLE.iter().filter(|it| it.has_handler() && it.is_write && it.name != "move") {
        let mut args = vec![spec.name.into()];
        args.resize(integer::magnitude(spec.arity), "1".into());
        match spec.name {
            "bitfield" => args.extend(["SET", "u8", "0", "1"].map(Into::into)),
            "xadd" => args[2] = "*".into(),
            "xgroup" => {
                args = ["xgroup", "create", "1", "g", "0", "mkstream"].map(Into::into).into()
            }
            "restore" => args[3] = crate::dump::sealed(vec![0, 0]),
            _ => {}
        }
        let operation = Operation::new("1".into(), vec![Command::new(args).unwrap()]).unwrap();
        let outcome = operation.apply(None, &Environment::new(0, 0)).unwrap();
        assert_eq!(operation.may_create(), outcome.change != Change::Keep, "{spec:?}");
    }
}

#[test]
fn a_script_that_names_struct_or_cmsgpack_has_level_7() {
    for (body, level) in [
        ("return struct.size('b')", LEVEL_7),
        ("return _G['cmsgpack'].pack(1)", LEVEL_7),
        ("local structure, my_struct", LEVEL_4),
    ] {
        let command = Command::new(["EVAL", body, "1", "struct"].map(Into::into).to_vec()).unwrap();
        assert_eq!(
            Operation::new("struct".into(), vec![command]).unwrap().level(),
            level,
            "{body}"
        );
    }
}
