//! The Helm chart against the program. `scripts/test-kubernetes` runs the chart itself.

use braid_jepsen::cluster::command;
use serde_json::Value;

fn is_set_by_the_chart(setting: &str) -> bool {
    let names =
        ["node_id", "zone", "new_zone", "data_dir", "insecure", "cluster", "cluster_key", "load_balancer_names"];
    let parts = ["tls_", "_listen", "_advertise", "credentials"];
    names.contains(&setting) || parts.iter().any(|part| setting.contains(part))
}

#[test]
fn the_chart_takes_every_setting_of_a_node() {
    let schema: Value = serde_json::from_str(include_str!("../../../packaging/helm/braid/values.schema.json")).unwrap();
    let taken = schema.pointer("/properties/node/properties/settings/propertyNames/enum").unwrap().as_array().unwrap();

    let help = command(env!("CARGO_BIN_EXE_braid")).args(["node", "--help"]).output().unwrap().stdout;
    let help = String::from_utf8(help).unwrap();
    let lines = help.lines().skip_while(|line| *line != "Settings:").take_while(|line| *line != "Everywhere:");
    let flags = lines.filter_map(|line| line.strip_prefix("      --")?.split_whitespace().next());
    let settings = Vec::from_iter(flags.map(|flag| flag.replace('-', "_")));
    assert!(settings.iter().any(|setting| setting == "memory_bytes"), "{help}");

    let refused = |setting: &&String| !is_set_by_the_chart(setting) && !taken.iter().any(|name| name == *setting);
    let refused = Vec::from_iter(settings.iter().filter(refused));
    assert!(refused.is_empty(), "add {refused:?} to values.schema.json");
}
