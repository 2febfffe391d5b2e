use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
    str::FromStr,
    time::Duration,
};

use quorate_transport::Address;

use super::{ReadRepair, SyncPolicy};

/// An invalid setting. The message describes the expected format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ValueError(String);

impl ValueError {
    pub(crate) const fn new(message: String) -> Self {
        Self(message)
    }
}

/// Parses an IP address with a port: `127.0.0.1:9001`, `[::1]:9001` or `localhost:9001`. Use [`Address`] to accept
/// host names as well.
///
/// # Errors
/// If the text has another form, or the port is 0.
pub fn parse_addr(text: &str) -> Result<SocketAddr, ValueError> {
    parse_ip(text).filter(|addr| addr.port() != 0).ok_or_else(|| {
        ValueError(format!("{text:?} is not an address; use the form \"127.0.0.1:9001\""))
    })
}

/// Parses an address to listen on. Like [`parse_addr`], but also accepts port 0, which picks a free port.
///
/// # Errors
/// If the text is not an IP address or `localhost` with a port.
pub fn parse_listen_addr(text: &str) -> Result<SocketAddr, ValueError> {
    parse_ip(text).ok_or_else(|| {
        ValueError(format!(
            "{text:?} is not an IP address with a port; use a local address like \"127.0.0.1:9001\", or \
             \"0.0.0.0:9001\" for all interfaces; port 0 picks a free port"
        ))
    })
}

fn parse_ip(text: &str) -> Option<SocketAddr> {
    match text.strip_prefix("localhost:") {
        Some(port) => {
            port.parse().ok().map(|port| (IpAddr::from(Ipv4Addr::LOCALHOST), port).into())
        }
        None => text.parse().ok(),
    }
}

/// Checks that `addr` is a loopback address, the only kind that is safe without a cluster secret.
///
/// # Errors
/// For any other address. Without a secret, nodes cannot authenticate their peers, so anyone who can reach the port
/// could read and write all data.
pub fn check_loopback(addr: SocketAddr) -> Result<SocketAddr, ValueError> {
    check_local(&addr.into()).map(|()| addr)
}

/// Checks that `addr` is a loopback IP address. Host names are always rejected, because what they resolve to can
/// change.
pub(super) fn check_local(addr: &Address) -> Result<(), ValueError> {
    let what = match addr.ip() {
        Some(addr) if addr.ip().to_canonical().is_loopback() => return Ok(()),
        Some(_) => "is not a loopback address",
        None => "is a host name, which may resolve to another machine",
    };
    Err(ValueError(format!(
        "{addr} {what}, and without a cluster secret every program that can reach it could read and change all \
         data; give all nodes the same cluster_secret (for example in QUORATE_CLUSTER_SECRET), write 127.0.0.1:{0} \
         (or [::1]:{0}) instead, or pass --insecure to start anyway",
        addr.port()
    )))
}

/// Parses a duration: `1500ms`, `3s`, `5m`, `2h`, `7d`, `1h 30m`, or a plain number of seconds.
///
/// # Errors
/// If the text has another form, or the duration exceeds ten years or has a fraction of a millisecond.
pub fn parse_duration(text: &str) -> Result<Duration, ValueError> {
    parse_span(text).map(|(span, _)| span)
}

/// Parses a duration, and also returns whether it had a unit. A plain number means seconds.
pub(super) fn parse_span(text: &str) -> Result<(Duration, bool), ValueError> {
    const MAX_SPAN: Duration = Duration::from_hours(10 * 366 * 24);
    let parsed = match text.trim_end().parse() {
        Ok(seconds) => Some((Duration::from_secs(seconds), false)),
        // humantime reads `5M` as five months, although the user may mean minutes.
        Err(_) if text.contains('M') => None,
        Err(_) => humantime::parse_duration(text).ok().map(|span| (span, true)),
    };
    // Settings and requests count milliseconds, so `500us` would become 0.
    let is_valid =
        |span: Duration| span <= MAX_SPAN && span.subsec_nanos().is_multiple_of(1_000_000);
    parsed.filter(|(span, _)| is_valid(*span)).ok_or_else(|| {
        ValueError(format!(
            "{text:?} is not a duration; use a value like 1500ms, 3s, 5m, 2h or 7d (a plain number means seconds)"
        ))
    })
}

/// Parses a size: `512KiB`, `512Mi`, `1.5GiB`, or a plain number of bytes. A fraction of a byte is rounded up.
///
/// # Errors
/// If the text has another form. Units such as `MB` are rejected, because some tools read them as powers of 1,000 and
/// others as powers of 1,024.
pub fn parse_size(text: &str) -> Result<u64, ValueError> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let shift = match unit.strip_prefix(' ').unwrap_or(unit) {
        "" | "B" if !number.contains('.') => Some(0),
        "KiB" | "Ki" => Some(10),
        "MiB" | "Mi" => Some(20),
        "GiB" | "Gi" => Some(30),
        "TiB" | "Ti" => Some(40),
        _ => None,
    };
    let bytes = shift.and_then(|shift| multiply(number, 1 << shift));
    bytes.ok_or_else(|| {
        ValueError(format!(
            "{text:?} is not a size; use a value like 512KiB, 8MiB or 1GiB (a plain number means bytes; KB, MB \
             and GB are ambiguous)"
        ))
    })
}

