//! The transport between Quorate nodes: message encoding, authentication, and pipelined
//! connections.
//!
//! Use this crate alone if you write your own driver for `quorate-node` on tokio, or a tool that decodes the traffic between nodes. It
//! carries only Quorate's peer messages, and is not a general RPC library. To run a complete node, use `quorate-kv`.
//!
//! | Start with | To |
//! |---|---|
//! | [`Dialer`], [`Link`], [`PeerHandler`] | Stay connected to a peer, and send and receive messages |
//! | [`Acceptor`] | Accept the connections of peers |
//! | [`Trust`] | Authenticate peers with [`Secrets`] or [`Tls`] |
//! | [`encode_peer_frame`], [`next_frame`], [`decode_peer_message`] | Encode and decode messages without a socket |
//!
//! # Connections
//! Each node [dials](dial()) each of its peers and keeps the connection open ([`Dialer`], [`Link`],
//! [`PeerLinks`]). It sends its requests and receives their responses on that connection. Incoming
//! connections arrive as HTTP/1.1 upgrades on the node's HTTP listener, and are handled by an
//! [`Acceptor`].
//!
//! In the handshake, both sides exchange a [`Hello`], check that they belong to the same cluster,
//! and choose the newest [`Protocol`] version that both support. The connection then becomes a
//! [`Stream`] of [frames](next_frame) with one message each. A stream is full-duplex and pipelined:
//! a request does not wait for earlier responses, and messages that are queued while the socket is
//! busy go out in one write.
//!
//! # Security
//! With [`Secrets`], both peers prove that they know the cluster secret before they exchange any
//! message. Every frame then carries an authentication tag that also covers its sequence number, so
//! an attacker on the network cannot forge, modify or replay messages. Frames are not encrypted.
//!
//! With [`Tls`] (feature `tls`), connections are encrypted, and each side presents a certificate
//! for its node id signed by the cluster's CA. TLS can be combined with a secret.
//!
//! # Backpressure
//! Sending never blocks. Each stream has an [`Outbox`] with a size limit in bytes. If a message
//! does not fit, or the peer is not connected, the send fails immediately and the caller decides
//! what to do.
//!
//! # Example
//!
//! ```
//! use bytes::BytesMut;
//! use quorate_protocol::{PeerMessage, PeerRequest};
//! use quorate_transport::{decode_peer_message, encode_peer_frame, next_frame};
//!
//! let body = PeerRequest::Ping { wall_ms: 1_700_000_000_000 };
//! let ping = PeerMessage::Request { id: 7, time_left: std::time::Duration::from_secs(1), body };
//! let mut sent = Vec::new();
//! encode_peer_frame(&ping, &mut sent).expect("a ping fits in a frame");
//!
//! let (early, late) = sent.split_at(11);
//! let mut received = BytesMut::from(early);
//! assert_eq!(next_frame(&mut received)?, None); // the frame is incomplete
//! received.extend_from_slice(late);
//! let body = next_frame(&mut received)?.expect("the frame is complete");
//! assert_eq!(decode_peer_message(&body)?, ping);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod accept;
mod address;
mod codec;
mod cursor;
mod dial;
mod facts;
mod frame;
mod hello;
mod incoming;
mod introduction;
mod link;
mod loopback;
mod outbox;
mod pending;
mod private_file;
mod proof;
mod protocol;
mod refusals;
mod seal;
mod send_meter;
mod stream;
mod tagged;
mod tls;
mod trust;

pub use accept::{AcceptError, Accepting, Acceptor, STREAM_PATH, tune};
pub use address::{Address, AddressError, Resolver, Resolving, SystemResolver};
pub use codec::{DecodeError, decode_peer_message, encode_peer_message};
pub use dial::{DialError, dial};
pub use facts::decode_facts;
pub use frame::{
    FRAME_HEADER_BYTES, FrameError, MAX_FRAME_BYTES, encode_facts_frame, encode_peer_frame,
    next_frame,
};
#[doc(hidden)]
pub use frame::{encode_large_peer_frame, next_large_frame};
pub use hello::{Accepted, HandshakeError, Hello, Identity};
pub use incoming::Incoming;
pub use introduction::{Introduction, MAX_CLUSTER_NAME_BYTES};
pub use link::{Admission, Dialer, Link, LinkOptions, PeerHandler, PeerLinks};
pub use loopback::{NotLoopback, check_loopback};
pub use outbox::{Outbox, SendError};
pub use private_file::is_private;
pub use protocol::Protocol;
pub use quorate_protocol::{Envelope, Facts, PeerMessage, PeerRequest, PeerResponse, WireFormat};
pub use stream::{Stream, StreamEnd, StreamOptions};
pub use tls::{PeerCertificate, Tls, TlsError, TlsFile, TlsFiles, TlsProblem};
pub use trust::{Secrets, Trust};

/// Items for the other Quorate crates. They can change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::send_meter::SendMeter;
}

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
