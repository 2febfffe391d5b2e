//! The workloads for groups of keys, and their random requests.

use quorate_checkers::Random;

use super::{
    model::{Command, KEYS, Values},
    wire::Form,
};

/// Sets draw their members from this many, so that a move often finds its member.
const MEMBERS: i64 = 3;

/// The workload of a group.
#[derive(Clone, Copy, Debug)]
pub(super) enum Family {
    /// Transfers between accounts, in transactions and scripts.
    Accounts,
    /// Strings that are written, renamed and deleted together.
    Strings,
    /// Elements that move between lists.
    Lists,
    /// Members that move between sets.
    Sets,
}

impl Family {
    pub(super) fn of(group: u64) -> Self {
        match group % 4 {
            0 => Self::Accounts,
            1 => Self::Strings,
            2 => Self::Lists,
            _ => Self::Sets,
        }
    }

    /// A request that reads the whole group.
    pub(super) fn audit(self) -> (Form, Vec<Command>) {
        match self {
            Self::Accounts | Self::Strings => (Form::Plain, vec![Command::MGet]),
            Self::Lists => (Form::Multi, (0..KEYS).map(Command::LRange).collect()),
            Self::Sets => (Form::Multi, (0..KEYS).map(Command::SMembers).collect()),
        }
    }

    /// Draws a request. No other request uses the number `unique`.
    pub(super) fn draw(self, unique: i64, random: &mut Random) -> (Form, Vec<Command>) {
        if random.chance(0.25) {
            return self.audit();
        }
        let from = random.index(KEYS);
        let to = (from + 1 + random.index(KEYS - 1)) % KEYS;
        let member = unique % MEMBERS;
        // Commands on one key are no transactions, and must be ordered with those that are.
        let command = match (self, random.below(10)) {
            (Self::Accounts | Self::Strings, 0) => Command::Get(from),
            (Self::Accounts, 1) => Command::IncrBy(from, unique),
            (Self::Accounts, _) => {
                let forms = [Form::Multi, Form::Watched, Form::Script, Form::UndeclaredScript];
                let transfer = vec![Command::IncrBy(from, -unique), Command::IncrBy(to, unique)];
                return (*random.pick(&forms), transfer);
            }
            (Self::Strings, 1) => Command::Set(from, unique),
            (Self::Strings, 2..6) => Command::MSet(unique),
            (Self::Strings, 6) => Command::Exists,
            (Self::Strings, 7) | (Self::Lists, 0) => Command::Rename(from, to),
            (Self::Strings, _) => Command::Del,
            (Self::Lists, 1) => Command::RenameNx(from, to),
            (Self::Lists, 2) => Command::LPop(from),
            (Self::Lists, 3..6) => Command::RPush(from, unique),
            (Self::Lists, _) => Command::LMove(from, to),
            (Self::Sets, 0) => Command::SUnion,
            (Self::Sets, 1) => Command::SRem(from, member),
            (Self::Sets, 2..5) => Command::SAdd(from, member),
            (Self::Sets, _) => Command::SMove(from, to, member),
        };
        let is_plain = matches!(self, Self::Strings) || random.chance(0.7);
        let forms = [Form::Multi, Form::Script, Form::UndeclaredScript];
        (if is_plain { Form::Plain } else { *random.pick(&forms) }, vec![command])
    }
}

/// Replaces increments by writes of the sums, as a client does that has read the values after `WATCH`.
pub(super) fn precomputed(commands: &[Command], values: &Values) -> Vec<Command> {
    let precomputed = |&command| match command {
        Command::IncrBy(key, amount) => {
            Command::Set(key, values[key].first().unwrap_or(&0) + amount)
        }
        other => other,
    };
    commands.iter().map(precomputed).collect()
}
