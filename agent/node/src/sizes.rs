//! The sizes of pages and of the steps of compaction, which the simulator reduces so that rare paths run often.
//!
//! They are no settings: the number of seek points shapes the replicated state, so all agents of a cluster must use the
//! same sizes. The simulator runs all its agents on one thread, and reduces the sizes for that thread.

/// The size from which an entry of a base is complete.
pub const CARRY_BYTES: usize = 256 << 10;

#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    /// The size from which an entry of a base is complete.
    pub(crate) carry_bytes: usize,
    /// The maximum number of keys in one pass of a compaction.
    pub(crate) pass_keys_max: usize,
    /// The maximum number of items in a page of a `PagedMap`.
    pub(crate) page_items_max: usize,
    /// The maximum number of seek points in a base.
    pub(crate) seek_points_max: usize,
}

const NORMAL: Sizes = Sizes {
    carry_bytes: CARRY_BYTES,
    // The table of these keys takes 58 MiB.
    pass_keys_max: 7 << 18,
    // Copying a full page takes a few microseconds.
    page_items_max: 128,
    // Up to 256 MiB, each entry has a seek point. A base must fit into one item of a checkpoint.
    seek_points_max: 1024,
};

/// Returns the sizes that apply to this thread.
#[inline]
pub(crate) fn current() -> Sizes {
    #[cfg(any(test, feature = "sim"))]
    if let Some(small) = reduced::current() {
        return small;
    }
    NORMAL
}

#[cfg(any(test, feature = "sim"))]
pub(crate) mod reduced {
    use super::Sizes;
    use std::cell::Cell;
    use std::marker::PhantomData;

    const SMALL: Sizes = Sizes { carry_bytes: 1 << 10, pass_keys_max: 7, page_items_max: 8, seek_points_max: 4 };

    thread_local! {
        /// The number of this thread's `Guard`s.
        static GUARDS: Cell<u32> = const { Cell::new(0) };
    }

    pub(super) fn current() -> Option<Sizes> {
        (GUARDS.get() > 0).then_some(SMALL)
    }

    /// Reduces the sizes on this thread until it is dropped.
    pub(crate) struct Guard(PhantomData<*const ()>);

    impl Guard {
        pub(crate) fn new() -> Self {
            GUARDS.set(GUARDS.get() + 1);
            Self(PhantomData)
        }
    }

    impl Drop for Guard {
        fn drop(&mut self) {
            GUARDS.set(GUARDS.get() - 1);
        }
    }
}
