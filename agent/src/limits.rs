//! Size limits and character rules for user-supplied names and values.
//!
//! Invalid input is never truncated or corrected. It is rejected with an error that states the limit.

pub use quorate_protocol::limits::{
    BATCH_BYTES_MAX, BATCH_RECORDS_MAX, DISK_RESERVE_BYTES_DEFAULT, HEADER_NAME_BYTES_MAX, HEADER_VALUE_BYTES_MAX,
    HEADERS_MAX, Illegal, KEY_BYTES_MAX, LABEL_BYTES_MAX, NAME_BYTES_MAX, RECORD_BYTES_MAX_CEILING,
    RECORD_BYTES_MAX_DEFAULT, RECORD_OVERHEAD_MAX, STREAM_BYTES_MAX, STREAM_DEFAULT, STREAMS_MAX, TAG_KEY_BYTES_MAX,
    TAG_VALUE_BYTES_MAX, TAGS_BYTES_MAX, TAGS_MAX, check_header, check_id, check_key, check_label, check_name,
    check_stream, check_tags, printable, shown,
};
