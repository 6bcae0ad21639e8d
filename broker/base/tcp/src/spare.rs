//! Keeps one large buffer for each thread, so that a busy socket need not allocate one, and an idle socket holds none.

use std::cell::Cell;

use bytes::BytesMut;

/// The capacity of the buffer. It is also the most bytes that `rustls` encrypts for one system call.
pub(crate) const BYTES: usize = 64 * 1024;

thread_local! {
    static SPARE: Cell<BytesMut> = Cell::default();
}

/// An empty buffer with room for [`BYTES`].
pub(crate) fn take() -> BytesMut {
    let mut buffer = SPARE.take();
    buffer.reserve(BYTES);
    buffer
}

/// Leaves a buffer for this thread's next [`take`].
pub(crate) fn give_back(mut buffer: BytesMut) {
    buffer.clear();
    SPARE.set(buffer);
}
