//! The upper limits for the appends in flight to one peer, which grow with the round-trip time of its link.
//!
//! On a local network, a few appends keep a peer's disk busy. On a long link, most appends in flight are still
//! travelling, so the same limits would make each append wait for the acknowledgement of an earlier one.

use core::time::Duration;

/// A link with a shorter round trip counts as local. Such a round trip takes about as long as a sync.
const LONG_LINK_MIN: Duration = Duration::from_millis(4);
/// The limits stop growing at this round-trip time.
const LONG_LINK_MAX: Duration = Duration::from_millis(500);
/// The bytes in flight on a local link.
const LOCAL_BYTES: u64 = 1 << 20;
/// The additional bytes in flight for each `PipelineLimits::APPEND_INTERVAL` of a long link: one full append.
const BYTES_PER_INTERVAL: u64 = 256 << 10;

/// The upper limits for the appends in flight on one link. The adaptive send window applies in addition.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PipelineLimits {
    /// The round-trip time of a long link without queueing, or zero for a local link.
    pub transit: Duration,
    /// With this many appends in flight, the leader sends another only if enough unsent bytes have accumulated for a
    /// large append. A limit of two allows one append to be in transit while the peer fsyncs the previous one.
    pub small_appends: usize,
    /// The limit for appends of any size.
    ///
    /// The limit on bytes is not enough, because small appends never reach it. The number matters when the caller reads
    /// old entries from disk, since it must keep each append until its entries are read.
    pub appends: usize,
    /// The limit for the unacknowledged bytes.
    pub bytes: u64,
}

impl PipelineLimits {
    /// A long link may carry one more append for each such interval in its round trip.
    pub const APPEND_INTERVAL: Duration = Duration::from_millis(1);

    /// The limits if the caller reports no round-trip times. Only the options then limit the bytes.
    pub(crate) const UNMEASURED: Self = Self { transit: Duration::ZERO, small_appends: 2, appends: 8, bytes: u64::MAX };

    /// Returns the limits for a link whose round trip takes `round_trip` without queueing.
    #[must_use]
    pub fn for_round_trip(round_trip: Duration) -> Self {
        let transit = if round_trip < LONG_LINK_MIN { Duration::ZERO } else { round_trip.min(LONG_LINK_MAX) };
        let intervals = (transit.as_micros() / Self::APPEND_INTERVAL.as_micros()) as usize;
        Self {
            transit,
            small_appends: Self::UNMEASURED.small_appends + intervals,
            appends: Self::UNMEASURED.appends + intervals,
            bytes: LOCAL_BYTES + BYTES_PER_INTERVAL * intervals as u64,
        }
    }
}
