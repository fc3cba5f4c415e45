//! Checks that programs written against the released Rust API still compile and work. `b22d19c/`, `9d7fa16c/`,
//! `39347720.rs`, `e4e76a3a.rs` and `c55d2386.rs` cover what the releases at those commits added; the other files cover
//! the first release, commit `752f031`.
//!
//! The per-crate files pin the shape of the API. Each struct is destructured and rebuilt with its released fields, each
//! enum is matched without a wildcard, and each function is assigned to its released type. `programs.rs` runs typical
//! user programs.
//!
//! If something here stops compiling, fix the library, not the test: users' programs contain the same code.
//! `#[non_exhaustive]` types may grow, but must keep their released fields and variants.
#![allow(clippy::type_complexity)]

/// Asserts the shape of types at compile time. A type declared with `struct` must have exactly the listed fields, and
/// one declared with `enum` exactly the listed variants. `input` declares an enum that users only construct and never
/// match on, so it may gain variants.
macro_rules! held {
    () => {};
    (struct $name:ident $(<$($of:tt),*>)? { $($field:ident),* $(,)? } $($rest:tt)*) => {
        const _: fn($name $(<$($of),*>)?) -> $name $(<$($of),*>)? = |it| {
            let $name { $($field),* } = it;
            $name { $($field),* }
        };
        held! { $($rest)* }
    };
    (struct $name:ident ($($place:ident),*) $($rest:tt)*) => {
        const _: fn($name) -> $name = |it| {
            let $name($($place),*) = it;
            $name($($place),*)
        };
        held! { $($rest)* }
    };
    (
        enum $name:ident $(<$($of:tt),*>)? {
            $($variant:ident $({ $($field:ident),* })? $(($($place:ident),*))?),* $(,)?
        }
        $($rest:tt)*
    ) => {
        const _: fn($name $(<$($of),*>)?) -> $name $(<$($of),*>)? = |it| match it {
            $($name::$variant $({ $($field),* })? $(($($place),*))? => $name::$variant $({ $($field),* })? $(($($place),*))?,)*
        };
        held! { $($rest)* }
    };
    (
        input $name:ident { $($variant:ident $({ $($field:ident),* })? $(($($place:ident),*))?),* $(,)? }
        $($rest:tt)*
    ) => {
        #[allow(unreachable_patterns)]
        const _: fn($name) -> $name = |it| match it {
            $($name::$variant $({ $($field),* })? $(($($place),*))? => $name::$variant $({ $($field),* })? $(($($place),*))?,)*
            newer => newer,
        };
        held! { $($rest)* }
    };
}

/// Asserts at compile time that each struct has the listed public fields with the listed types. A struct may have
/// further fields.
macro_rules! fields {
    ($($name:ident { $($field:ident: $type:ty),* $(,)? })*) => {
        $($(const _: fn(&$name) -> &$type = |it| &it.$field;)*)*
    };
}

/// Asserts that each function has its released signature.
macro_rules! functions {
    ($($function:path: $type:ty;)*) => {
        $(const _: $type = $function;)*
    };
}

/// Asserts that each constant exists with its released type. Its value may change.
macro_rules! constants {
    ($($type:ty: $($name:path),*;)*) => {
        $($(const _: $type = $name;)*)*
    };
}

/// Asserts at compile time that each async call returns a `Send` future with the given output type.
macro_rules! later {
    ($($call:expr => $type:ty;)*) => {{
        fn gives<T>(_: impl Future<Output = T> + Send) {}
        $(gives::<$type>($call);)*
    }};
}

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

mod b22d19c;
mod certs;
mod later;
#[path = "39347720.rs"]
mod level10;
#[path = "e4e76a3a.rs"]
mod level11;
#[path = "c55d2386.rs"]
mod level12;
#[path = "9d7fa16c/mod.rs"]
mod level9;
mod library;
mod membership;
mod paths;
mod programs;
mod raft;
mod traits;
mod transport;
mod wal;
