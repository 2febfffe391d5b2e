//! Certificates and private keys in PEM form (RFC 7468).

use rustls::pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{Error, PemObject},
};

use crate::decode;

/// Why a certificate or private key could not be read from a file. The messages never quote the
/// file, because it may contain a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// The file is empty or contains only whitespace.
    #[error("it is empty")]
    Empty,
    /// The file is in binary DER format, not PEM.
    #[error(
        "it is binary (DER); convert it with `openssl x509 -inform der`, or `openssl pkey -inform der` if it is a key"
    )]
    Der,
    /// The file is a PKCS #12 archive, not PEM.
    #[error(
        "it is a PKCS #12 archive (.p12, .pfx); extract the certificate and the key with `openssl pkcs12 -nodes`"
    )]
    Pkcs12,
    /// The private key is encrypted with a passphrase.
    #[error(
        "the key is protected by a passphrase, which is not supported; remove it with `openssl pkey`"
    )]
    Encrypted,
    /// A certificate was expected, but the file contains only a private key.
    #[error("it has a private key, but no certificate")]
    OnlyKey,
    /// A private key was expected, but the file contains only a certificate.
    #[error("it has a certificate, but no private key")]
    OnlyCertificate,
    /// A PEM section has no `END` line.
    #[error("it is truncated; copy it again")]
    Cut,
    /// The file contains no PEM certificate or private key.
    #[error("it has no line like -----BEGIN CERTIFICATE----- or -----BEGIN PRIVATE KEY-----")]
    NotPem,
    /// The file, or a PEM section in it, cannot be decoded.
    #[error("it is damaged; copy it again")]
    Damaged,
}

/// Parses the certificates in a PEM file, in file order. The result is never empty.
///
/// # Errors
/// [`PemError`] if the file contains no certificate, or a malformed one.
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let text = text(file)?;
    let sections = sections(&text, "CERTIFICATE");
    if sections.is_empty() {
        let has_key = !self::sections(&text, "PRIVATE KEY").is_empty();
        return Err(if has_key { PemError::OnlyKey } else { PemError::NotPem });
    }
    let found = CertificateDer::pem_slice_iter(sections.as_bytes());
    found.collect::<Result<_, _>>().map_err(|error| explained(&error))
}

/// Parses the first private key in a PEM file.
///
/// # Errors
/// [`PemError`] if the file contains no private key, or the key is malformed or encrypted.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let text = text(file)?;
    let sections = sections(&text, "PRIVATE KEY");
    if sections.is_empty() {
        let has_certificate = !self::sections(&text, "CERTIFICATE").is_empty();
        return Err(if has_certificate { PemError::OnlyCertificate } else { PemError::NotPem });
    }
    if sections.contains("ENCRYPTED") {
        return Err(PemError::Encrypted);
    }
    PrivateKeyDer::from_pem_slice(sections.as_bytes()).map_err(|error| explained(&error))
}

fn text(file: &[u8]) -> Result<String, PemError> {
    match decode(file) {
        Ok(text) if text.trim().is_empty() => Err(PemError::Empty),
        Ok(text) => Ok(text),
        Err(_) => Err(binary(file)),
    }
}

/// Identifies the format of a file that is not text.
fn binary(file: &[u8]) -> PemError {
    /// The first element of a PKCS #12 archive: its version, 3, as a DER integer.
    const VERSION_3: [u8; 3] = [2, 1, 3];
    match file {
        [0x30, rest @ ..] if rest.windows(3).take(5).any(|it| it == VERSION_3) => PemError::Pkcs12,
        [0x30, ..] => PemError::Der,
        _ => PemError::Damaged,
    }
}

/// Extracts the PEM sections whose label ends with `kind`, and restores their line breaks. Keys
/// often arrive reformatted: indented in YAML, with a literal `\n` in environment variables and
/// JSON, or joined into one line by a web form.
fn sections(text: &str, kind: &str) -> String {
    let text = without_comments(&text.replace("\\n", "\n"));
    // Splitting at the dashes yields the `BEGIN` label, the body and the `END` label in turn.
    let mut parts = text.split("-----").map(str::trim);
    let mut sections = String::new();
    while let Some(part) = parts.next() {
        if part.starts_with("BEGIN ") && part.ends_with(kind) {
            let body = parts.next().unwrap_or_default().split_whitespace().collect::<Vec<_>>();
            let end = parts.next().unwrap_or_default();
            sections += &format!("-----{part}-----\n{}\n-----{end}-----\n", body.join("\n"));
        }
    }
    sections
}

