//! Decides what a record's values are, for `put`, SQL, queries, deliveries and the console (docs/use/schemas.md).
//!
//! A [`Declaration`] says it, and its [`Decoder`] turns bytes into typed JSON. Other fields are inferred, by one of three policies:
//!
//! | policy | module | a type comes from | it may change |
//! |---|---|---|---|
//! | scan | [`shape`] | all values that ad hoc SQL reads | with every run |
//! | widen | [`widen`] | a continuous query's first value | only to a wider one |
//! | freeze | [`freeze`] | a delivery's first batch | never, because files have it |
//!
//! Invariant: a conversion is exact, or it was declared, or it is reported. This crate does no I/O.

mod ambiguity;
mod columns;
pub mod decimal;
mod declaration;
mod decode;
mod evolution;
pub mod freeze;
pub mod json;
mod non_finite;
mod notation;
pub mod postgres;
mod proposal;
mod reference;
pub mod shape;
pub mod sql;
pub mod text;
pub mod time;
pub mod tokens;
pub mod widen;

pub use ambiguity::{Ambiguities, Ambiguity, Doubt};
pub use columns::{
    COLUMNS_MAX, DEPTH_MAX, Field, NAME_BYTES_MAX, SCHEMA_BYTES_MAX, Scalar, Schema, Type, check_name, quote,
};
pub use declaration::{DECLARATION_BYTES_MAX, Declaration, Envelope, Format};
pub use decode::{Decoder, Misfit, Row, Target};
pub use non_finite::non_finite_to_null;
pub use notation::DecimalMark;
pub use proposal::Proposal;
pub use reference::{REFERENCE_BYTES_MAX, ReferenceTable};
