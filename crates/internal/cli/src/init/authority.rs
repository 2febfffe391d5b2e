//! The cluster's certificate authority.

use std::{collections::BTreeSet, fs, net::IpAddr, time::SystemTime};

use anyhow::{Context, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use quorate_server::TlsFiles;
use quorate_text::pem;
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
    PKCS_ECDSA_P256_SHA256,
};

use super::{
    certificate::{self, Certificate, REPLACE_CA, date, days, now},
    directory::{Directory, random_bytes, random_token},
    hosts::{Hosts, Node},
    warn,
};

const CA_LIFETIME: SignedDuration = days(3650);
const BROWSER_CA: &str = "browser-ca.crt";

pub(super) struct Authority<'a> {
    directory: &'a Directory,
    certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl<'a> Authority<'a> {
    pub(super) fn create(directory: &Directory) -> Result<()> {
        // Clients look an authority up by its name, and may trust those of several clusters.
        let name = format!("Quorate CA {:.8}", random_token()?);
        let key = KeyPair::generate()?;
        let certificate = ca_params(&name, now()? + CA_LIFETIME)?.self_signed(&key)?.pem();
        directory.write("ca/ca.key", key.serialize_pem())?;
        directory.write("ca/ca.crt", &certificate)?;
        directory.write("tls/ca.crt", certificate)
    }

    /// Fails unless the authority can issue certificates now.
    pub(super) fn load(directory: &'a Directory) -> Result<Self> {
        let key_path = directory.0.join("ca/ca.key");
        let path = directory.0.join("ca/ca.crt");
        let read_key = || Ok(KeyPair::try_from(&pem::private_key(&fs::read(&key_path)?)?)?);
        let key: Result<KeyPair> = read_key();
        let key = key.with_context(|| format!("cannot read {}", key_path.display()))?;
        let has_key = |it: &Certificate| {
            *it.fields().public_key().subject_public_key.data == *key.public_key_raw()
        };
        let certificates = Certificate::read_all(&path)?.into_iter().filter(has_key);
        let shown = path.display();
        let certificate = certificates
            .max_by_key(Certificate::expiry)
            .with_context(|| format!("{} is not the key of {shown}", key_path.display()))?;

        let start = certificate.start();
        let end = certificate.expiry();
        ensure!(
            start <= now()?,
            "the CA {shown} is not valid before {}; check the clock of this machine",
            date(start)
        );
        ensure!(
            now()? < end,
            "the CA {shown} expired on {}, unless the clock of this machine is wrong; {REPLACE_CA}",
            date(end)
        );
        let issuer = Issuer::from_ca_cert_der(certificate.der(), key)
            .with_context(|| format!("{shown} is invalid"))?;
        Ok(Self { directory, certificate, issuer })
    }

    /// Writes a new key and certificate for each of `nodes`, unless any of them would be rejected.
    pub(super) fn issue(&self, nodes: &[Node], hosts: &Hosts, valid_days: u16) -> Result<()> {
        let wanted = now()? + days(valid_days);
        let expiry = wanted.min(self.certificate.expiry());
        if wanted.duration_since(expiry) > days(1) {
            warn(&format!(
                "the CA expires on {}, and the new certificates with it; {REPLACE_CA}",
                date(expiry)
            ));
        }
        let temporary = tempfile::tempdir_in(&self.directory.0)?;
        let staged = Directory(temporary.path().to_owned());
        for node in nodes {
            let (certificate, key) = self.node_certificate(node, hosts, expiry)?;
            staged.write(&node.tls_file("crt"), certificate)?;
            staged.write(&node.tls_file("key"), key)?;
            let files = TlsFiles { ca: self.directory.trusted_path(), ..staged.tls_files(node) };
            certificate::verify(&files, node, hosts).context(
                "the new certificates would be rejected, so nothing was changed; tls/ca.crt must include ca/ca.crt",
            )?;
        }
        for name in nodes.iter().flat_map(|node| ["crt", "key"].map(|it| node.tls_file(it))) {
            self.directory.write(&name, staged.read(&name)?)?;
        }
        match self.for_browsers(hosts)? {
            Some(certificate) => self.directory.write(BROWSER_CA, certificate.pem()),
            None => self.directory.remove(BROWSER_CA),
        }
    }

    /// Returns a certificate and its key, in PEM format.
    fn node_certificate(
        &self,
        Node { id, host, .. }: &Node,
        hosts: &Hosts,
        expiry: Timestamp,
    ) -> Result<(String, String)> {
        let names = [id, host]
            .into_iter()
            .chain(hosts.proxies.names().filter(|it| *it != host))
            .cloned()
            .collect();
        let mut params = params(id, names, expiry)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true; // Python requires it since 3.13
        // This key signs each handshake, which costs several times as much with P-384, the default.
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((params.signed_by(&key, &self.issuer)?.pem(), key.serialize_pem()))
    }

    /// A second certificate for the name and the key of the authority, which is valid only for the current hosts. Nodes and
    /// applications cannot use it, because they would reject every node that is added later.
    ///
    /// `None` if the authority is not from `quorate init`, and has a name of another form.
    fn for_browsers(&self, hosts: &Hosts) -> Result<Option<Certificate>> {
        let original = self.certificate.fields();
        let name = original.subject().iter_common_name().find_map(|it| it.as_str().ok());
        let mut params = ca_params(name.unwrap_or_default(), self.certificate.expiry())?;
        // Firefox rejects two certificates with the same issuer and serial number.
        params.serial_number = Some(random_bytes::<16>()?.to_vec().into());
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.name_constraints = Some(name_constraints(hosts));
        let constrained = Certificate::new(params.self_signed(self.issuer.key())?.into())?;
        let has_same_name = constrained.fields().subject().as_raw() == original.subject().as_raw();
        Ok(has_same_name.then_some(constrained))
    }
}

/// Permits the names in the certificates of the nodes (RFC 5280 §4.2.1.10).
fn name_constraints(hosts: &Hosts) -> NameConstraints {
    let network = |ip, bits| GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(ip, bits));
    let subtree = |name: &String| match name.parse::<IpAddr>() {
        Ok(ip) => network(ip, if ip.is_ipv4() { 32 } else { 128 }),
        Err(_) => GeneralSubtree::DnsName(name.clone()),
    };
    let names =
        hosts.nodes.iter().flat_map(|node| [&node.id, &node.host]).chain(hosts.proxies.names());
    let names: BTreeSet<_> = names.collect();
    let permitted_subtrees: Vec<_> = names.into_iter().map(subtree).collect();
    // A type of name that is not listed at all is unrestricted.
    let excluded_subtrees =
        if permitted_subtrees.iter().any(|it| matches!(it, GeneralSubtree::IpAddress(_))) {
            Vec::new()
        } else {
            vec![network([0_u8; 4].into(), 0), network([0_u8; 16].into(), 0)]
        };
    NameConstraints { permitted_subtrees, excluded_subtrees }
}

fn ca_params(subject: &str, expiry: Timestamp) -> Result<CertificateParams> {
    let mut params = params(subject, Vec::new(), expiry)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn params(subject: &str, names: Vec<String>, expiry: Timestamp) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, subject);
    // The clocks of the hosts may be behind this one.
    params.not_before = SystemTime::try_from(now()? - days(1))?.into();
    params.not_after = SystemTime::try_from(expiry)?.into();
    Ok(params)
}
