//! A dashboard of the console. Its JSON is a stored format, and the file that users export.

use serde::{Deserialize, Serialize};

use crate::SpecError;
use crate::kind::{require, sized, within};
use crate::limits::{CHART_SQL_BYTES_MAX, CHARTS_MAX, DASHBOARD_RANGE_S_MAX, TITLE_BYTES_MAX};

const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Dashboard {
    /// The version of this JSON.
    pub braid_dashboard: u32,
    /// The charts see the records that arrived in this many seconds before now.
    pub range_s: u64,
    pub charts: Vec<Chart>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS), ts(rename = "SavedChart"))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Chart {
    pub title: String,
    pub kind: ChartKind,
    pub sql: String,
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

impl Dashboard {
    pub fn parse(json: &[u8]) -> Result<Dashboard, SpecError> {
        let dashboard: Dashboard = serde_json::from_slice(json).map_err(|error| SpecError::new("dashboard", error))?;
        dashboard.check().map(|()| dashboard)
    }

    pub fn check(&self) -> Result<(), SpecError> {
        require(
            "braid_dashboard",
            self.braid_dashboard == VERSION,
            format!("this version of Braid reads only {VERSION}"),
        )?;
        within("range_s", self.range_s, 1..=DASHBOARD_RANGE_S_MAX)?;
        within("charts", self.charts.len(), 0..=CHARTS_MAX)?;
        self.charts.iter().try_for_each(|Chart { title, sql, .. }| {
            require("title", !title.trim().is_empty(), "is empty")?;
            sized("title", title, TITLE_BYTES_MAX)?;
            sized("sql", sql, CHART_SQL_BYTES_MAX)
        })
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("all keys are strings")
    }
}
