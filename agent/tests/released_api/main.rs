//! Programs written against the Rust API of the releases: they compile and work with every later version. `b22d19c/` has what
//! that release added, and the other files have the API of commit `752f031`.
//!
//! The files of the crates hold shapes. Each struct is taken apart and put together with the fields that it had, each enum is
//! matched without a `_`, and each function has its type. `programs.rs` runs what users wrote.
//!
//! If something here no longer compiles, change the library, not the line: somebody's program says the same. What is
//! `#[non_exhaustive]` may grow, and must keep the fields and variants that it had.
#![allow(clippy::unwrap_used, clippy::type_complexity)]

/// `struct`: no field comes or goes. `enum`: no variant comes or goes. `input`: users only make it, so variants may come.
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

/// Each function takes and gives what it did.
macro_rules! functions {
    ($($function:path: $type:ty;)*) => {
        $(const _: $type = $function;)*
    };
}

/// Each constant is there, with its type; its value may change.
macro_rules! constants {
    ($($type:ty: $($name:path),*;)*) => {
        $($(const _: $type = $name;)*)*
    };
}

/// Each call returns a `Send` future with this output.
macro_rules! later {
    ($($call:expr => $type:ty;)*) => {{
        fn gives<T>(_: impl Future<Output = T> + Send) {}
        $(gives::<$type>($call);)*
    }};
}

mod b22d19c;
mod certs;
mod later;
mod library;
mod membership;
mod programs;
mod raft;
mod traits;
mod transport;
mod wal;
