//! The checksum in the trailer of a backup. It shows that the lines have changed, but not whether that was damage or an edit.

use flate2::Crc;

/// The checksum of the bytes so far.
#[derive(Default)]
pub(crate) struct Checksum(Crc);

impl Checksum {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn to_hex(&self) -> String {
        format!("{:08x}", self.0.sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_frozen_and_does_not_depend_on_the_size_of_writes() {
        let text = b"{\"key\":\"cat\",\"value\":\"meow\"}\n";
        for len in 1..=text.len() {
            let mut checksum = Checksum::default();
            text.chunks(len).for_each(|it| checksum.update(it));
            assert_eq!(checksum.to_hex(), "96b120b4");
        }
    }
}
