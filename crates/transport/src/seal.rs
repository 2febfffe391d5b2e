//! Authenticated ("sealed") frames, which carry an authentication tag instead of a CRC. The tag
//! proves that the peer sent the frame, and detects replayed, reordered and dropped frames. The
//! module does no I/O.
//!
//! The tag is an AES-128 GMAC, which takes a third of the time of HMAC-SHA-256 for a small frame.

use aws_lc_rs::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use bytes::{Buf, Bytes, BytesMut};

use crate::{
    FrameError,
    frame::{LENGTH_BYTES, MAX_LARGE_FRAME_BYTES, append_body},
};

/// The size of the authentication tag that follows the body of a sealed frame, in bytes.
pub(crate) const SEAL_BYTES: usize = 16;

/// The approximate number of bytes to seal before each write, so that a long queue does not block
/// the thread.
const CHUNK_BYTES: usize = 256 * 1024;

/// The frame authentication state for both directions of a connection.
pub(crate) struct Seals {
    pub(crate) sealer: Sealer,
    pub(crate) opener: Opener,
}

/// The key and frame counter for one direction. The counter is an input to each tag, so a replayed,
/// dropped or reordered frame fails verification.
struct Counted {
    key: LessSafeKey,
    frames: u64,
}

/// Adds authentication tags to outgoing frames.
pub(crate) struct Sealer(Counted);

/// Verifies the authentication tags of incoming frames.
pub(crate) struct Opener {
    counted: Counted,
    /// Whether the peer has sent its close frame.
    pub(crate) ended: bool,
}

impl Counted {
    fn new(key: UnboundKey) -> Self {
        Self { key: LessSafeKey::new(key), frames: 0 }
    }

    /// Returns the nonce for the next frame. Tags are computed with GMAC (AES-GCM with only
    /// authenticated data), which must never reuse a nonce under the same key. The counter
    /// guarantees that.
    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[NONCE_LEN - 8..].copy_from_slice(&self.frames.to_le_bytes());
        self.frames += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Appends a frame with space for the authentication tag, which [`Sealer::seal`] fills in later.
/// `encode` writes the body.
///
/// # Errors
/// Returns the size of the body if it exceeds [`MAX_LARGE_FRAME_BYTES`].
pub(crate) fn unsealed_frame(
    encode: impl FnOnce(&mut Vec<u8>),
    out: &mut Vec<u8>,
) -> Result<(), usize> {
    append_body(encode, LENGTH_BYTES, MAX_LARGE_FRAME_BYTES, out)?;
    out.extend_from_slice(&[0; SEAL_BYTES]);
    Ok(())
}

impl Sealer {
    pub(crate) fn new(key: UnboundKey) -> Self {
        Self(Counted::new(key))
    }

    /// Fills in the tags of the leading frames in `frames`, which must hold only complete frames.
    /// Stops after the frame that reaches [`CHUNK_BYTES`], and returns the number of bytes sealed.
    pub(crate) fn seal(&mut self, frames: &mut [u8]) -> usize {
        let mut at = 0;
        while at < frames.len() && at < CHUNK_BYTES {
            let body_bytes = stated(&frames[at..]).expect("frames are whole");
            let (text, rest) = frames[at..].split_at_mut(LENGTH_BYTES + body_bytes);
            let nonce = self.0.next_nonce();
            let seal = self.0.key.seal_in_place_separate_tag(nonce, Aad::from(&*text), &mut []);
            let seal = seal.expect("a frame is shorter than GCM allows");
            rest[..SEAL_BYTES].copy_from_slice(seal.as_ref());
            at += LENGTH_BYTES + body_bytes + SEAL_BYTES;
        }
        at
    }

    /// Builds the close frame, or "farewell": an authenticated empty frame that marks a clean
    /// shutdown. A connection that ends without it was interrupted.
    pub(crate) fn farewell(&mut self) -> Vec<u8> {
        let mut frame = vec![0; LENGTH_BYTES + SEAL_BYTES];
        self.seal(&mut frame);
        frame
    }
}

impl Opener {
    pub(crate) fn new(key: UnboundKey) -> Self {
        Self { counted: Counted::new(key), ended: false }
    }

