//! The macros of `tracing`, with the targets that operators filter by.
//!
//! The default target in an internal crate would be `quorate_server::server::disk`. These macros use the path in the
//! crate `quorate` instead: `quorate::server::disk`.

/// The prefix of every target.
const PUBLIC_CRATE: &[u8] = b"quorate";

/// Returns the length of the target for a module path.
pub const fn target_len(module_path: &str) -> usize {
    let mut rest = module_path.as_bytes();
    while let [first, others @ ..] = rest {
        if *first == b':' {
            break;
        }
        rest = others;
    }
    PUBLIC_CRATE.len() + rest.len()
}

/// Returns the target for a module path. `LEN` must be its [`target_len`].
pub const fn target<const LEN: usize>(module_path: &str) -> [u8; LEN] {
    let mut target = [0; LEN];
    let (name, modules) = target.split_at_mut(PUBLIC_CRATE.len());
    name.copy_from_slice(PUBLIC_CRATE);
    modules.copy_from_slice(module_path.as_bytes().split_at(module_path.len() - modules.len()).1);
    target
}

/// Expands to the target of the calling module, as a constant.
#[doc(hidden)]
#[macro_export]
macro_rules! log_target {
    () => {{
        const BYTES: [u8; $crate::log::target_len(module_path!())] = $crate::log::target(module_path!());
        const TARGET: &str = match str::from_utf8(&BYTES) {
            Ok(target) => target,
            Err(_) => module_path!(),
        };
        TARGET
    }};
}

/// Like `tracing::error!`.
#[macro_export]
macro_rules! log_error {
    ($($arguments:tt)*) => { ::tracing::error!(target: $crate::log_target!(), $($arguments)*) };
}

/// Like `tracing::warn!`.
#[macro_export]
macro_rules! log_warn {
    ($($arguments:tt)*) => { ::tracing::warn!(target: $crate::log_target!(), $($arguments)*) };
}

/// Like `tracing::info!`.
#[macro_export]
macro_rules! log_info {
    ($($arguments:tt)*) => { ::tracing::info!(target: $crate::log_target!(), $($arguments)*) };
}

/// Like `tracing::debug!`.
#[macro_export]
macro_rules! log_debug {
    ($($arguments:tt)*) => { ::tracing::debug!(target: $crate::log_target!(), $($arguments)*) };
}

/// Like `tracing::trace!`.
#[macro_export]
macro_rules! log_trace {
    ($($arguments:tt)*) => { ::tracing::trace!(target: $crate::log_target!(), $($arguments)*) };
}

pub use {log_debug as debug, log_error as error, log_info as info, log_trace as trace, log_warn as warn};

#[cfg(test)]
mod tests {
    #[test]
    fn target_has_the_name_of_the_public_crate() {
        assert_eq!(log_target!(), "quorate::log::tests");
    }
}
