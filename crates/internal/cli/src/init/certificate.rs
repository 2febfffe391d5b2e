//! Reads certificates, and checks that nodes and clients will accept them.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::{SignedDuration, Timestamp};
use quorate_server::{Tls, TlsFiles};
use quorate_text::pem;
use rustls::{
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName},
    server::ParsedCertificate,
};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate, time::ASN1Time};

use super::hosts::{Hosts, Node};
use crate::doctor::wall_ms;

/// How long before a certificate expires there is a warning, as in `quorate status`.
const WARN_AHEAD: SignedDuration = days(21);

pub(super) const REPLACE_CA: &str = "see \"Replace the CA\" in docs/operations/security.md";

/// A certificate that can be parsed.
pub(super) struct Certificate(CertificateDer<'static>);

impl Certificate {
    pub(super) fn new(der: CertificateDer<'static>) -> Result<Self> {
        parse_x509_certificate(&der).context("it has a damaged certificate")?;
        Ok(Self(der))
    }

    /// Reads a PEM file as a node does. The result is never empty.
    pub(super) fn read_all(path: &Path) -> Result<Vec<Self>> {
        let read = || pem::certificates(&fs::read(path)?)?.into_iter().map(Self::new).collect();
        Result::with_context(read(), || format!("cannot read {}", path.display()))
    }

    pub(super) const fn der(&self) -> &CertificateDer<'static> {
        &self.0
    }

    pub(super) fn fields(&self) -> X509Certificate<'_> {
        parse_x509_certificate(&self.0).expect("it was parsed before").1
    }

    pub(super) fn start(&self) -> Timestamp {
        timestamp(self.fields().validity().not_before)
    }

    pub(super) fn expiry(&self) -> Timestamp {
        timestamp(self.fields().validity().not_after)
    }

    /// The strict form of RFC 7468, which every program reads.
    pub(super) fn pem(&self) -> String {
        let lines: String = self.0.chunks(48).map(|it| BASE64_STANDARD.encode(it) + "\n").collect();
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
    }

    fn names(&self, host: &str) -> Result<bool> {
        let name = ServerName::try_from(host)
            .with_context(|| format!("{host} cannot be a name in a certificate"))?;
        Ok(verify_server_name(&ParsedCertificate::try_from(&self.0)?, &name).is_ok())
    }
}

fn timestamp(time: ASN1Time) -> Timestamp {
    // A certificate that never expires ends on 9999-12-31 (RFC 5280 §4.1.2.5), a day after the largest timestamp.
    Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX)
}

pub(super) fn now() -> Result<Timestamp> {
    Ok(Timestamp::from_second((wall_ms() / 1000).try_into()?)?)
}

pub(super) const fn days(count: u16) -> SignedDuration {
    SignedDuration::from_hours(24 * count as i64)
}

/// The date in UTC, for messages.
pub(super) fn date(time: Timestamp) -> String {
    time.strftime("%F").to_string()
}

/// Fails if the node would not start with these files, or if clients would reject its certificate for the node's host or a
/// proxy. Returns warnings about certificates that expire soon.
pub(super) fn verify(files: &TlsFiles, node: &Node, hosts: &Hosts) -> Result<Vec<String>> {
    Tls::load(files.clone(), node.id.parse()?)?;
    let chain = Certificate::read_all(&files.cert)?;
    let trusted = Certificate::read_all(&files.ca)?;
    for host in [&node.host].into_iter().chain(hosts.proxies.names()) {
        ensure!(chain[0].names(host)?, "the certificate of {} is not valid for {host}", node.id);
    }

    let mut warnings = Vec::new();
    let soon = now()? + WARN_AHEAD;
    if chain[0].expiry() < soon {
        let id = &node.id;
        let date = date(chain[0].expiry());
        warnings.push(format!("the certificate of {id} expires on {date}"));
    }
    // Nodes ignore the validity period of a CA, but OpenSSL and browsers do not.
    let is_issuer = |ca: &&Certificate| {
        chain.iter().any(|it| it.fields().issuer().as_raw() == ca.fields().subject().as_raw())
    };
    let ca_expiry = trusted.iter().filter(is_issuer).map(Certificate::expiry).max();
    if let Some(date) = ca_expiry.filter(|expiry| *expiry < soon).map(date) {
        warnings.push(format!("the CA in tls/ca.crt is valid only until {date}; {REPLACE_CA}"));
    }
    Ok(warnings)
}
