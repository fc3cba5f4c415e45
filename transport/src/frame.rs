//! Length-prefixed framing on QUIC streams: a big-endian `u32` length (never 0) followed by the payload. Buffers grow
//! with the bytes received, never with the announced length.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use quinn::{ConnectionError, ReadError, RecvStream, ResetError, VarInt, WriteError};
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout};

use crate::budget::{Budget, BudgetPermit};
use crate::{Code, Refused};

/// Size of a frame's length prefix.
pub(crate) const HEADER_BYTES: usize = 4;
/// Base timeout for receiving the rest of a partial frame. More time is added in proportion to the frame's length.
///
/// A short outage or an overloaded receiver delays an honest sender's frame by seconds, and ending its stream makes the
/// outcome of all requests on it unknown. The value is therefore the default timeout of a client's request.
const BODY_BASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Slowest tolerated receive rate for a frame, about half the speed of a 1 Mb/s link. The limit protects against
/// deliberately slow senders. It must be far below the speed of any legitimate path, because a frame that times out is
/// resent and would time out again.
const BODY_BYTES_PER_SECOND: u64 = 64 * 1024;
/// Maximum time without progress on a partial frame. In practice, only a sender that leaves a gap in the stream reaches
/// this timeout. A slow link still delivers some bytes, and QUIC closes a dead connection before the timeout.
const BODY_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The buffer for a whole frame is allocated once one part in this many has arrived. Memory use then follows the
/// received data and not the announced length, and the buffer's growth copies little.
const RESERVED_PER_RECEIVED_MAX: usize = 16;
/// The most chunks that are taken from the stream at once. Each packet is one chunk.
const READ_AHEAD_CHUNKS_MAX: usize = 32;
/// The size of a chunk on Ethernet. No more chunks are taken than the frame lacks at this size, because the memory budget
/// does not cover later frames.
const CHUNK_BYTES: usize = 1_500;

/// An error from reading or writing a frame.
#[derive(Debug)]
pub(crate) enum FrameError {
    /// The frame exceeds the size limit.
    TooLarge { bytes: usize, max: usize },
    /// The length prefix is 0.
    Empty,
    /// The stream ended in the middle of a frame.
    Truncated,
    /// The frame did not arrive in time.
    Deadline,
    /// The peer reset or stopped the stream with this code.
    Reset(VarInt),
    /// The connection was lost.
    Lost(ConnectionError),
    /// The stream was closed locally.
    Closed,
}

impl FrameError {
    /// Returns the close reason if the peer violated the framing rules, or `None` for a stream or connection failure.
    pub(crate) fn close_reason(&self) -> Option<Refused> {
        match self {
            Self::TooLarge { bytes, max } => {
                Some(Refused::new(Code::FrameTooLarge, format!("a frame of {bytes} bytes exceeds the limit of {max}")))
            }
            Self::Empty => Some(Refused::new(Code::Malformed, "a frame is empty")),
            Self::Truncated => Some(Refused::new(Code::Malformed, "the stream ended within a frame")),
            Self::Deadline => Some(Refused::new(Code::Deadline, "a frame did not arrive in time")),
            Self::Reset(_) | Self::Lost(_) | Self::Closed => None,
        }
    }
}

impl From<WriteError> for FrameError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Stopped(code) => Self::Reset(code),
            WriteError::ConnectionLost(error) => Self::Lost(error),
            WriteError::ClosedStream | WriteError::ZeroRttRejected => Self::Closed,
        }
    }
}

impl From<ReadError> for FrameError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Reset(code) => Self::Reset(code),
            ReadError::ConnectionLost(error) => Self::Lost(error),
            ReadError::ClosedStream | ReadError::IllegalOrderedRead | ReadError::ZeroRttRejected => Self::Closed,
        }
    }
}

/// A received frame and, if it is large, its share of the memory budget for received frames. The share is held until
/// the frame is consumed.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) bytes: Bytes,
    pub(crate) permit: Option<BudgetPermit>,
}

/// Reassembles frames from stream chunks.
#[derive(Debug, Default)]
pub(crate) struct FrameDecoder {
    header: BytesMut,
    body: BytesMut,
    /// The payload length, once the complete length prefix has been read.
    expected: Option<usize>,
}

impl FrameDecoder {
    /// Consumes bytes from `chunk` until a frame is complete or `chunk` is empty. Does no I/O, so that it can be
    /// fuzzed.
    ///
    /// The payload is copied once, because a slice of the received packet would keep a whole batch of packets in
    /// memory.
    pub(crate) fn feed(&mut self, chunk: &mut Bytes, max: usize) -> Result<Option<Bytes>, FrameError> {
        let expected = match self.expected {
            Some(expected) => expected,
            None => match self.read_length(chunk, max)? {
                Some(length) => length,
                None => return Ok(None),
            },
        };
        let take = chunk.len().min(expected - self.body.len());
        if take > 0 {
            let received = self.body.len() + take;
            if received.saturating_mul(RESERVED_PER_RECEIVED_MAX) >= expected {
                self.body.reserve(expected - self.body.len());
            }
            self.body.extend_from_slice(&chunk[..take]);
            chunk.advance(take);
        }
        if self.body.len() < expected {
            return Ok(None);
        }
        self.expected = None;
        Ok(Some(std::mem::take(&mut self.body).freeze()))
    }

