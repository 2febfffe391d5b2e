//! Encrypts for public keys with [age](https://age-encryption.org/v1), so that a writer cannot read what it has written.

mod keys;

use std::{
    fmt, fs,
    io::{self, BufRead, ErrorKind, Read, Write},
    path::{Path, PathBuf},
};

use age::{DecryptError, Decryptor, Encryptor, stream::StreamWriter};

use self::keys::{PrivateKey, PublicKey};
use super::invalid;

/// The start of a private key.
const SECRET: &str = "AGE-SECRET-KEY-";
/// The start of the identity of a hardware token, or of another plugin of age.
const PLUGIN: &str = "AGE-PLUGIN-";
/// Headers name a recipient by the end of its key. The whole key would let anyone who can write to the store forge files.
const HINT_CHARS: usize = 8;
/// The points of small order, for which the shared secret is zero (RFC 7748 §6.1) and `age` panics. Each ends before the last
/// byte, whose top bit X25519 ignores.
const SMALL_ORDER_PREFIXES: [&str; 7] = [
    "age1qqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqq",
    "age1qyqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqq",
    "age1ur4h5lpmgxu2u9jku0a0r87ydtdqnr0tnsetrlvxvgz3vh6fh",
    "age1t7wft09r2zxzfvwsk92eeql0tvzyghxytqwgapkcyf8dm5ylz",
    "age1anlllllllllllllllllllllllllllllllllllllllllllllll",
    "age1ahlllllllllllllllllllllllllllllllllllllllllllllll",
    "age1amlllllllllllllllllllllllllllllllllllllllllllllll",
];

/// The public keys to encrypt for. Without any, nothing is encrypted.
#[derive(Clone, Debug, Default)]
pub struct Recipients(Vec<PublicKey>);

/// The private keys to decrypt with.
#[derive(Clone, Default)]
pub struct Identities(Vec<PrivateKey>);

/// A writer that encrypts if there are recipients. Its output is truncated unless it is [finished](Self::finish).
pub struct Encrypting<W>(Stream<W>);

enum Stream<W> {
    Plain(W),
    Encrypted(Box<StreamWriter<W>>),
}

/// Replaces the library's message for damaged contents, "decryption error".
struct Decrypting<R>(R);

impl<R: Read> Read for Decrypting<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::InvalidData => invalid("it was changed or truncated after it was encrypted"),
            _ => error,
        })
    }
}

impl Recipients {
    /// Parses keys, and files with one key per line.
    ///
    /// # Errors
    /// If a key is invalid, or a file has none. No message quotes a key, which may be a private one.
    pub fn load(keys: &[String], files: &[PathBuf]) -> io::Result<Self> {
        let parse = |key: &str| {
            let lower_case = key.trim().to_ascii_lowercase();
            if SMALL_ORDER_PREFIXES.iter().any(|it| lower_case.starts_with(it)) {
                return Err("is not the public key of any private key");
            }
            PublicKey::parse(key.trim()).ok_or_else(|| {
                if is_secret(key) {
                    "is a private key; `age-keygen -y` prints its public key"
                } else if lower_case.starts_with("age1") {
                    "is mistyped, or needs a plugin; the supported kinds are those of `age-keygen`, and age1tag1... or age1tagpq1... for hardware tokens"
                } else {
                    "is not a public key from `age-keygen`, which begins with age1"
                }
            })
        };
        let named =
            keys.iter().map(|key| parse(key).map_err(|it| invalid(format!("a recipient {it}"))));
        let mut all: Vec<PublicKey> = named.collect::<io::Result<_>>()?;
        for file in files {
            all.extend(keys_in(file, parse)?);
        }
        if all.iter().any(|it| it.is_post_quantum() != all[0].is_post_quantum()) {
            return Err(invalid(
                "either all recipients must be post-quantum keys (age1pq1... or age1tagpq1...), or none",
            ));
        }
        all.sort_by_cached_key(PublicKey::text);
        all.dedup();
        Ok(Self(all))
    }

    /// Whether nothing is encrypted.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks that an archive for these recipients can be restored.
    ///
    /// # Errors
    /// If all are hardware tokens. Only `age` can use those, and it cannot read the changes in an archive.
    pub fn check_for_archive(&self) -> io::Result<()> {
        if !self.is_empty() && self.0.iter().all(PublicKey::is_hardware) {
            return Err(invalid(
                "restoring an archive with a hardware token is not supported; add a recipient from `age-keygen`",
            ));
        }
        Ok(())
    }

