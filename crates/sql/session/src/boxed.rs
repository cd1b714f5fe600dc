//! Boxes large futures in a way that keeps type checking fast.
//!
//! `#[async_trait]` gives each method where-clauses on its lifetimes, and rustc does not use its global trait cache in
//! a function that has them. Each method therefore proves again that everything its future holds is `Send`, which for
//! a node or a DataFusion plan is a very large graph of types. In a function without where-clauses, the proof is
//! cached.
//!
//! For that reason, the large entry points of this crate, such as [`crate::plan::plan`], are plain functions that
//! return a `BoxFuture`, and trait methods that hold a node or a plan are defined with `forward_async!`.

/// Defines a method of an `#[async_trait]` trait that calls an inherent `async fn` with the same arguments.
///
/// The lifetime of each reference among the arguments must be named, in order.
///
/// ```text
/// forward_async!(fn table<'a>(name: &'a str) -> Result<Option<Table>> => SystemTables::find_table);
/// ```
macro_rules! forward_async {
    (
        fn $name:ident $(<$($lifetime:lifetime),+>)? ($($argument:ident: $type:ty),* $(,)?) -> $output:ty
        => $owner:ident::$target:ident
    ) => {
        fn $name<'this, $($($lifetime,)+)? 'future>(
            &'this self,
            $($argument: $type),*
        ) -> futures::future::BoxFuture<'future, $output>
        where
            'this: 'future,
            $($($lifetime: 'future,)+)?
            Self: 'future,
        {
            // A nested function does not inherit the where-clauses. The marker's type implies the same bounds.
            fn boxed<'this, $($($lifetime,)+)? 'future>(
                this: &'this $owner,
                $($argument: $type,)*
                _bounds: std::marker::PhantomData<&'future (&'this (), $($(&$lifetime (),)+)?)>,
            ) -> futures::future::BoxFuture<'future, $output> {
                futures::FutureExt::boxed(this.$target($($argument),*))
            }
            boxed(self, $($argument,)* std::marker::PhantomData)
        }
    };
}

pub(crate) use forward_async;
