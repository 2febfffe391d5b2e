//! Adds checks of the time limit to code that has no calls or loops.
//!
//! Luau runs the interrupt handler only at calls, returns, loops and long jumps. But one operator can
//! take tens of milliseconds on a large string, and a script can have thousands of them in a row.
//!
//! So every few operators, one is moved to the end of its function, with a long jump there and another
//! one back. All other instructions keep their positions, and their jumps stay valid.

use crate::bytecode::Code;

/// The greatest total cost of the instructions between two interrupts.
const MAX_COST: u8 = 24;
/// The cost of an instruction that may copy, compare or parse strings.
const STRING_COST: u8 = 8;
/// The cost of an instruction that may search or resize a table.
const TABLE_COST: u8 = 1;

const NOP: u32 = 0;
/// The long jump. Its offset has 24 bits.
const JUMPX: u32 = 67;

/// Returns `None` if the code has an unknown instruction.
pub(crate) fn insert(code: &mut Code) -> Option<()> {
    let end = code.words.len();
    // For each position, the greatest cost since an interrupt on any path that leads there. One pass
    // is enough, because every backward jump is an interrupt.
    let mut costs = vec![0; end + 1];
    let mut position = 0;
    while position < end {
        let instruction = Instruction::decode(code.words[position], position)?;
        let mut cost = instruction.cost.map_or(0, |cost| costs[position] + cost);
        if cost > MAX_COST {
            move_to_end(code, position, &instruction)?;
            cost = 0;
        }
        position += instruction.words;
        for next in instruction.target.into_iter().chain([position]) {
            costs[next] = cost.max(*costs.get(next)?);
        }
    }
    Some(())
}

struct Instruction {
    words: usize,
    /// `None` if the instruction is an interrupt.
    cost: Option<u8>,
    /// The position to which it may jump without an interrupt.
    target: Option<usize>,
}

impl Instruction {
    /// Decodes the instructions that the compiler emits without optimizations. The names are those of
    /// `LuauOpcode` in Luau's source.
    fn decode(word: u32, position: usize) -> Option<Self> {
        let target = (position + 1).checked_add_signed((word.cast_signed() >> 16) as isize);
        let (words, cost, target) = match word & 0xff {
            // CALL, RETURN, JUMPBACK, FORNLOOP
            21 | 22 | 24 | 57 | JUMPX => (1, None, None),
            // FORGLOOP, CALLFB
            58 | 87 => (2, None, None),
            // ADD to POWK, CONCAT, MINUS, SUBRK, DIVRK, IDIV, IDIVK
            33..=44 | 49 | 51 | 71 | 72 | 81 | 82 => (1, Some(STRING_COST), None),
            // JUMPIFLE, JUMPIFLT and their negations
            28 | 29 | 31 | 32 => (2, Some(STRING_COST), target),
            // FORNPREP
            56 => (1, Some(STRING_COST), target),
            // GETTABLE, SETTABLE, GETTABLEN, SETTABLEN, LENGTH, DUPTABLE
            13 | 14 | 17 | 18 | 52 | 54 => (1, Some(TABLE_COST), None),
            // GETTABLEKS, SETTABLEKS, NEWTABLE
            15 | 16 | 53 => (2, Some(TABLE_COST), None),
            // JUMPIFEQ, JUMPIFNOTEQ
            27 | 30 => (2, Some(TABLE_COST), target),
            // JUMP, JUMPIF, JUMPIFNOT, the forms of FORGPREP
            23 | 25 | 26 | 59 | 61 | 76 => (1, Some(0), target),
            // The forms of JUMPXEQK
            77..=80 => (2, Some(0), target),
            // GETGLOBAL, SETGLOBAL, NAMECALL, SETLIST, LOADKX
            7 | 8 | 20 | 55 | 66 => (2, Some(0), None),
            // Loads, upvalues, closures, logical operators and variable arguments
            NOP | 2..=6 | 9..=11 | 19 | 45..=48 | 50 | 63..=65 | 70 => (1, Some(0), None),
            _ => return None,
        };
        Some(Self { words, cost, target })
    }
}

fn move_to_end(code: &mut Code, position: usize, instruction: &Instruction) -> Option<()> {
    let Code { words, lines } = code;
    let moved = words.len();
    let next = position + instruction.words;
    words.extend_from_within(position..next);
    words[position..next].fill(NOP);
    words[position] = long_jump(position, moved)?;
    words.push(long_jump(words.len(), next)?);
    if let Some(target) = instruction.target {
        // The target may be out of reach for 16 bits, so the instruction branches to a long jump.
        words[moved] = words[moved] & 0xffff | offset(moved, words.len())? << 16;
        words.push(long_jump(words.len(), target)?);
    }
    lines.resize(words.len(), lines[position]);
    Some(())
}

fn long_jump(from: usize, to: usize) -> Option<u32> {
    Some(JUMPX | offset(from, to)? << 8)
}

/// The offset of a jump in two's complement, if it fits into 24 bits.
fn offset(from: usize, to: usize) -> Option<u32> {
    let offset = i32::try_from(to.cast_signed() - from.cast_signed() - 1).ok()?;
    (offset.abs() < 1 << 23).then_some(offset.cast_unsigned())
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, rc::Rc, time::Duration};

    use mlua::{Lua, VmState, chunk::ChunkMode};

    use crate::{ScriptLimits, compile::compile};

    #[test]
    fn operators_are_interrupted_and_keep_their_results() {
        for (statement, min_interrupts) in [
            ("x = x + s - s * s / s % s ^ s", 1_000),
            ("x = -x", 200),
            ("s = s .. 1", 200),
            ("if s < '3' then x = s else type(x) end", 200),
            ("if s >= '3' then type(x) end", 200),
            ("x = x + (x % 3 <= 1 and 1 or 2)", 500),
            ("for i = s, 0 do end", 200),
            ("for i = s + 0 + 0 + 0, 3 do x = x + i end", 200),
            ("t[x] = t.a x = #t", 100),
            ("t = {a = 1} t = {...}", 50),
            ("x = t == t", 30),
        ] {
            let statements = format!("{statement}\n").repeat(1_000);
            let source =
                format!("local x, s, t = 1, '2', {{}} {statements} return tostring(x) .. s");
            let lua = Lua::new();
            let interrupts = Rc::new(Cell::new(0));
            let expected: String = lua.load(&source).call(()).unwrap();

            let counter = Rc::clone(&interrupts);
            lua.set_interrupt(move |_| {
                counter.set(counter.get() + 1);
                Ok(VmState::Continue)
            });
            let limits = ScriptLimits { time: Duration::MAX, ..ScriptLimits::default() };
            let chunk = lua.load(compile(source.as_bytes(), limits).unwrap());
            let actual: String = chunk.set_mode(ChunkMode::Binary).call(()).unwrap();
            assert_eq!(actual, expected, "{statement}");
            assert!(interrupts.get() >= min_interrupts, "{statement}: {}", interrupts.get());
        }
    }
}
