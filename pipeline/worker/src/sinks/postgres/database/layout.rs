//! Which of a source's columns each column of a copy holds, and the statements that make it follow a migration. Pure.
//!
//! Invariant: a column is known by its id. Its name may change, and another column may take that name.

use std::collections::BTreeSet;

use braid_pipeline::change::{Definition, Tracked};
use braid_pipeline::limits::IDENTIFIER_BYTES_MAX;
use postgres_protocol::escape::escape_literal;
use serde::{Deserialize, Serialize};

use super::widening::is_widening;
use crate::sinks::postgres::table::quote;

/// The id of a column that stands for none of the source's.
const NO_ID: u32 = 0;
/// Common types of keys whose equal values have the same text. Their statements need not compare or update it.
const TYPES_WITH_ONE_SPELLING: [&str; 9] = [
    "smallint",
    "integer",
    "bigint",
    "uuid",
    "text",
    "character varying",
    "date",
    "timestamp with time zone",
    "timestamp without time zone",
];

/// Part of a stored format.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Layout {
    /// The source's uid, its database cluster and the table's oid, for which the ids hold.
    pub source: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub system_id: String,
    pub oid: u32,
    /// The version of the source that has last asked for a reload.
    pub reload: u64,
    pub columns: Vec<Column>,
    /// The ids of the primary key's columns.
    pub key: Vec<u32>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Column {
    pub id: u32,
    pub name: String,
    /// As the source has last named it.
    pub source_type: String,
    /// The column's own type, without a length: a cast would cut a value to that, where an assignment fails.
    pub cast: String,
    /// Its value in the rows that are older than it.
    pub default: Option<String>,
    /// The source no longer has it.
    pub is_dropped: bool,
}

/// The steps from one layout to another.
pub struct Migration {
    pub layout: Layout,
    /// Each follows `ALTER TABLE name`.
    pub actions: Vec<String>,
    /// Why the table's rows can't be kept. The actions then need an empty table without a primary key.
    pub conflict: Option<String>,
}

impl Layout {
    pub fn new(definition: &Definition, tracked: &Tracked) -> Layout {
        let column = |(nth, id): (usize, &u32)| Column {
            id: *id,
            name: definition.columns[nth].clone(),
            source_type: definition.types[nth].clone(),
            default: tracked.defaults.get(nth).cloned().flatten(),
            ..Column::default()
        };
        Layout {
            source: tracked.source.clone(),
            system_id: tracked.system_id.clone(),
            oid: tracked.oid,
            reload: tracked.reload,
            columns: tracked.ids.iter().enumerate().map(column).collect(),
            key: tracked.key.clone(),
        }
    }

    pub fn column(&self, id: u32) -> Option<&Column> {
        self.columns.iter().find(|column| column.id == id)
    }

    /// The columns that the source still has.
    pub fn current(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| !column.is_dropped)
    }

    /// Whether it needs no migration to match `wanted`.
    pub fn has_columns_of(&self, wanted: &Layout) -> bool {
        let has = |column: &Column| {
            self.column(column.id)
                .is_some_and(|own| (&own.name, &own.source_type) == (&column.name, &column.source_type))
        };
        self.key == wanted.key && self.current().count() == wanted.columns.len() && wanted.columns.iter().all(has)
    }

    /// Quoted, and separated by commas.
    pub fn key_names(&self) -> String {
        Vec::from_iter(self.key.iter().filter_map(|id| self.column(*id)).map(|column| quote(&column.name))).join(", ")
    }

    /// What follows the name in `CREATE TABLE`.
    pub fn to_sql(&self) -> String {
        let columns = Vec::from_iter(self.columns.iter().map(Column::to_sql)).join(", ");
        format!("({columns}, PRIMARY KEY ({}))", self.key_names())
    }

    /// Why a table with this layout can't hold the rows of one with an `earlier` layout.
    pub fn conflict_with(&self, earlier: &Layout) -> Option<String> {
        if BTreeSet::from_iter(&self.key) != BTreeSet::from_iter(&earlier.key) {
            return Some(format!("its primary key has changed to ({})", self.key_names()));
        }
        earlier.current().find_map(|before| {
            let Column { name, source_type, .. } = self.column(before.id)?;
            let conflict = || format!("the type of {name:?} has changed from {} to {source_type}", before.source_type);
            (!is_widening(&before.source_type, source_type)).then(conflict)
        })
    }

    /// The same columns with the ids of `wanted`, which describes another table. They are matched by name.
    pub fn rebind(&self, wanted: &Layout) -> Layout {
        let rebound_id =
            |column: &Column| wanted.current().find(|other| other.name == column.name).map_or(NO_ID, |other| other.id);
        let key = self.key.iter().filter_map(|id| self.column(*id)).map(rebound_id).collect();
        let columns = self.columns.iter().map(|column| Column { id: rebound_id(column), ..column.clone() }).collect();
        Layout { reload: self.reload, columns, key, ..wanted.clone() }
    }

    /// `wanted` must have the same ids. With `drops`, a column goes when the source's does.
    pub fn migrate(&self, wanted: &Layout, drops: bool) -> Migration {
        let conflict = wanted.conflict_with(self);
        let mut layout = Layout { key: wanted.key.clone(), columns: Vec::new(), ..self.clone() };
        let mut actions = Vec::new();
        // First all names become free, because two columns may swap theirs.
        let mut later = Vec::new();
        for column in &self.columns {
            let name = quote(&column.name);
            match wanted.current().find(|other| other.id == column.id) {
                Some(next) => {
                    actions.extend(column.retype(next));
                    if conflict.is_some() && self.key.contains(&column.id) {
                        actions.push(format!("ALTER {name} DROP NOT NULL"));
                    }
                    if next.name != column.name {
                        let temporary = format!("braid_renamed_{}", column.id);
                        actions.push(format!("RENAME {name} TO {temporary}"));
                        later.push(format!("RENAME {temporary} TO {}", quote(&next.name)));
                    }
                    let default = column.default.clone();
                    layout.columns.push(Column { cast: column.cast.clone(), default, ..next.clone() });
                }
                None if drops && !column.is_dropped => actions.push(format!("DROP {name}")),
                None => layout.columns.push(self.retire(column, wanted, &mut actions)),
            }
        }
        for added in wanted.current().filter(|added| self.column(added.id).is_none()) {
            later.push(format!("ADD {}", added.to_sql()));
            layout.columns.push(added.clone());
        }
        actions.append(&mut later);
        if conflict.is_some() {
            actions.push(format!("ADD PRIMARY KEY ({})", layout.key_names()));
        }
        Migration { layout, actions, conflict }
    }

    /// Keeps a column that the source no longer has, under another name if the source uses its name again.
    fn retire(&self, column: &Column, wanted: &Layout, actions: &mut Vec<String>) -> Column {
        let mut retired = Column { is_dropped: true, ..column.clone() };
        if !column.is_dropped {
            // New rows must get null: a default would pass for the source's value.
            actions.push(format!("ALTER {0} DROP NOT NULL, ALTER {0} DROP DEFAULT", quote(&column.name)));
        }
        if wanted.current().any(|other| other.name == column.name) {
            let with_suffix = |number: u32| {
                let suffix = format!("_dropped_{number}");
                format!(
                    "{}{suffix}",
                    &column.name[..column.name.floor_char_boundary(IDENTIFIER_BYTES_MAX - suffix.len())]
                )
            };
            let is_free = |name: &String| self.columns.iter().chain(&wanted.columns).all(|other| other.name != *name);
            retired.name = (1..).map(with_suffix).find(is_free).expect("a table has few columns");
            actions.push(format!("RENAME {} TO {}", quote(&column.name), quote(&retired.name)));
        }
        retired
    }
}