/// Removes the lines that start with `#`, so that a certificate that is commented out is not trusted.
fn without_comments(text: &str) -> String {
    let mut lines: Vec<_> = text.trim().split(['\n', '\r']).collect();
    // In a file that was joined into one line, the end of a comment is unknown.
    if lines.len() > 1 {
        lines.retain(|line| !line.trim_start().starts_with('#'));
    }
    lines.join("\n")
}

fn explained(error: &Error) -> PemError {
    match error {
        Error::MissingSectionEnd { .. } => PemError::Cut,
        _ => PemError::Damaged,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the PEM syntax of this certificate and key is checked, not their contents.
    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nMIIBpjCCAUygAwIBAgIUfcQfzj\nZ+peWfCzS5\n-----END CERTIFICATE-----\n";
    const KEY: &str =
        "-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMG\nByqG\n-----END PRIVATE KEY-----\n";

    /// Encodes text the way some editor or tool would save it.
    type Form = fn(&str) -> Vec<u8>;

    fn utf16(text: &str) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn a_file_is_the_same_however_it_was_saved_or_copied() {
        let certificate = certificates(CERTIFICATE.as_bytes());
        let key = private_key(KEY.as_bytes());
        assert!(certificate.is_ok() && key.is_ok());
        let forms: [(&str, Form); 9] = [
            ("a byte order mark", |text| format!("\u{feff}{text}").into()),
            ("UTF-16", utf16),
            ("CRLF", |text| text.replace('\n', "\r\n").into()),
            ("CR", |text| text.replace('\n', "\r").into()),
            ("indented", |text| text.replace('\n', "\n    ").into()),
            ("escaped", |text| text.replace('\n', "\\n").into()),
            ("spaces for line breaks", |text| text.replace('\n', " ").into()),
            ("no line breaks", |text| text.replace('\n', "").into()),
            ("text before it", |text| format!("Bag Attributes\n  name: n1 - ours\n{text}").into()),
        ];
        for (form, saved) in forms {
            assert_eq!(certificates(&saved(CERTIFICATE)), certificate, "{form}");
            assert_eq!(private_key(&saved(KEY)), key, "{form}");
        }
        let both = format!("{CERTIFICATE}{KEY}{CERTIFICATE}");
        assert_eq!(certificates(both.as_bytes()).unwrap().len(), 2);
        assert_eq!(private_key(both.as_bytes()), key);
    }

    #[test]
    fn a_certificate_that_is_commented_out_is_skipped() {
        let old = CERTIFICATE.replace("MIIB", "MIIC");
        for line_break in ["\n# ", "\n", " ", "\\n"] {
            let file = format!("# {}\n{CERTIFICATE}", old.replace('\n', line_break));
            assert_eq!(
                certificates(file.as_bytes()),
                certificates(CERTIFICATE.as_bytes()),
                "{file}"
            );
        }
    }

    #[test]
    fn what_is_no_certificate_or_key_is_named_and_never_shown() {
        let encrypted = KEY.replace("PRIVATE", "ENCRYPTED PRIVATE");
        let old = KEY.replace("MIGH", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nMIGH");
        for (file, of_certificate, of_key) in [
            (&b""[..], PemError::Empty, PemError::Empty),
            (b"\xef\xbb\xbf\r\n", PemError::Empty, PemError::Empty),
            (b"0\x82\x01\xa60\x82\x01\x4c", PemError::Der, PemError::Der),
            (b"0\x77\x02\x01\x01\x04\x20\x99", PemError::Der, PemError::Der),
            (b"0\x82\x01\xa6\x02\x01\x030\x82", PemError::Pkcs12, PemError::Pkcs12),
            (b"a password", PemError::NotPem, PemError::NotPem),
            (encrypted.as_bytes(), PemError::OnlyKey, PemError::Encrypted),
            (old.as_bytes(), PemError::OnlyKey, PemError::Encrypted),
            (&KEY.as_bytes()[..35], PemError::OnlyKey, PemError::Cut),
            (b"\xff\xfe\xff", PemError::Damaged, PemError::Damaged),
        ] {
            let shown = String::from_utf8_lossy(file);
            assert_eq!(certificates(file), Err(of_certificate), "{shown}");
            assert_eq!(private_key(file).unwrap_err(), of_key, "{shown}");
        }
        assert_eq!(certificates(&CERTIFICATE.as_bytes()[..60]), Err(PemError::Cut));
        assert_eq!(certificates(KEY.as_bytes()), Err(PemError::OnlyKey));
        assert_eq!(private_key(CERTIFICATE.as_bytes()).unwrap_err(), PemError::OnlyCertificate);
        let damaged = KEY.replace('M', "*");
        assert_eq!(private_key(damaged.as_bytes()).unwrap_err(), PemError::Damaged);
    }
}
