//! An optional group of keys. ts-rs can't flatten an `Option`.

use serde::Serialize;
use ts_rs::{Config, TS, TypeVisitor};

/// For a flattened field: the keys of `T`, or none of them.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub struct Partial<T>(pub Option<T>);

impl<T: TS> TS for Partial<T> {
    type WithoutGenerics = Partial<ts_rs::Dummy>;
    type OptionInnerType = Self;

    fn name(config: &Config) -> String {
        format!("Partial<{}>", T::name(config))
    }

    fn inline(config: &Config) -> String {
        Self::name(config)
    }

    fn inline_flattened(config: &Config) -> String {
        Self::name(config)
    }

    fn visit_dependencies(visitor: &mut impl TypeVisitor)
    where
        Self: 'static,
    {
        visitor.visit::<T>();
    }
}
