//! The format of announcements, on disk and between peers.
//!
//! Each line is `ID VERSION ADDR PEER_ADDR ADMIN_ADDR CLIENT_ADDR`, with `-` for an address that is not set. Readers ignore
//! further fields and invalid lines, so that later releases can add to the format.

use quorate_record::NodeId;
use quorate_transport::Address;

use super::{Announcement, NodeAddresses};

pub(super) fn encode(node: NodeId, Announcement { version, addresses }: &Announcement) -> String {
    let NodeAddresses { addr, peer_addr, admin_addr, client_addr } = addresses;
    let [peer, admin, client] = [peer_addr, admin_addr, client_addr]
        .map(|addr| addr.as_ref().map_or_else(|| "-".to_owned(), Address::to_string));
    format!("{node} {version} {addr} {peer} {admin} {client}\n")
}

pub(super) fn decode(text: &str) -> impl Iterator<Item = (NodeId, Announcement)> {
    text.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let node = NodeId::new(fields.next()?).ok()?;
        let version = fields.next()?.parse().ok()?;
        let addr = fields.next()?.parse().ok()?;
        let mut optional = || match fields.next()? {
            "-" => Some(None),
            addr => addr.parse().ok().map(Some),
        };
        let peer_addr = optional()?;
        let admin_addr = optional()?;
        let client_addr = optional()?;
        let addresses = NodeAddresses { addr, peer_addr, admin_addr, client_addr };
        Some((node, Announcement { version, addresses }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_fields_and_invalid_lines_are_skipped() {
        let text = "n1 2 db1:1 [::1]:2 - lb:4 later:5\nn2 x db2:1 - - -\nn3 0 db3:1 -\n\u{0}\n";
        let lines: Vec<String> = decode(text).map(|(node, it)| encode(node, &it)).collect();
        assert_eq!(lines, ["n1 2 db1:1 [::1]:2 - lb:4\n"]);
    }
}
