//! Pins the Rust API that the release at commit `9d7fa16c` (version 0.1.1, feature level 9) added to the earlier ones.

/// Asserts at compile time that each async function accepts these arguments, and returns a `Send` future with this
/// output type.
macro_rules! futures {
    ($($function:path: fn($($argument:ty),*) -> $output:ty;)*) => {
        $(const _: fn() = || {
            fn any<T>() -> T {
                unreachable!("the closure is never called")
            }
            later! { $function($(any::<$argument>()),*) => $output; }
        };)*
    };
}

mod items;
mod program;