    /// Removes the first frame from `buffer`, verifies it, and returns its body. Returns `None` if
    /// the frame is not complete yet, or if it is the close frame, after which all data must be
    /// ignored.
    ///
    /// The body shares memory with the buffer.
    ///
    /// # Errors
    /// [`FrameError`] if the length or tag is invalid. No later data on the connection can be
    /// trusted.
    pub(crate) fn next_frame(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<Option<Bytes>, FrameError> {
        let Some(frame_bytes) = sealed_bytes(buffer)? else { return Ok(None) };
        if buffer.len() < frame_bytes {
            return Ok(None);
        }
        let text_bytes = frame_bytes - SEAL_BYTES;
        let (text, seal) = buffer[..frame_bytes].split_at(text_bytes);
        let mut seal: [u8; SEAL_BYTES] = seal.try_into().expect("split there");
        let nonce = self.counted.next_nonce();
        if self.counted.key.open_in_place(nonce, Aad::from(text), &mut seal).is_err() {
            return Err(FrameError::BadSeal);
        }
        buffer.advance(LENGTH_BYTES);
        let body = buffer.split_to(text_bytes - LENGTH_BYTES).freeze();
        buffer.advance(SEAL_BYTES);
        if !body.is_empty() {
            return Ok(Some(body));
        }
        self.ended = true;
        Ok(None)
    }
}

/// The total size of the sealed frame at the start of `buffer`, or `None` if its length prefix is
/// incomplete.
pub(crate) fn sealed_bytes(buffer: &[u8]) -> Result<Option<usize>, FrameError> {
    match stated(buffer) {
        None => Ok(None),
        Some(body_bytes @ 0..=MAX_LARGE_FRAME_BYTES) => {
            Ok(Some(LENGTH_BYTES + body_bytes + SEAL_BYTES))
        }
        Some(body_bytes) => {
            Err(FrameError::BadLength { len_bytes: u32::try_from(body_bytes).unwrap_or(u32::MAX) })
        }
    }
}

/// Reads the length prefix of the frame at the start of `buffer`.
fn stated(buffer: &[u8]) -> Option<usize> {
    let len_bytes = u32::from_le_bytes(*buffer.first_chunk()?);
    Some(usize::try_from(len_bytes).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::aead::AES_128_GCM;

    use super::*;

    fn key() -> UnboundKey {
        UnboundKey::new(&AES_128_GCM, &[7; 16]).unwrap()
    }

    /// A 17-byte message body.
    fn body(id: u64) -> Vec<u8> {
        [&[0x81][..], &id.to_le_bytes(), &[0; 8]].concat()
    }

    fn sealed(ids: std::ops::Range<u64>) -> Vec<u8> {
        let mut frames = Vec::new();
        ids.for_each(|id| unsealed_frame(|out| out.extend(body(id)), &mut frames).unwrap());
        assert_eq!(Sealer::new(key()).seal(&mut frames), frames.len());
        frames
    }

    fn open(opener: &mut Opener, buffer: &mut BytesMut) -> Result<u64, FrameError> {
        let mut count = 0;
        while let Some(found) = opener.next_frame(buffer)? {
            assert_eq!(found, body(count));
            count += 1;
        }
        Ok(count)
    }

    #[test]
    fn the_bytes_of_a_sealed_frame_are_frozen() {
        let frames = sealed(0..2);
        let hex: String = frames.iter().map(|byte| format!("{byte:02x}")).collect();
        let body = |id: &str| format!("11000000{}{id}{}", "81", "00".repeat(8));
        let first = format!("{}{FIRST}", body("0000000000000000"));
        assert_eq!(hex, format!("{first}{}{SECOND}", body("0100000000000000")));
    }
    const FIRST: &str = "ef2894f71bb9a57510dffb77c078d828";
    const SECOND: &str = "eb0d22131cd46dce3969de285452f86e";

    #[test]
    fn a_sealed_stream_may_be_cut_anywhere() {
        let bytes = sealed(0..3);
        for cut in 0..=bytes.len() {
            let mut opener = Opener::new(key());
            let mut buffer = BytesMut::from(&bytes[..cut]);
            let early = open(&mut opener, &mut buffer).unwrap();
            assert_eq!(early, (cut / (bytes.len() / 3)) as u64);
            buffer.extend_from_slice(&bytes[cut..]);
            while opener.next_frame(&mut buffer).unwrap().is_some() {}
            assert!(buffer.is_empty(), "cut at {cut}");
        }
    }

    #[test]
    fn any_flipped_bit_of_a_sealed_frame_is_noticed() {
        let bytes = sealed(0..1);
        for at in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[at / 8] ^= 1 << (at % 8);
            let outcome = Opener::new(key()).next_frame(&mut BytesMut::from(&bad[..]));
            assert!(!matches!(outcome, Ok(Some(_))), "bit {at}");
        }
    }

    #[test]
    fn nothing_after_the_farewell_counts() {
        let mut sealer = Sealer::new(key());
        let mut bytes = sealer.farewell();
        bytes.extend(sealed(0..1));
        let mut opener = Opener::new(key());
        let mut buffer = BytesMut::from(&bytes[..]);
        assert_eq!(opener.next_frame(&mut buffer), Ok(None));
        assert!(opener.ended);
    }

    #[test]
    fn a_long_queue_is_sealed_in_pieces() {
        let mut frames = Vec::new();
        while frames.len() < 3 * CHUNK_BYTES {
            unsealed_frame(|out| out.extend(body(0)), &mut frames).unwrap();
        }
        let mut sealer = Sealer::new(key());
        let first = sealer.seal(&mut frames);
        assert!((CHUNK_BYTES..CHUNK_BYTES + 64).contains(&first), "{first}");
        let mut at = first;
        while at < frames.len() {
            at += sealer.seal(&mut frames[at..]);
        }
        let mut opener = Opener::new(key());
        let mut buffer = BytesMut::from(&frames[..]);
        while opener.next_frame(&mut buffer).unwrap().is_some() {}
        assert!(buffer.is_empty());
    }
}
