//! The format strings of `struct`.

use crate::native::CallError;

const MAX_INTEGER_BYTES: usize = 32;
/// The alignment that `!` selects without a number.
const DEFAULT_ALIGNMENT: usize = 8;

/// One option of a format.
#[derive(Clone, Copy)]
pub(super) enum Field {
    Integer {
        size_bytes: usize,
        is_signed: bool,
    },
    Float,
    Double,
    /// `x`: a zero byte.
    Padding,
    /// `cN`: a string of this length.
    FixedString(usize),
    /// `c0`: a string whose length, when unpacking, is the previous value.
    CountedString,
    /// `s`: a string that ends with a zero byte.
    TerminatedString,
    /// Any other character, for [`Format::apply`].
    Setting(u8),
}

impl Field {
    /// The size, or 0 if it depends on the value.
    pub(super) const fn size_bytes(self) -> usize {
        match self {
            Self::Integer { size_bytes, .. } | Self::FixedString(size_bytes) => size_bytes,
            Self::Float => 4,
            Self::Double => 8,
            Self::Padding => 1,
            Self::CountedString | Self::TerminatedString | Self::Setting(_) => 0,
        }
    }
}

/// The rest of a format, and the settings that its earlier options have made.
pub(super) struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    max_alignment: usize,
}

impl<'a> Format<'a> {
    pub(super) const fn new(text: &'a [u8]) -> Self {
        Self { rest: text, is_big_endian: false, max_alignment: 1 }
    }

    pub(super) fn next_field(&mut self) -> Result<Option<Field>, CallError> {
        let Some(&option @ 1..) = self.rest.split_off_first() else { return Ok(None) };
        let integer =
            |size_bytes| Field::Integer { size_bytes, is_signed: option.is_ascii_lowercase() };
        Ok(Some(match option {
            b'b' | b'B' => integer(1),
            b'h' | b'H' => integer(2),
            b'l' | b'L' | b'T' => integer(8),
            b'i' | b'I' => match self.number()?.unwrap_or(4) {
                size @ ..=MAX_INTEGER_BYTES => integer(size),
                size => {
                    return Err(CallError::Invalid(format!(
                        "integral size {size} is larger than limit of {MAX_INTEGER_BYTES}"
                    )));
                }
            },
            b'f' => Field::Float,
            b'd' => Field::Double,
            b'x' => Field::Padding,
            b'c' => match self.number()?.unwrap_or(1) {
                0 => Field::CountedString,
                size => Field::FixedString(size),
            },
            b's' => Field::TerminatedString,
            _ => Field::Setting(option),
        }))
    }

    /// Applies the [`Field::Setting`] that was just read.
    pub(super) fn apply(&mut self, option: u8) -> Result<(), CallError> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => {
                let alignment = self.number()?.unwrap_or(DEFAULT_ALIGNMENT);
                if !alignment.is_power_of_two() {
                    let message = format!("alignment {alignment} is not a power of 2");
                    return Err(CallError::Invalid(message));
                }
                self.max_alignment = alignment;
            }
            _ => {
                let reason = [&b"invalid format option '"[..], &[option, b'\'']].concat();
                return Err(CallError::argument(1, reason));
            }
        }
        Ok(())
    }

    /// The number of bytes to skip before a field at `offset`.
    pub(super) fn padding_bytes(&self, field: Field, offset: usize) -> usize {
        match (field, field.size_bytes().min(self.max_alignment)) {
            (Field::FixedString(_), _) | (_, 0) => 0,
            // Not a remainder: Redis masks even if the size is no power of two, as with `i3`.
            (_, alignment) => (alignment - (offset & (alignment - 1))) & (alignment - 1),
        }
    }

    /// Fills a zeroed field with as many of the low bytes of `bits` as fit.
    pub(super) fn write_bits(&self, bits: u64, field: &mut [u8]) {
        field.iter_mut().zip(bits.to_le_bytes()).for_each(|(to, byte)| *to = byte);
        if self.is_big_endian {
            field.reverse();
        }
    }

    /// The low 64 bits of a field.
    pub(super) fn read_bits(&self, field: &[u8]) -> u64 {
        let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        if self.is_big_endian {
            field.iter().fold(0, append)
        } else {
            field.iter().rfold(0, append)
        }
    }

    fn number(&mut self) -> Result<Option<usize>, CallError> {
        let mut number = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            let tens = number.unwrap_or(0_usize).saturating_mul(10);
            let longer = tens.saturating_add(usize::from(digit - b'0'));
            if i32::try_from(longer).is_err() {
                return Err(CallError::Invalid("integral size overflow".into()));
            }
            number = Some(longer);
            self.rest = rest;
        }
        Ok(number)
    }
}