    /// Consumes the length prefix from `chunk`. Returns the validated length once the prefix is complete.
    fn read_length(&mut self, chunk: &mut Bytes, max: usize) -> Result<Option<usize>, FrameError> {
        let take = chunk.len().min(HEADER_BYTES - self.header.len());
        self.header.extend_from_slice(&chunk[..take]);
        chunk.advance(take);
        if self.header.len() < HEADER_BYTES {
            return Ok(None);
        }
        let length = self.header.get_u32() as usize;
        self.header.clear();
        if length == 0 {
            return Err(FrameError::Empty);
        }
        if length > max {
            return Err(FrameError::TooLarge { bytes: length, max });
        }
        self.expected = Some(length);
        Ok(Some(length))
    }

    /// Returns whether `chunk` starts with a complete, valid frame.
    fn starts_with_complete_frame(&self, chunk: &Bytes, max: usize) -> bool {
        let Some((header, body)) = chunk.split_first_chunk::<HEADER_BYTES>() else { return false };
        let length = u32::from_be_bytes(*header) as usize;
        (1..=max).contains(&length) && length <= body.len()
    }

    fn has_partial_frame(&self) -> bool {
        self.expected.is_some() || !self.header.is_empty()
    }
}

/// Reads frames from a stream. Cancel safe, because partial frames are buffered in the reader.
#[derive(Debug)]
pub(crate) struct FrameReader {
    stream: RecvStream,
    max: usize,
    budget: Budget,
    chunk: Bytes,
    /// The chunks that follow `chunk`.
    ahead: VecDeque<Bytes>,
    decoder: FrameDecoder,
    permit: Option<BudgetPermit>,
    /// Time spent waiting for the current frame. Time in which the caller was not reading is excluded, since nothing
    /// could be received then.
    waited: Duration,
}

impl FrameReader {
    pub(crate) fn new(stream: RecvStream, max: usize, budget: Budget) -> Self {
        Self {
            stream,
            max,
            budget,
            chunk: Bytes::new(),
            ahead: VecDeque::new(),
            decoder: FrameDecoder::default(),
            permit: None,
            waited: Duration::ZERO,
        }
    }

    /// Changes the frame size limit. Handshake messages have a lower limit than the frames after them.
    pub(crate) fn with_max(mut self, max: usize) -> Self {
        self.max = max;
        self
    }

