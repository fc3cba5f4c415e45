//! Generates the structs of [`crate::fields`] from the definitions of their namesakes.

/// A `#[non_exhaustive]` struct that the other internal crates can construct.
pub trait HasFields {
    /// An exhaustive struct with the same fields.
    type Fields;
}

/// Emits a struct's definition unchanged, and implements [`HasFields`] for it.
///
/// Call it with parentheses, because rustfmt does not format a macro call with braces.
macro_rules! with_fields {
    (@generate $(#[$_outer:meta])* pub struct $name:ident {
        $($(#[$_inner:meta])* pub $field:ident: $type:ty),* $(,)?
    }) => {
        // The block keeps `Fields` out of the module, whose items may be public API.
        const _: () = {
            #[doc(hidden)]
            pub struct Fields {
                $(pub $field: $type,)*
            }

            #[doc(hidden)]
            impl $crate::has_fields::HasFields for $name {
                type Fields = Fields;
            }

            impl Fields {
                #[inline]
                pub fn build(self) -> $name {
                    $name { $($field: self.$field,)* }
                }
            }

            #[doc(hidden)]
            impl From<$name> for Fields {
                fn from(value: $name) -> Self {
                    Self { $($field: value.$field,)* }
                }
            }

            // With the unused lifetime, a namesake that has no default is not an error.
            impl Default for Fields
            where
                for<'a> $name: Default,
            {
                fn default() -> Self {
                    <$name as Default>::default().into()
                }
            }
        };
    };
    (@generate $($_other:tt)*) => {
        compile_error!("expected one struct without generics, whose fields are named and public");
    };
    ($($definition:tt)*) => {
        $($definition)*
        with_fields!(@generate $($definition)*);
    };
}

pub(crate) use with_fields;