impl Column {
    /// A column of a table that a user has created, and that no column of the source has the name of.
    pub fn foreign(name: String) -> Column {
        Column { id: NO_ID, name, is_dropped: true, ..Column::default() }
    }

    /// Whether equal values may differ as text, as 1.0 and 1.00 do, also within an array, a range or `jsonb`.
    pub fn has_spellings(&self) -> bool {
        !TYPES_WITH_ONE_SPELLING.contains(&self.cast.as_str())
    }

    fn to_sql(&self) -> String {
        let default = self.default.as_ref().map(|value| format!(" DEFAULT {}", escape_literal(value)));
        format!("{} {}{}", quote(&self.name), self.source_type, default.unwrap_or_default())
    }

    fn retype(&self, next: &Column) -> Option<String> {
        let name = quote(&self.name);
        let new_type = &next.source_type;
        if self.source_type == *new_type {
            None
        } else if is_widening(&self.source_type, new_type) {
            Some(format!("ALTER {name} TYPE {new_type}"))
        } else {
            Some(format!("ALTER {name} DROP DEFAULT, ALTER {name} TYPE {new_type} USING NULL"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first column is the key.
    fn layout(columns: &[(u32, &str, &str)]) -> Layout {
        let column = |&(id, name, source_type): &(u32, &str, &str)| Column {
            id,
            name: name.into(),
            source_type: source_type.into(),
            ..Column::default()
        };
        Layout { columns: columns.iter().map(column).collect(), key: vec![columns[0].0], ..Layout::default() }
    }

    #[test]
    fn a_column_that_takes_a_dropped_ones_name_keeps_its_own_values() {
        let before = layout(&[(1, "id", "integer"), (2, "total", "integer"), (3, "cents", "integer")]);
        let after = layout(&[(1, "id", "bigint"), (3, "total", "integer"), (4, "cents", "text")]);
        let Migration { actions, conflict, .. } = before.migrate(&after, false);
        let expected = [
            r#"ALTER "id" TYPE bigint"#,
            r#"ALTER "total" DROP NOT NULL, ALTER "total" DROP DEFAULT"#,
            r#"RENAME "total" TO "total_dropped_1""#,
            r#"RENAME "cents" TO braid_renamed_3"#,
            r#"RENAME braid_renamed_3 TO "total""#,
            r#"ADD "cents" text"#,
        ];
        assert_eq!((actions, conflict), (expected.map(String::from).into(), None));
    }

    #[test]
    fn another_key_or_a_narrower_type_is_a_conflict() {
        let before = layout(&[(1, "id", "integer"), (2, "note", "text")]);
        for (after, reason) in [
            (layout(&[(2, "note", "text"), (1, "id", "integer")]), r#"its primary key has changed to ("note")"#),
            (
                layout(&[(1, "id", "integer"), (2, "note", "date")]),
                r#"the type of "note" has changed from text to date"#,
            ),
        ] {
            assert_eq!(before.migrate(&after, false).conflict.as_deref(), Some(reason));
        }
    }
}
