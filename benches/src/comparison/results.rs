//! The samples of all rounds, and their medians as a table, as JSON and as a chart.

use std::collections::BTreeMap;
use std::path::Path;

use indexmap::IndexMap;
use plotters::prelude::*;
use serde::Serialize;

#[derive(Default, Serialize)]
pub struct Results {
    /// Machine, versions and settings.
    pub setup: IndexMap<String, String>,
    /// Measure → system → samples.
    measures: IndexMap<String, IndexMap<String, Vec<f64>>>,
    /// System → offered records per second → samples.
    curves: IndexMap<String, BTreeMap<u32, Point>>,
    systems: Vec<String>,
}

#[derive(Default, Serialize)]
struct Point {
    records_per_s: Vec<f64>,
    p99_ms: Vec<f64>,
}

/// Takes the samples of one system.
pub struct Column<'a> {
    results: &'a mut Results,
    system: &'a str,
}

impl Column<'_> {
    pub fn add(&mut self, measure: &str, value: f64) {
        eprintln!("  {measure}: {}", rounded(value));
        let row = self.results.measures.entry(measure.to_owned()).or_default();
        row.entry(self.system.to_owned()).or_default().push(value);
    }

    pub fn add_point(&mut self, offered: u32, records_per_s: f64, p99_ms: f64) {
        eprintln!("  offered {offered}/s: {} taken, p99 {} ms", rounded(records_per_s), rounded(p99_ms));
        let point = self.results.curves.entry(self.system.to_owned()).or_default().entry(offered).or_default();
        point.records_per_s.push(records_per_s);
        point.p99_ms.push(p99_ms);
    }
}

impl Results {
    pub fn column<'a>(&'a mut self, system: &'a str) -> Column<'a> {
        if !self.systems.iter().any(|known| known == system) {
            self.systems.push(system.to_owned());
        }
        Column { results: self, system }
    }

    /// Markdown.
    pub fn table(&self) -> String {
        let header: Vec<&str> = std::iter::once("median").chain(self.systems.iter().map(String::as_str)).collect();
        let mut table = crate::table(&header);
        for (measure, row) in &self.measures {
            let cell = |system| row.get(system).map(|samples| rounded(median(samples))).unwrap_or_default();
            table.add_row(std::iter::once(measure.clone()).chain(self.systems.iter().map(cell)));
        }
        table.to_string()
    }

    /// Draws latency against throughput, as SVG. Returns false if no rates were measured.
    pub fn draw(&self, path: &Path) -> Result<bool, Box<dyn std::error::Error>> {
        const COLORS: [RGBColor; 5] = [
            RGBColor(0, 114, 178),
            RGBColor(213, 94, 0),
            RGBColor(0, 158, 115),
            RGBColor(204, 121, 167),
            RGBColor(120, 120, 120),
        ];
        let medians = |point: &Point| (median(&point.records_per_s), median(&point.p99_ms));
        let curves: Vec<(&String, Vec<_>)> =
            self.curves.iter().map(|(system, points)| (system, points.values().map(medians).collect())).collect();
        let points = || curves.iter().flat_map(|(_, points)| points);
        let Some(rate_max) = points().map(|point| point.0).reduce(f64::max) else { return Ok(false) };
        let ms_max = points().map(|point| point.1).fold(100.0, f64::max);
        let area = SVGBackend::new(path, (720, 400)).into_drawing_area();
        area.fill(&WHITE)?;
        let mut chart = ChartBuilder::on(&area)
            .margin(20)
            .x_label_area_size(44)
            .y_label_area_size(60)
            .build_cartesian_2d(0.0..rate_max * 1.05, (1.0..ms_max * 1.5).log_scale())?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .label_style(("sans-serif", 15))
            .x_desc("acknowledged records of 1 KiB per second")
            .y_desc("p99 latency, ms")
            .x_label_formatter(&|rate| format!("{rate:.0}"))
            .y_label_formatter(&|ms| format!("{ms:.0}"))
            .draw()?;
        for ((system, points), color) in curves.iter().zip(COLORS) {
            let line = LineSeries::new(points.iter().copied(), color.filled().stroke_width(2)).point_size(3);
            let sample = move |(x, y)| PathElement::new([(x, y), (x + 20, y)], color.stroke_width(2));
            chart.draw_series(line)?.label(*system).legend(sample);
        }
        let mut legend = chart.configure_series_labels();
        legend
            .position(SeriesLabelPosition::LowerRight)
            .label_font(("sans-serif", 15))
            .background_style(WHITE)
            .draw()?;
        area.present()?;
        Ok(true)
    }
}

fn median(samples: &[f64]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    (sorted[(sorted.len() - 1) / 2] + sorted[sorted.len() / 2]) / 2.0
}

/// No more digits than the noise leaves.
fn rounded(value: f64) -> String {
    match value {
        ..1.0 => format!("{value:.2}"),
        1.0..10.0 => format!("{value:.1}"),
        10.0..1_000.0 => format!("{value:.0}"),
        _ => format!("{:.0}", (value / 100.0).round() * 100.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_medians_and_leaves_unmeasured_cells_empty() {
        let mut results = Results::default();
        [3.0, 51_449.0, 60_000.0].into_iter().for_each(|sample| results.column("new").add("rate", sample));
        [2.0, 3.0].into_iter().for_each(|sample| results.column("old").add("latency", sample));
        let table = results.table();
        let rows: Vec<String> = table.lines().map(|line| line.replace(' ', "")).collect();
        assert_eq!([&rows[0], &rows[2], &rows[3]], ["|median|new|old|", "|rate|51400||", "|latency||2.5|"]);
    }
}
