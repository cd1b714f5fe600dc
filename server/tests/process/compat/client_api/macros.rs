//! Macros that require the signatures, fields and traits of released types.

/// Calls each listed function of a type with the listed argument types and requires the listed result.
macro_rules! functions {
    ($owner:ident: $(fn $name:ident($($argument:ident: $kind:ty),*) -> $output:ty;)*) => {
        const _: () = {
            $(fn $name($($argument: $kind),*) {
                let _: $output = $owner::$name($($argument),*);
            })*
        };
    };
}

/// Like `functions`, for asynchronous functions. Their futures must be able to move between threads.
macro_rules! async_functions {
    ($owner:ident: $(fn $name:ident($($argument:ident: $kind:ty),*) -> $output:ty;)*) => {
        const _: () = {
            $(fn $name($($argument: $kind),*) {
                resolves_to::<$output>($owner::$name($($argument),*));
            })*
        };
    };
}

/// Requires public fields of these types.
macro_rules! fields {
    ($owner:ident: $($field:ident: $kind:ty),*) => {
        const _: fn($owner) = |value| {
            $(let _: $kind = value.$field;)*
        };
    };
}

/// Requires that each listed type satisfies the bounds.
macro_rules! implemented {
    ([$($bounds:tt)*] for $($kind:ty),*) => {{
        fn require<T: $($bounds)*>() {}
        $(require::<$kind>();)*
    }};
}
