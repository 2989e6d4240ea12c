//! Types in DuckDB's dialect.

use crate::{Field, Scalar, Type};

/// A quoted name. SQL cannot spell NUL in a name, so it becomes U+FFFD.
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\"").replace('\0', "\u{fffd}"))
}

impl Type {
    pub fn sql(&self) -> String {
        self.spell(false)
    }

    /// For a type that a scan has inferred. Its only decimals are wide integers.
    pub fn inferred_sql(&self) -> String {
        self.spell(true)
    }

    /// The type that holds the JSON of a column that DuckDB describes so.
    pub fn from_sql(text: &str) -> Type {
        let inside = |name: &str| text.strip_prefix(name)?.strip_suffix(')').map(items);
        if let Some((element, _)) = text.strip_suffix(']').and_then(|text| text.rsplit_once('[')) {
            return Type::Array(Type::from_sql(element).into());
        }
        if let Some([_, value]) = inside("MAP(").as_deref() {
            return Type::Map(Type::from_sql(value).into());
        }
        if let Some(fields) = inside("STRUCT(").and_then(|items| items.into_iter().map(member).collect()) {
            return Type::Struct(fields);
        }
        if let Some([precision, scale]) = inside("DECIMAL(").as_deref()
            && let (Ok(precision), Ok(scale)) = (precision.parse(), scale.parse())
        {
            return Type::Scalar(Scalar::Decimal { precision, scale });
        }
        Type::Scalar(match text {
            "BOOLEAN" => Scalar::Boolean,
            "TINYINT" | "SMALLINT" | "INTEGER" | "UTINYINT" | "USMALLINT" => Scalar::Int,
            "BIGINT" | "UINTEGER" => Scalar::Bigint,
            "UBIGINT" | "HUGEINT" => Scalar::WIDE_INTEGER,
            "FLOAT" | "DOUBLE" => Scalar::Double,
            "DATE" => Scalar::Date,
            "VARCHAR" | "UUID" | "TIME" | "INTERVAL" => Scalar::String,
            _ if text.starts_with("TIMESTAMP") => Scalar::Timestamp,
            _ => Scalar::Json,
        })
    }

    fn spell(&self, is_inferred: bool) -> String {
        match self {
            Type::Array(element) => format!("{}[]", element.spell(is_inferred)),
            Type::Map(element) => format!("MAP(VARCHAR, {})", element.spell(is_inferred)),
            Type::Struct(fields) => {
                let member =
                    |field: &Field| format!("{} {}", identifier(&field.name), field.data_type.spell(is_inferred));
                format!("STRUCT({})", Vec::from_iter(fields.iter().map(member)).join(", "))
            }
            Type::Scalar(Scalar::Decimal { .. }) if is_inferred => "HUGEINT".to_owned(),
            Type::Scalar(Scalar::Null) => "\"NULL\"".to_owned(),
            Type::Scalar(Scalar::String) => "VARCHAR".to_owned(),
            Type::Scalar(Scalar::Timestamp) => "TIMESTAMPTZ".to_owned(),
            Type::Scalar(scalar) => scalar.to_string().to_uppercase(),
        }
    }
}

/// Splits at the commas outside of quotes and parentheses.
fn items(list: &str) -> Vec<&str> {
    let (mut depth, mut is_quoted) = (0, false);
    let separates = |character: char| {
        is_quoted ^= character == '"';
        depth += i32::from(!is_quoted && character == '(') - i32::from(!is_quoted && character == ')');
        character == ',' && depth == 0 && !is_quoted
    };
    list.split(separates).map(str::trim).collect()
}

fn member(text: &str) -> Option<Field> {
    let mut is_quoted = false;
    let (name, sql_type) = text.split_once(|character: char| {
        is_quoted ^= character == '"';
        character == ' ' && !is_quoted
    })?;
    let name = name.strip_prefix('"').and_then(|name| name.strip_suffix('"')).unwrap_or(name).replace("\"\"", "\"");
    Some(Field { name, data_type: Type::from_sql(sql_type) })
}
