//! Rewrites the instructions in the output of Luau's compiler.
//!
//! The format is defined by `Bytecode.h` and `lvmload.cpp` in Luau's source.

/// The version of the format, and that of its type information.
const VERSIONS: [u8; 2] = [14, 3];

/// The instructions of one function.
pub(crate) struct Code {
    /// Each instruction takes one or two words.
    pub(crate) words: Vec<u32>,
    /// The source line of each word.
    pub(crate) lines: Vec<u32>,
}

/// Applies `edit` to each function. Returns `None` if `edit` does, or if the format is unknown.
pub(crate) fn rewrite(bytecode: &[u8], edit: fn(&mut Code) -> Option<()>) -> Option<Vec<u8>> {
    let mut reader = Reader(bytecode);
    let mut output = reader.section(Reader::header)?.to_vec();
    let functions = reader.varint()?;
    write_varint(functions, &mut output);
    for _ in 0..functions {
        let len = reader.varint()?;
        let function = rewrite_function(Reader(reader.bytes(len)?), edit)?;
        write_varint(function.len(), &mut output);
        output.extend(function);
    }
    write_varint(reader.varint()?, &mut output); // the main function
    reader.0.is_empty().then_some(output)
}

fn rewrite_function(mut reader: Reader<'_>, edit: fn(&mut Code) -> Option<()>) -> Option<Vec<u8>> {
    let mut output = reader.section(Reader::signature)?.to_vec();
    let words = reader.list(Reader::word)?;
    let constants = reader.section(Reader::constants_and_name)?;
    let mut code = Code { lines: reader.lines(words.len())?, words };
    edit(&mut code)?;
    write_varint(code.words.len(), &mut output);
    output.extend(code.words.iter().flat_map(|word| word.to_le_bytes()));
    output.extend(constants);
    write_lines(&code.lines, &mut output);
    output.extend(reader.literal(&[0])?); // no names of variables
    // The feedback slots and the inlining cost are copied unchanged. The slots refer to calls by position, so `edit` must not move calls.
    output.extend(reader.0);
    Some(output)
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn header(&mut self) -> Option<()> {
        self.literal(&VERSIONS)?;
        self.list(Self::string)?;
        self.literal(&[0]).map(drop) // no userdata types
    }

    fn signature(&mut self) -> Option<()> {
        self.bytes(5)?; // the stack size, the numbers of parameters and upvalues, and flags
        self.string() // the type information
    }

    fn constants_and_name(&mut self) -> Option<()> {
        self.list(Self::constant)?;
        self.list(Self::varint)?; // the nested functions
        self.varint()?; // the first line
        self.varint().map(drop)
    }

    fn constant(&mut self) -> Option<()> {
        match self.byte()? {
            0 => Some(()),                                             // nil
            1 => self.byte().map(drop),                                // a boolean
            2 => self.bytes(8).map(drop),                              // a number
            3 | 6 => self.varint().map(drop),                          // a string or a closure
            5 => self.list(Self::varint).map(drop),                    // the keys of a table
            8 => self.list(|it| it.varint().and(it.word())).map(drop), // its keys and values
            _ => None,
        }
    }

    /// A word's line is its own offset plus the base of its interval. Both are delta-encoded.
    fn lines(&mut self, words: usize) -> Option<Vec<u32>> {
        self.literal(&[1])?;
        let interval = 1_usize.checked_shl(self.byte()?.into())?;
        let mut lines = Vec::with_capacity(words);
        let mut base = 0_u32;
        let mut offset = 0_u8;
        for deltas in self.bytes(words)?.chunks(interval) {
            base = base.wrapping_add(self.word()?);
            for delta in deltas {
                offset = offset.wrapping_add(*delta);
                lines.push(base + u32::from(offset));
            }
        }
        Some(lines)
    }

    /// Returns the bytes that `read` consumes.
    fn section(&mut self, read: fn(&mut Self) -> Option<()>) -> Option<&'a [u8]> {
        let start = self.0;
        read(self)?;
        Some(&start[..start.len() - self.0.len()])
    }

    fn list<T>(&mut self, read: fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.varint()?).map(|_| read(self)).collect()
    }

    fn string(&mut self) -> Option<()> {
        let len = self.varint()?;
        self.bytes(len).map(drop)
    }

    fn varint(&mut self) -> Option<usize> {
        let len = self.0.iter().position(|byte| *byte < 0x80)? + 1;
        Some(self.bytes(len)?.iter().rfold(0, |high, byte| high << 7 | usize::from(byte & 0x7f)))
    }

    fn word(&mut self) -> Option<u32> {
        self.bytes(4)?.try_into().ok().map(u32::from_le_bytes)
    }

    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn literal(&mut self, expected: &[u8]) -> Option<&'a [u8]> {
        self.bytes(expected.len()).filter(|bytes| *bytes == expected)
    }

    fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }
}

/// Gives each word an interval of its own, so that neighbors may be any number of lines apart.
fn write_lines(lines: &[u32], output: &mut Vec<u8>) {
    output.extend([1, 0]);
    output.resize(output.len() + lines.len(), 0);
    for (line, previous) in lines.iter().zip([0].iter().chain(lines)) {
        output.extend(line.wrapping_sub(*previous).to_le_bytes());
    }
}

fn write_varint(mut number: usize, output: &mut Vec<u8>) {
    while number >= 0x80 {
        output.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    output.push(number.to_le_bytes()[0]);
}
