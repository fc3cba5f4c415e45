//! Pins the Rust API that the release at commit `b22d19c` added to the API of the first release. `b22d19c` is version
//! 0.1.0 and supports feature level 4 (the cluster-wide format version).

/// Asserts at compile time that each listed name refers to the same type in the re-exporting module (left of `=`) and
/// in the defining module.
macro_rules! same_types {
    ($($a:ident::$b:ident = $c:ident::$d:ident: $($name:ident),*;)*) => {
        $(const _: () = {
            use $a::$b as exporting;
            use $c::$d as defining;
            $(const _: fn(exporting::$name) -> defining::$name = |it| it;)*
        };)*
    };
}

mod futures;
mod items;
mod program;
