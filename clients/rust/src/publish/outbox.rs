//! Buffers outgoing frames, so that a busy stream is written in large pieces.

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::limits::{COPY_BYTES_MAX, SCRATCH_BYTES};

/// The bytes to write, in order. Headers and short payloads are copied into one buffer. Long payloads are shared
/// without copying.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    chunks: Vec<Bytes>,
    /// The buffer for headers and short payloads. Its bytes are written after `chunks`.
    scratch: BytesMut,
    /// The bytes in `chunks`.
    sealed_bytes: usize,
}

impl Outbox {
    pub(crate) fn bytes(&self) -> usize {
        self.sealed_bytes + self.scratch.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes() == 0
    }

    /// Appends a copy of `bytes`.
    pub(crate) fn put(&mut self, bytes: &[u8]) {
        if self.scratch.capacity() - self.scratch.len() < bytes.len() {
            self.scratch.reserve(bytes.len().max(SCRATCH_BYTES));
        }
        self.scratch.put_slice(bytes);
    }

    /// The buffer to which a frame can be appended in place.
    pub(crate) fn scratch(&mut self) -> &mut BytesMut {
        if self.scratch.is_empty() && self.scratch.capacity() < COPY_BYTES_MAX {
            self.scratch.reserve(SCRATCH_BYTES);
        }
        &mut self.scratch
    }

    /// Removes what was appended to [`Self::scratch`] since it had this length.
    pub(crate) fn take_back(&mut self, length: usize) -> BytesMut {
        let taken = BytesMut::from(self.scratch.get(length..).unwrap_or_default());
        self.scratch.truncate(length);
        taken
    }

    /// Appends shared bytes, copying them only if they are short.
    pub(crate) fn put_shared(&mut self, bytes: &Bytes) {
        if bytes.len() < COPY_BYTES_MAX {
            self.put(bytes);
            return;
        }
        self.seal();
        self.sealed_bytes += bytes.len();
        self.chunks.push(bytes.clone());
    }

    /// Like [`Self::put_shared`], for an owned buffer. A short buffer is copied without first being converted to
    /// `Bytes`.
    pub(crate) fn put_owned(&mut self, bytes: BytesMut) {
        match bytes.len() < COPY_BYTES_MAX {
            true => self.put(&bytes),
            false => self.put_shared(&bytes.freeze()),
        }
    }

    /// All buffered chunks, for the transport to write. Report how much it wrote with [`Self::took`].
    pub(crate) fn chunks(&mut self) -> &mut [Bytes] {
        self.seal();
        &mut self.chunks
    }

    /// Records that the transport wrote `chunks` whole chunks and `bytes` bytes in total. The transport itself trims a
    /// partly written chunk.
    pub(crate) fn took(&mut self, chunks: usize, bytes: usize) {
        self.chunks.drain(..chunks.min(self.chunks.len()));
        self.sealed_bytes = self.sealed_bytes.saturating_sub(bytes);
    }

    fn seal(&mut self) {
        if !self.scratch.is_empty() {
            self.sealed_bytes += self.scratch.len();
            self.chunks.push(self.scratch.split().freeze());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(outbox: &mut Outbox) -> Vec<u8> {
        let chunks = outbox.chunks();
        let all: Vec<u8> = chunks.iter().flat_map(|chunk| chunk.to_vec()).collect();
        let count = chunks.len();
        outbox.took(count, all.len());
        all
    }

    #[test]
    fn long_payloads_are_not_copied_and_order_is_kept() {
        let long = Bytes::from(vec![7u8; COPY_BYTES_MAX]);
        let mut outbox = Outbox::default();
        outbox.put(b"head");
        outbox.put_shared(&long);
        outbox.put(b"tail");
        outbox.put_shared(&Bytes::from_static(b"short"));
        assert_eq!(outbox.bytes(), 4 + long.len() + 9);
        let chunks = outbox.chunks();
        assert_eq!(chunks.len(), 3);
        assert_eq!(chunks[1].as_ptr(), long.as_ptr());
        let all = drain(&mut outbox);
        assert_eq!(all, [b"head".as_slice(), &long, b"tailshort"].concat());
        assert!(outbox.is_empty());
    }

    #[test]
    fn unwritten_bytes_stay_in_the_outbox() {
        let mut outbox = Outbox::default();
        outbox.put(b"abcdef");
        let chunks = outbox.chunks();
        chunks[0] = chunks[0].slice(2..);
        outbox.took(0, 2);
        outbox.put(b"gh");
        assert_eq!(outbox.bytes(), 6);
        assert_eq!(drain(&mut outbox), b"cdefgh");
    }
}