    /// Begins an age file, or passes everything through if there are no recipients.
    ///
    /// # Errors
    /// If `output` fails.
    pub fn encrypt<W: Write>(&self, output: W) -> io::Result<Encrypting<W>> {
        if self.is_empty() {
            return Ok(Encrypting(Stream::Plain(output)));
        }
        let recipients = self.0.iter().map(PublicKey::as_recipient);
        let encryptor = Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
        Ok(Encrypting(Stream::Encrypted(Box::new(encryptor.wrap_output(output)?))))
    }

    /// The ends of the keys, in a fixed order.
    pub(crate) fn hints(&self) -> Vec<String> {
        self.0.iter().map(hint).collect()
    }
}

impl Identities {
    /// Reads files of `age-keygen`.
    ///
    /// # Errors
    /// If a file has an invalid key or none.
    pub fn load(files: &[PathBuf]) -> io::Result<Self> {
        let parse = |key: &str| {
            PrivateKey::parse(key).ok_or_else(|| {
                if key.starts_with("age1") {
                    "is a public key, and decrypting needs the private one"
                } else if key.starts_with(PLUGIN) {
                    "needs a plugin; decrypt the backup with `age -d`, and use its output"
                } else {
                    "is not a private key from `age-keygen`"
                }
            })
        };
        let keys = files.iter().map(|file| keys_in(file, parse));
        Ok(Self(keys.collect::<io::Result<Vec<_>>>()?.concat()))
    }

    /// Whether nothing can be decrypted.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Decrypts an age file. `hints` name its recipients, if they are known: a wrong key and a damaged header look alike.
    ///
    /// # Errors
    /// [`ErrorKind::PermissionDenied`] without a matching key, and [`ErrorKind::InvalidData`] for damage.
    pub fn decrypt<'a>(
        &self,
        input: impl BufRead + 'a,
        hints: &[String],
    ) -> io::Result<Box<dyn Read + 'a>> {
        let no_key = |more: &str| {
            let problem = if self.is_empty() {
                "it is encrypted; name the file with the private key in --identity"
            } else {
                "no key of --identity decrypts it"
            };
            io::Error::new(ErrorKind::PermissionDenied, format!("{problem}{more}"))
        };
        if !hints.is_empty() && !self.0.iter().any(|it| hints.contains(&hint(&it.to_public()))) {
            let hints: Vec<_> =
                hints.iter().map(|it| format!("age1...{}", it.escape_default())).collect();
            return Err(no_key(&format!(" (its recipients are {})", hints.join(", "))));
        }
        let identities = self.0.iter().map(PrivateKey::as_identity);
        match Decryptor::new_buffered(input).and_then(|it| it.decrypt(identities)) {
            Ok(reader) => Ok(Box::new(Decrypting(reader))),
            Err(DecryptError::Io(error)) => Err(error),
            Err(DecryptError::NoMatchingKeys) if hints.is_empty() => Err(no_key("")),
            Err(_) => Err(invalid("the header of its encryption is invalid")),
        }
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(PrivateKey::to_public)).finish()
    }
}

impl<W: Write> Encrypting<W> {
    /// Writes the end, and returns the output.
    ///
    /// # Errors
    /// If the output fails.
    pub fn finish(self) -> io::Result<W> {
        match self.0 {
            Stream::Plain(output) => Ok(output),
            Stream::Encrypted(stream) => stream.finish(),
        }
    }

    fn output(&mut self) -> &mut dyn Write {
        match &mut self.0 {
            Stream::Plain(output) => output,
            Stream::Encrypted(stream) => stream,
        }
    }
}

impl<W: Write> Write for Encrypting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output().flush()
    }
}

fn keys_in<T>(file: &Path, parse: impl Fn(&str) -> Result<T, &'static str>) -> io::Result<Vec<T>> {
    if is_secret(&file.to_string_lossy()) {
        return Err(invalid("expected the name of a file, and found a private key"));
    }
    let shown = file.display();
    let text =
        fs::read_to_string(file).map_err(|it| invalid(format!("cannot read {shown}: {it}")))?;
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
    let keys = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')).map(
        |(line, number)| {
            parse(line).map_err(|problem| invalid(format!("line {number} of {shown} {problem}")))
        },
    );
    let keys = keys.collect::<io::Result<Vec<T>>>()?;
    if keys.is_empty() { Err(invalid(format!("{shown} has no key"))) } else { Ok(keys) }
}

fn is_secret(text: &str) -> bool {
    text.to_ascii_uppercase().contains(SECRET)
}

fn hint(recipient: &PublicKey) -> String {
    let key = recipient.text();
    key[key.len() - HINT_CHARS..].to_owned()
}

/// A new pair of keys.
#[cfg(test)]
#[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
pub(crate) fn generate() -> (Recipients, Identities) {
    let identity = PrivateKey::Classic(age::x25519::Identity::generate());
    (Recipients(vec![identity.to_public()]), Identities(vec![identity]))
}
