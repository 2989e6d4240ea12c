//! The checks of a PostgreSQL table and of its server's URL.

use url::Url;

use crate::kind::{self, require, sized};
use crate::{Column, Postgres, SpecError, Uses, limits, secret};

impl Postgres {
    pub(crate) fn check(&self, is_copy: bool, uses: &mut Uses) -> Result<(), SpecError> {
        let url = url(&self.url)?;
        require("table", is_copy || !self.table.is_empty(), "is missing")?;
        for (field, name) in [("table", &self.table), ("schema", &self.schema), ("column", &self.column)] {
            identifier(field, name)?;
        }
        for Column { name, data_type } in &self.create_table {
            identifier("create_table", name)?;
            require("create_table", is_type(data_type), format!("{data_type:.100?} is not a built-in type"))?;
        }
        uses.targets.push(url.into());
        uses.secrets.push(secret::PASSWORD);
        Ok(())
    }
}

pub fn url(text: &str) -> Result<Url, SpecError> {
    let url = kind::url("url", text, &["postgres", "postgresql"])?;
    let whole = !url.username().is_empty() && url.path().len() > 1;
    require("url", whole, "must name a user and a database: postgres://USER@HOST/DATABASE")?;
    let modes = ["disable", "prefer", "require", "verify-full"];
    let known = url.query_pairs().all(|(key, value)| key == "sslmode" && modes.contains(&&*value));
    require("url", known, format!("its only parameter is sslmode: {}", modes.join(", ")))?;
    Ok(url)
}

pub fn identifier(field: &'static str, name: &str) -> Result<(), SpecError> {
    sized(field, name, limits::IDENTIFIER_BYTES_MAX)?;
    require(field, !name.contains('\0'), "has a NUL character")
}

/// Rules out quotes and comments. The worker has the server parse the rest as a type, before it goes into a statement.
pub fn is_type(text: &str) -> bool {
    !text.contains("--") && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_ (),[]-".contains(&byte))
}