/// Multiplies a decimal number, and rounds up, because a size of 0 can mean that there is no limit.
fn multiply(number: &str, factor: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let product = |digits: &str| digits.parse::<u128>().ok()?.checked_mul(factor.into());
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    product(whole)?.checked_add(product(fraction)?.div_ceil(divisor))?.try_into().ok()
}

impl FromStr for SyncPolicy {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        const INTERVALS: RangeInclusive<Duration> =
            Duration::from_millis(1)..=Duration::from_secs(60);
        match (text, parse_span(text)) {
            ("always", _) => Ok(Self::Always),
            ("os", _) => Ok(Self::Os),
            (_, Ok((interval, true))) if INTERVALS.contains(&interval) => {
                Ok(Self::Interval(interval))
            }
            _ => Err(ValueError(format!(
                "{text:?} is not a sync policy; use \"always\", \"os\", or an interval from 1ms to 60s like \"50ms\""
            ))),
        }
    }
}

impl FromStr for ReadRepair {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        match text {
            "async" => Ok(Self::Async),
            "blocking" => Ok(Self::Blocking),
            _ => Err(ValueError(format!(
                "{text:?} is not a read repair mode; use \"async\" or \"blocking\""
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_is_loopback_and_other_names_are_no_addresses() {
        assert_eq!(parse_addr("localhost:9001").unwrap(), "127.0.0.1:9001".parse().unwrap());
        assert_eq!(parse_addr("[::1]:9001").unwrap(), "[::1]:9001".parse().unwrap());
        for bad in ["", ":9001", "9001", "127.0.0.1", "127.0.0.1:0", "localhost:x", "db1:9001"] {
            assert!(parse_addr(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn any_free_port_can_be_listened_on_but_not_reached() {
        assert_eq!(parse_listen_addr("localhost:0").unwrap(), "127.0.0.1:0".parse().unwrap());
        assert_eq!(parse_listen_addr("[::]:9001").unwrap(), "[::]:9001".parse().unwrap());
        for bad in ["", "9001", ":9001", "db1:9001"] {
            let error = parse_listen_addr(bad).unwrap_err().to_string();
            assert!(error.contains("0.0.0.0:9001"), "{error}");
        }
    }

    #[test]
    fn only_loopback_may_be_listened_on() {
        for good in ["127.0.0.1:1", "127.8.8.8:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert!(check_loopback(good.parse().unwrap()).is_ok(), "{good}");
        }
        for bad in ["0.0.0.0:7", "[::]:7", "10.0.0.1:7", "[2001:db8::1]:7"] {
            let error = check_loopback(bad.parse().unwrap()).unwrap_err().to_string();
            assert!(error.contains("write 127.0.0.1:7"), "{error}");
        }
    }

    #[test]
    fn a_bare_number_is_seconds() {
        assert_eq!(parse_duration("3").unwrap(), Duration::from_secs(3));
        assert_eq!(parse_duration("3s").unwrap(), Duration::from_secs(3));
        assert_eq!(parse_duration("1500ms").unwrap(), Duration::from_millis(1500));
        assert_eq!(parse_duration("5m").unwrap(), Duration::from_mins(5));
        assert_eq!(parse_duration("2 h").unwrap(), Duration::from_hours(2));
        assert_eq!(parse_duration("7d").unwrap(), Duration::from_hours(7 * 24));
        assert_eq!(parse_duration("1h 30m").unwrap(), parse_duration("1.5h").unwrap());
        for bad in ["", "ms", "-1s", "1.5", "3D", "5M", "500us", "99999999999h", "١s"] {
            assert!(parse_duration(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_sync_interval_has_a_unit_and_bounds() {
        assert_eq!("always".parse(), Ok(SyncPolicy::Always));
        assert_eq!("os".parse(), Ok(SyncPolicy::Os));
        assert_eq!("50ms".parse(), Ok(SyncPolicy::Interval(Duration::from_millis(50))));
        assert_eq!("1s".parse(), Ok(SyncPolicy::Interval(Duration::from_secs(1))));
        for bad in ["", "never", "50", "0ms", "60001ms", "2m"] {
            assert!(bad.parse::<SyncPolicy>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_size_has_binary_units_and_others_are_refused() {
        for (text, bytes) in [
            ("0", 0),
            ("7B", 7),
            ("512KiB", 512 << 10),
            ("8 MiB", 8 << 20),
            ("1GiB", 1 << 30),
            ("512Mi", 512 << 20),
            ("1.5GiB", 3 << 29),
            ("0.0001Ki", 1),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for bad in [
            "",
            "MiB",
            "8MB",
            "8M",
            "1.5",
            "8mib",
            "1.Gi",
            "1.2.3Gi",
            "1,5Gi",
            "-1",
            "99999999999TiB",
        ] {
            let error = parse_size(bad).unwrap_err().to_string();
            assert!(error.contains("8MiB"), "{error}");
        }
    }
}
