//! The file of a base. It has the format of `backup --all`, compressed and possibly encrypted, so `import` can read it alone.

mod thread;

use std::{
    cell::RefCell,
    io::{self, BufRead, BufReader, Read, Write},
    rc::Rc,
};

use flate2::{Compression, Crc, CrcWriter, bufread::GzDecoder, write::GzEncoder};
use serde::{Deserialize, Serialize};

pub(super) use self::thread::BaseThread;
use super::files::Name;
use crate::{
    BackupLine, Exported,
    entry::now_ms,
    store::{Draft, Encrypting, Identities, ObjectReader, Recipients, Store, invalid},
};

/// Identifies the file of a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BaseFile {
    pub(super) bytes: u64,
    /// The checksum of its lines, or of its bytes if it is encrypted.
    checksum: u32,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) encrypted: bool,
    /// Whether it lacks pages that the cluster had lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) partial: bool,
    /// The number in its name, if that is lower than the base's own. An upload in parts needs a name before it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    number: Option<u64>,
}

impl BaseFile {
    pub(super) fn name(&self, base: u64) -> Name {
        name(self.number.unwrap_or(base), self.encrypted)
    }

    /// Verifies the checksum of the file. This needs no key.
    pub(super) fn check(&self, mut input: ObjectReader) -> io::Result<()> {
        let mut output = Measured::new(io::sink());
        if self.encrypted {
            io::copy(&mut input, &mut output)?
        } else {
            io::copy(&mut GzDecoder::new(input), &mut output)?
        };
        let is_expected = output.measure.checksum.sum() == self.checksum;
        if is_expected { Ok(()) } else { Err(invalid("its checksum is wrong")) }
    }
}

const fn name(number: u64, is_encrypted: bool) -> Name {
    if is_encrypted { Name::EncryptedBase(number) } else { Name::Base(number) }
}

/// The size and the checksum of the bytes so far.
#[derive(Default)]
struct Measure {
    bytes: u64,
    checksum: Crc,
}

/// A writer with its [`Measure`], or a reader that shares it with the owner of the decoders around it.
struct Measured<T, M = Measure> {
    inner: T,
    measure: M,
}

impl Measure {
    fn add(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.checksum.update(bytes);
    }
}

impl<W> Measured<W> {
    fn new(inner: W) -> Self {
        Self { inner, measure: Measure::default() }
    }
}

impl<W: Write> Write for Measured<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).inspect(|length| self.measure.add(&bytes[..*length]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<R: Read> Read for Measured<R, Rc<RefCell<Measure>>> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.measure.borrow_mut().add(&buffer[..length]);
        Ok(length)
    }
}

/// Reads the lines with the values of a base, and verifies its checksum at the end. It skips the header and the trailer.
pub(super) struct BaseLines {
    lines: BufReader<GzDecoder<BufReader<Box<dyn Read>>>>,
    line: Vec<u8>,
    of_lines: Crc,
    of_file: Rc<RefCell<Measure>>,
    expected: BaseFile,
}

impl BaseLines {
    pub(super) fn open(
        input: ObjectReader,
        expected: BaseFile,
        identities: &Identities,
        recipients: &[String],
    ) -> io::Result<Self> {
        let of_file = Rc::<RefCell<Measure>>::default();
        let input = Measured { inner: input, measure: Rc::clone(&of_file) };
        let input: Box<dyn Read> = if expected.encrypted {
            identities.decrypt(BufReader::new(input), recipients)?
        } else {
            Box::new(input)
        };
        let lines = BufReader::new(GzDecoder::new(BufReader::new(input)));
        Ok(Self { lines, line: Vec::new(), of_lines: Crc::new(), of_file, expected })
    }

    pub(super) fn next(&mut self) -> io::Result<Option<&[u8]>> {
        loop {
            self.line.clear();
            if self.lines.read_until(b'\n', &mut self.line)? == 0 {
                let checksum = if self.expected.encrypted {
                    self.of_file.borrow().checksum.sum()
                } else {
                    self.of_lines.sum()
                };
                let is_expected = checksum == self.expected.checksum;
                return if is_expected { Ok(None) } else { Err(invalid("it is another base")) };
            }
            self.of_lines.update(&self.line);
            if BackupLine::from_line(&self.line).is_none() {
                return Ok(Some(&self.line));
            }
        }
    }

    /// How much of the file has been read.
    pub(super) fn read_bytes(&self) -> u64 {
        self.of_file.borrow().bytes
    }
}

/// The layers through which the lines of a base go.
type Output = CrcWriter<GzEncoder<Encrypting<Measured<Box<dyn Draft>>>>>;

/// A base that is being written.
pub(super) struct NewBase {
    output: Output,
    number: u64,
    is_encrypted: bool,
}

/// A complete export that is not visible yet.
pub(super) struct ExportedBase {
    draft: Box<dyn Draft>,
    file: BaseFile,
}

impl NewBase {
    /// `number` is in its name unless the store can change that later. No other base may have it.
    pub(super) fn create(
        store: &dyn Store,
        number: u64,
        recipients: &Recipients,
    ) -> io::Result<Self> {
        let name = name(number, !recipients.is_empty());
        Self::new(store.create(&name.to_string())?, number, recipients)
    }

    fn new(draft: Box<dyn Draft>, number: u64, recipients: &Recipients) -> io::Result<Self> {
        let draft = Measured::new(draft);
        let is_encrypted = !recipients.is_empty();
        let mut output =
            CrcWriter::new(GzEncoder::new(recipients.encrypt(draft)?, Compression::fast()));
        output.write_all(&BackupLine::BackupBeganMs(now_ms()).to_line())?;
        Ok(Self { output, number, is_encrypted })
    }

    fn write_lines(&mut self, lines: &[u8]) -> io::Result<()> {
        self.output.write_all(lines)
    }

    pub(super) fn finish(mut self, done: Exported) -> io::Result<ExportedBase> {
        self.output.write_all(&BackupLine::BackupValues(done.values).to_line())?;
        let of_lines = self.output.crc().sum();
        let Measured { inner: mut draft, measure } = self.output.into_inner().finish()?.finish()?;
        draft.finish()?;
        let encrypted = self.is_encrypted;
        let number = Some(self.number);
        let checksum = if encrypted { measure.checksum.sum() } else { of_lines };
        let partial = done.is_partial;
        Ok(ExportedBase {
            draft,
            file: BaseFile { bytes: measure.bytes, checksum, encrypted, partial, number },
        })
    }
}

impl ExportedBase {
    /// Makes this the file of the base `number`. After a failure, it can be called again with the same number.
    pub(super) fn commit(&mut self, number: u64) -> io::Result<BaseFile> {
        if self.draft.rename(&name(number, self.file.encrypted).to_string()) {
            self.file.number = None;
        }
        self.draft.commit().map(|()| self.file)
    }
}
