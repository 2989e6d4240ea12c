//! Where a record is from: its host, its log, and the container that the log's path names. Pure.
//!
//! The path is the name under which the file was written, so rotation changes neither the fields nor the partition key.

use std::path::Path;
use std::sync::LazyLock;

use braid_stream::limits::PARTITION_KEY_CHARS_MAX;
use data_encoding::HEXLOWER;
use md5::{Digest, Md5};
use regex::Regex;

use crate::convert::boundary;

/// The kubelet's files, its links to them, and Docker's files. Kubernetes allows no `_` in these names.
static LAYOUTS: LazyLock<[Regex; 3]> = LazyLock::new(|| {
    [
        r"/(?<namespace>[^/_]+)_(?<pod>[^/_]+)_(?<pod_uid>[0-9a-f-]+)/(?<container>[^/_]+)/[0-9]+\.log[^/]*$",
        r"/(?<pod>[^/_]+)_(?<namespace>[^/_]+)_(?<container>[^/_]+)-(?<container_id>[0-9a-f]{64})\.log$",
        r"/(?<container_id>[0-9a-f]{64})-json\.log[^/]*$",
    ]
    .map(|layout| Regex::new(layout).expect("a valid pattern"))
});

/// The fields that all records of a log share.
pub const LOG_FIELDS: [&str; 7] = ["host", "path", "namespace", "pod", "pod_uid", "container", "container_id"];

/// The fields that a container runtime writes with each line.
pub const ENTRY_FIELDS: [&str; 2] = ["stream", "time"];

/// The values of [`LOG_FIELDS`].
#[derive(Default)]
pub struct Origin([Option<String>; LOG_FIELDS.len()]);

impl Origin {
    /// `target`: where symbolic links lead from `log`.
    pub fn new(host: Option<&str>, log: &Path, target: &Path) -> Origin {
        let paths = [log, target].map(Path::to_string_lossy);
        let matches: Vec<_> =
            paths.iter().filter_map(|path| LAYOUTS.iter().find_map(|layout| layout.captures(path))).collect();
        Origin(LOG_FIELDS.map(|field| match field {
            "host" => host.map(str::to_owned),
            "path" => Some(paths[0].to_string()),
            _ => matches.iter().find_map(|groups| groups.name(field)).map(|group| group.as_str().to_owned()),
        }))
    }

    pub fn get(&self, field: &str) -> Option<&str> {
        self.0[LOG_FIELDS.iter().position(|known| *known == field)?].as_deref()
    }

    /// The values of `fields`, joined by colons. If one is unknown, the path is the key, so that such logs don't share a shard.
    pub fn partition_key(&self, fields: &[&str]) -> String {
        let values: Option<Vec<&str>> = fields.iter().map(|field| self.get(field)).collect();
        let key = values.map_or_else(|| self.get("path").unwrap_or_default().to_owned(), |values| values.join(":"));
        if key.len() <= PARTITION_KEY_CHARS_MAX {
            return key;
        }
        let hash = HEXLOWER.encode(&Md5::digest(&key));
        format!("{}~{hash}", &key[..boundary(key.as_bytes(), PARTITION_KEY_CHARS_MAX - 1 - hash.len())])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(log: &str, target: &str) -> Origin {
        Origin::new(Some("h"), Path::new(log), Path::new(target))
    }

    #[test]
    fn a_path_and_its_target_name_the_container() {
        let id = "0a".repeat(32);
        let link = format!("/var/log/containers/web-1.a_shop_side-car-{id}.log");
        let file = "/var/log/pods/shop_web-1.a_12-ab/side-car/3.log";
        let docker = format!("/var/lib/docker/containers/{id}/{id}-json.log");
        for (log, target, expected) in [
            (file, file, "shop web-1.a 12-ab side-car -"),
            (&link, file, "shop web-1.a 12-ab side-car ID"),
            (&link, &docker, "shop web-1.a - side-car ID"),
            (&docker, &docker, "- - - - ID"),
            ("/var/log/a_b_c.log", "/my_own_logs/app/1.log", "- - - - -"),
        ] {
            let origin = origin(log, target);
            assert_eq!(
                LOG_FIELDS.map(|field| origin.get(field).unwrap_or("-"))[2..].join(" ").replace(&id, "ID"),
                expected
            );
        }
    }

    #[test]
    fn keys_fit_the_limit_and_stay_distinct() {
        assert_eq!(origin("/a", "/b").partition_key(&["host", "path"]), "h:/a");
        assert_eq!(origin("/a", "/b").partition_key(&["host", "pod"]), "/a");
        let [a, b] = ["a", "b"].map(|name| origin(&format!("{}/{name}", "é".repeat(300)), "").partition_key(&["path"]));
        assert!(a != b && a.len() <= PARTITION_KEY_CHARS_MAX, "{a}");
    }
}
