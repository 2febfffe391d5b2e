//! The setting `trusted_proxies`.

use std::{net::IpAddr, sync::Arc};

use ipnet::IpNet;

/// The networks from which a PROXY header is accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedProxies(Arc<[IpNet]>);

impl FromIterator<IpNet> for TrustedProxies {
    fn from_iter<T: IntoIterator<Item = IpNet>>(networks: T) -> Self {
        Self(networks.into_iter().collect())
    }
}

impl TrustedProxies {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a connection from `ip` may send a header.
    pub fn contains(&self, ip: IpAddr) -> bool {
        // A dual-stack socket reports IPv4 addresses in their IPv6 form.
        self.0.iter().any(|network| network.contains(&ip.to_canonical()))
    }
}

/// Parses an element of `trusted_proxies`.
pub(crate) fn parse_network(text: String) -> Result<IpNet, String> {
    let trimmed = text.trim();
    let ip = trimmed.trim_matches(['[', ']']).parse::<IpAddr>();
    ip.map(|ip| ip.to_canonical().into()).or_else(|_| trimmed.parse()).map_err(|_| {
        format!(
            "{text:?} is not an IP address or a network; write it like \"10.0.0.10\" or \"10.0.0.0/24\", without a port"
        )
    })
}
#[cfg(test)]
mod tests {
    use super::*;

    fn trusting(network: &str) -> TrustedProxies {
        [parse_network(network.to_owned()).unwrap()].into_iter().collect()
    }

    #[test]
    fn proxies_are_addresses_or_networks() {
        for (network, ip, is_trusted) in [
            ("10.0.0.10", "::ffff:10.0.0.10", true),
            ("::ffff:10.0.0.10", "10.0.0.10", true),
            ("10.0.0.10", "10.0.0.11", false),
            ("10.0.0.10/24", "10.0.0.11", true),
            ("[fd00::1]", "fd00::1", true),
            ("fd00::/64", "fd01::1", false),
        ] {
            assert_eq!(trusting(network).contains(ip.parse().unwrap()), is_trusted, "{network}");
        }
        for text in ["lb.example", "10.0.0.10:6379", "10.0.0.0/33", ""] {
            assert!(parse_network(text.to_owned()).unwrap_err().contains("not an IP address"));
        }
    }
}
