//! The PostgreSQL type that holds each of a schema's types without loss.

use crate::{Scalar, Type};

pub fn type_name(data_type: &Type) -> String {
    match data_type {
        Type::Scalar(Scalar::Int) => "integer".into(),
        Type::Scalar(Scalar::Double) => "double precision".into(),
        Type::Scalar(Scalar::String) => "text".into(),
        Type::Scalar(Scalar::Timestamp) => "timestamptz".into(),
        Type::Scalar(scalar @ (Scalar::Boolean | Scalar::Bigint | Scalar::Date | Scalar::Decimal { .. })) => {
            scalar.to_string()
        }
        // An array of arrays would have to be a rectangle.
        Type::Array(element) if matches!(**element, Type::Scalar(_)) => format!("{}[]", type_name(element)),
        Type::Scalar(Scalar::Json | Scalar::Null) | Type::Array(_) | Type::Struct(_) | Type::Map(_) => "jsonb".into(),
    }
}
