//! What every part of a node runs on: supervision, the scheduling of workers, the clock and the resource limits.

pub(crate) mod activity;
pub(crate) mod clock;
pub(crate) mod driver;
pub(crate) mod gauges;
pub(crate) mod query_limit;
pub(crate) mod resources;
pub(crate) mod scheduler;
pub(crate) mod supervisor;
pub(crate) mod throttle;
pub(crate) mod token_bucket;
pub mod trace;
pub(crate) mod workers;

/// Declares `Components`, the part of the node that the worker in this module may use.
macro_rules! components {
    ($($name:ident: $component:ident),+ $(,)?) => {
        /// The components of the node that this worker uses.
        pub(crate) struct Components {
            $(pub(crate) $name: std::sync::Arc<$crate::$component>,)+
        }

        impl Components {
            pub(crate) fn of(node: &$crate::Node) -> std::sync::Arc<Self> {
                std::sync::Arc::new(Self { $($name: node.$name().clone(),)+ })
            }
        }
    };
}
pub(crate) use components;
