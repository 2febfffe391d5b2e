//! The cluster's certificate authority.

use anyhow::{Context, Result};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

use super::{
    directory::{Directory, random_token},
    hosts::{Hosts, Node},
};
use crate::doctor::wall_ms;

const CA_DAYS: u16 = 3650;

pub(super) struct Authority<'a> {
    directory: &'a Directory,
    issuer: Issuer<'static, KeyPair>,
}

impl<'a> Authority<'a> {
    pub(super) fn create(directory: &Directory) -> Result<()> {
        // Clients look an authority up by its name, and may trust those of several clusters.
        let mut params =
            params(&format!("Quorate CA {:.8}", random_token()?), Vec::new(), CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        let certificate = params.self_signed(&key)?.pem();
        directory.write("ca/ca.key", key.serialize_pem())?;
        directory.write("ca/ca.crt", &certificate)?;
        directory.write("tls/ca.crt", certificate)
    }

    pub(super) fn load(directory: &'a Directory) -> Result<Self> {
        let key =
            KeyPair::from_pem(&directory.read("ca/ca.key")?).context("ca/ca.key is invalid")?;
        let issuer = Issuer::from_ca_cert_pem(&directory.read("ca/ca.crt")?, key)
            .context("ca/ca.crt is invalid")?;
        Ok(Self { directory, issuer })
    }

    /// Writes a new key and certificate for each of `nodes`.
    pub(super) fn issue(&self, nodes: &[Node], hosts: &Hosts, days: u16) -> Result<()> {
        for Node { id, host, .. } in nodes {
            let mut params =
                params(id, [id, host].into_iter().chain(&hosts.proxy).cloned().collect(), days)?;
            params.is_ca = IsCa::ExplicitNoCa;
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            params.extended_key_usages =
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            params.use_authority_key_identifier_extension = true; // Python requires it since 3.13
            let key = KeyPair::generate()?;
            self.directory.write(
                &format!("{id}/tls/{id}.crt"),
                params.signed_by(&key, &self.issuer)?.pem(),
            )?;
            self.directory.write(&format!("{id}/tls/{id}.key"), key.serialize_pem())?;
        }
        Ok(())
    }
}

fn params(subject: &str, names: Vec<String>, days: u16) -> Result<CertificateParams> {
    let now = OffsetDateTime::from_unix_timestamp((wall_ms() / 1000).try_into()?)?;
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, subject);
    // The clocks of the hosts may be behind this one.
    (params.not_before, params.not_after) =
        (now - Duration::DAY, now + Duration::days(days.into()));
    Ok(params)
}
