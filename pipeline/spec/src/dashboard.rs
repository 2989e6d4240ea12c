//! A dashboard of the console. Its JSON is a stored format, and the file that users export.
//!
//! Invariant: a dashboard is written in the oldest version that has all its fields, so older consoles read what they can.

use std::collections::BTreeMap;

use braid_stream::Level;
use braid_stream::limits::TIME_MS_MAX;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Number;

use crate::SpecError;
use crate::kind::{require, sized, within};
use crate::limits::{CHART_SQL_BYTES_MAX, CHARTS_MAX, DASHBOARD_RANGE_S_MAX, TITLE_BYTES_MAX};

const VERSION_MAX: u32 = 2;
/// A unit follows each value.
const UNIT_BYTES_MAX: usize = 32;
/// Each has a field in the toolbar.
const VARIABLES_MAX: usize = 16;
const SERIES_COLUMNS_MAX: usize = 8;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Dashboard {
    /// The version of this JSON.
    pub braid_dashboard: u32,
    /// The charts see the records that arrived in this many seconds before the range's end.
    pub range_s: u64,
    /// The range's end, in ms since the epoch. The default is now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "typescript", ts(optional))]
    pub until_ms: Option<u64>,
    /// The text that each `$name` in the SQL stands for, until a viewer enters another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "typescript", ts(optional))]
    pub variables: Option<BTreeMap<String, String>>,
    pub charts: Vec<Chart>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS), ts(rename = "SavedChart", optional_fields))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Chart {
    pub title: String,
    pub kind: ChartKind,
    pub sql: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// A lower value is marked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "typescript", ts(as = "Option<f64>", optional))]
    pub threshold_low: Option<Number>,
    /// A higher value is marked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "typescript", ts(as = "Option<f64>", optional))]
    pub threshold_high: Option<Number>,
    /// A longer silence breaks a line. The default follows from the line's usual interval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap_s: Option<u64>,
    /// Columns that name the series although they hold numbers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub series: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub width: Option<ChartWidth>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub height: Option<ChartHeight>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ChartKind {
    Line,
    Bar,
    Number,
    Table,
}

/// A chart's share of a row.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ChartWidth {
    Quarter,
    Third,
    Half,
    Full,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ChartHeight {
    Short,
    Medium,
    Tall,
}

#[derive(Deserialize)]
struct Header {
    braid_dashboard: u32,
}

/// The names in a dashboard's JSON. Version 1 refuses a newer field even if it is null, as older consoles do.
#[derive(Deserialize)]
struct FieldNames {
    charts: Vec<BTreeMap<String, IgnoredAny>>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

impl Dashboard {
    pub fn parse(json: &[u8]) -> Result<Dashboard, SpecError> {
        let malformed = |error: serde_json::Error| SpecError::new("dashboard", error);
        // First, because a newer version has unknown fields.
        let header: Header = serde_json::from_slice(json).map_err(malformed)?;
        check_version(header.braid_dashboard)?;
        let dashboard: Dashboard = serde_json::from_slice(json).map_err(malformed)?;
        if header.braid_dashboard == 1 {
            let names: FieldNames = serde_json::from_slice(json).map_err(malformed)?;
            names.check_version_1()?;
        }
        dashboard.check().map(|()| dashboard)
    }

    pub fn check(&self) -> Result<(), SpecError> {
        check_version(self.braid_dashboard)?;
        require("braid_dashboard", self.braid_dashboard >= self.oldest_version(), "these fields need version 2")?;
        within("range_s", self.range_s, 1..=DASHBOARD_RANGE_S_MAX)?;
        if let Some(until_ms) = self.until_ms {
            within("until_ms", until_ms, self.range_s * 1_000..=TIME_MS_MAX)?;
        }
        if let Some(variables) = &self.variables {
            check_variables(variables)?;
        }
        within("charts", self.charts.len(), 0..=CHARTS_MAX)?;
        self.charts.iter().try_for_each(Chart::check)
    }

    /// The feature level at which every console reads this version.
    pub fn level(&self) -> Level {
        if self.braid_dashboard == 1 { Level::DOCUMENTS } else { Level::ALERTS }
    }

    /// Writes the oldest version that has all its fields.
    pub fn to_json(&self) -> String {
        let oldest = Dashboard { braid_dashboard: self.oldest_version(), ..self.clone() };
        serde_json::to_string_pretty(&oldest).expect("all keys are strings")
    }

    fn oldest_version(&self) -> u32 {
        let has_options = self.until_ms.is_some() || self.variables.is_some();
        if has_options || self.charts.iter().any(Chart::has_options) { 2 } else { 1 }
    }
}

impl Chart {
    fn check(&self) -> Result<(), SpecError> {
        require("title", !self.title.trim().is_empty(), "is empty")?;
        sized("title", &self.title, TITLE_BYTES_MAX)?;
        sized("sql", &self.sql, CHART_SQL_BYTES_MAX)?;
        sized("unit", self.unit.as_deref().unwrap_or_default(), UNIT_BYTES_MAX)?;
        if let (Some(low), Some(high)) = (&self.threshold_low, &self.threshold_high) {
            require("threshold_low", low.as_f64() <= high.as_f64(), "is above threshold_high")?;
        }
        if let Some(gap_s) = self.gap_s {
            within("gap_s", gap_s, 1..=DASHBOARD_RANGE_S_MAX)?;
        }
        let series = self.series.as_deref().unwrap_or_default();
        within("series", series.len(), 0..=SERIES_COLUMNS_MAX)?;
        series.iter().try_for_each(|column| sized("series", column, TITLE_BYTES_MAX))
    }

    fn has_options(&self) -> bool {
        let Chart { title: _, kind: _, sql: _, unit, threshold_low, threshold_high, gap_s, series, width, height } =
            self;
        let marks_values = unit.is_some() || threshold_low.is_some() || threshold_high.is_some();
        let shapes_lines = gap_s.is_some() || series.is_some();
        let has_size = width.is_some() || height.is_some();
        marks_values || shapes_lines || has_size
    }
}

impl FieldNames {
    fn check_version_1(&self) -> Result<(), SpecError> {
        const KNOWN: [&str; 5] = ["braid_dashboard", "range_s", "title", "kind", "sql"];
        let mut names = self.others.keys().chain(self.charts.iter().flat_map(BTreeMap::keys));
        match names.find(|name| !KNOWN.contains(&name.as_str())) {
            Some(name) => Err(SpecError::new("braid_dashboard", format!("must be 2 for the field {name}"))),
            None => Ok(()),
        }
    }
}

fn check_version(version: u32) -> Result<(), SpecError> {
    let is_known = (1..=VERSION_MAX).contains(&version);
    require("braid_dashboard", is_known, format!("this version of Braid reads only 1 to {VERSION_MAX}"))
}

fn check_variables(variables: &BTreeMap<String, String>) -> Result<(), SpecError> {
    within("variables", variables.len(), 0..=VARIABLES_MAX)?;
    for (name, value) in variables {
        sized("variables", name, TITLE_BYTES_MAX)?;
        sized("variables", value, TITLE_BYTES_MAX)?;
        let begins_with_letter = name.starts_with(|first: char| first.is_ascii_alphabetic());
        let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let problem = format!("{name:?} is no name: begin with a letter, and use letters, digits and _");
        require("variables", begins_with_letter && is_word, problem)?;
    }
    Ok(())
}