    /// Reads the next frame, or returns `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            if !self.chunk.is_empty()
                && let Some(bytes) = self.decoder.feed(&mut self.chunk, self.max)?
            {
                self.waited = Duration::ZERO;
                return Ok(Some(Frame { bytes, permit: self.permit.take() }));
            }
            if !self.chunk.is_empty() {
                continue;
            }
            // A large frame must reserve its length in the memory budget for received frames before its payload is read.
            let pending = self.decoder.expected.unwrap_or(0);
            if pending > self.budget.small_bytes && self.permit.is_none() {
                self.permit = Some(self.acquire_budget(pending).await?);
            }
            if let Some(chunk) = self.ahead.pop_front() {
                self.chunk = chunk;
                continue;
            }
            if !self.decoder.has_partial_frame() {
                match self.stream.read_chunk(usize::MAX, true).await? {
                    Some(chunk) => self.chunk = chunk.bytes,
                    None => return Ok(None),
                }
                continue;
            }
            self.read_more().await?;
        }
    }

    /// Reads a frame that the protocol requires, so the end of the stream is an error.
    pub(crate) async fn required(&mut self) -> Result<Frame, FrameError> {
        self.next().await?.ok_or(FrameError::Truncated)
    }

    /// Returns the next frame if it is already fully buffered. Invalid data is left for [`next`](Self::next) to report.
    pub(crate) fn next_buffered(&mut self) -> Option<Frame> {
        if self.decoder.has_partial_frame() || !self.decoder.starts_with_complete_frame(&self.chunk, self.max) {
            return None;
        }
        let bytes = self.decoder.feed(&mut self.chunk, self.max).ok().flatten()?;
        Some(Frame { bytes, permit: self.permit.take() })
    }

    /// Takes up to `wanted` chunks that have already arrived, without waiting. Returns whether there were any.
    fn read_ahead(&mut self, cx: &mut Context<'_>, wanted: usize) -> Result<bool, FrameError> {
        let mut chunks = [const { Bytes::new() }; READ_AHEAD_CHUNKS_MAX];
        let Poll::Ready(count) = pin!(self.stream.read_chunks(&mut chunks[..wanted])).poll(cx) else {
            return Ok(false);
        };
        self.ahead.extend(chunks.into_iter().take(count?.ok_or(FrameError::Truncated)?));
        Ok(true)
    }

    /// Reads more bytes of a partial frame, subject to the frame timeouts.
    async fn read_more(&mut self) -> Result<(), FrameError> {
        let pending = self.decoder.expected.unwrap_or(0);
        let wanted = ((pending - self.decoder.body.len()) / CHUNK_BYTES).min(READ_AHEAD_CHUNKS_MAX);
        if wanted > 1 && poll_fn(|cx| Poll::Ready(self.read_ahead(cx, wanted))).await? {
            return Ok(());
        }
        let allowed = BODY_BASE_TIMEOUT + Duration::from_millis(pending as u64 * 1000 / BODY_BYTES_PER_SECOND);
        let (started, remaining) = (Instant::now(), allowed.saturating_sub(self.waited).min(BODY_STALL_TIMEOUT));
        let chunk =
            timeout(remaining, self.stream.read_chunk(usize::MAX, true)).await.map_err(|_| FrameError::Deadline)??;
        self.waited += started.elapsed();
        self.chunk = chunk.ok_or(FrameError::Truncated)?.bytes;
        Ok(())
    }

    /// Reserves `bytes` in the memory budget for received frames. There is no timeout, because an exhausted budget is
    /// not the sender's fault. Fails if the stream is reset or the connection is lost.
    async fn acquire_budget(&mut self, bytes: usize) -> Result<BudgetPermit, FrameError> {
        // Poll the budget before the stream, and exempt the budget future from tokio's cooperative yielding. Otherwise
        // a closed connection could win the `select!` even though budget is available, and data that is already
        // buffered would be lost.
        let mut permit = pin!(unconstrained(self.budget.acquire(bytes)));
        tokio::select! {
            biased;
            permit = &mut permit => return permit.ok_or(FrameError::Closed),
            reset = self.stream.received_reset() => match reset {
                // The stream was fully received, so keep waiting for the budget.
                Ok(None) => {}
                Ok(Some(code)) => return Err(FrameError::Reset(code)),
                Err(ResetError::ZeroRttRejected) => return Err(FrameError::Closed),
                Err(ResetError::ConnectionLost(error)) => return Err(FrameError::Lost(error)),
            },
        }
        permit.await.ok_or(FrameError::Closed)
    }

    pub(crate) fn stop(&mut self, code: Code) {
        // An error only means that the stream is already closed.
        let _ = self.stream.stop(code.to_varint());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    const MAX: usize = 1_000;

    fn framed(body: &[u8]) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.extend_from_slice(&u32::try_from(body.len()).unwrap().to_be_bytes());
        bytes.extend_from_slice(body);
        bytes.freeze()
    }

    #[test]
    fn frames_decode_identically_for_any_chunk_size() {
        let bodies: [&[u8]; 3] = [b"a", &[7; MAX], b"last"];
        let encoded: Vec<u8> = bodies.iter().flat_map(|body| framed(body)).collect();
        for size in 1..=encoded.len() {
            let mut decoder = FrameDecoder::default();
            let mut got = Vec::new();
            for piece in encoded.chunks(size) {
                let mut chunk = Bytes::copy_from_slice(piece);
                while !chunk.is_empty() {
                    got.extend(decoder.feed(&mut chunk, MAX).unwrap());
                }
            }
            assert_eq!(got, bodies);
            assert!(!decoder.has_partial_frame());
        }
    }

    #[test]
    fn oversized_and_empty_frames_are_rejected() {
        let mut decoder = FrameDecoder::default();
        assert!(decoder.feed(&mut framed(&[1; MAX]), MAX).unwrap().is_some());
        let over = decoder.feed(&mut framed(&[1; MAX + 1]), MAX);
        assert_matches!(over, Err(FrameError::TooLarge { bytes, max: MAX }) if bytes == MAX + 1);
        assert_matches!(FrameDecoder::default().feed(&mut framed(b""), MAX), Err(FrameError::Empty));
    }

    /// A large length prefix allocates no memory until the payload arrives.
    #[test]
    fn frame_length_prefix_does_not_allocate() {
        let mut decoder = FrameDecoder::default();
        let mut header = Bytes::copy_from_slice(&8_000_000_u32.to_be_bytes());
        assert!(decoder.feed(&mut header, 8_000_000).unwrap().is_none());
        assert!(decoder.body.capacity() < 1_024);
        assert!(decoder.feed(&mut Bytes::from_static(b"abc"), 8_000_000).unwrap().is_none());
        assert!(decoder.body.capacity() < 1_024);
    }

    /// Returns the fuzzing time: `QUORATE_FUZZ_SECONDS`, or one second by default.
    fn fuzz_time() -> std::time::Duration {
        let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
        std::time::Duration::from_secs(seconds.unwrap_or(1))
    }

    #[test]
    fn frame_decoder_does_not_panic_on_arbitrary_input() {
        bolero::check!().with_test_time(fuzz_time()).for_each(|bytes: &[u8]| {
            let mut decoder = FrameDecoder::default();
            let mut chunk = Bytes::copy_from_slice(bytes);
            while !chunk.is_empty() {
                if decoder.feed(&mut chunk, MAX).is_err() {
                    break;
                }
                assert!(decoder.body.len() < MAX);
            }
        });
    }
}
