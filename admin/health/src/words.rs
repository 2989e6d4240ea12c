//! Names of nodes and groups in sentences.

use braid_client::{GroupId, NodeId};

/// `the catalog`, `Raft group 3`, `the catalog and Raft groups 1 to 6`.
pub fn groups_text(groups: &[GroupId]) -> String {
    let data: Vec<u64> = groups.iter().filter(|it| **it != GroupId::CATALOG).map(|it| it.0.into()).collect();
    let data = if data.is_empty() { None } else { Some(counted("Raft group", &data)) };
    let catalog = groups.contains(&GroupId::CATALOG).then(|| "the catalog".to_string());
    catalog.into_iter().chain(data).collect::<Vec<_>>().join(" and ")
}

/// `node 3`, `nodes 1 and 2`.
pub fn nodes_text(nodes: &[NodeId]) -> String {
    counted("node", &nodes.iter().map(|it| it.0).collect::<Vec<_>>())
}

/// `ids` must be ascending.
fn counted(noun: &str, ids: &[u64]) -> String {
    let mut runs: Vec<(u64, u64)> = Vec::new();
    for &id in ids {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == id => *last = id,
            _ => runs.push((id, id)),
        }
    }
    let mut parts: Vec<String> = Vec::new();
    for (first, last) in runs {
        match last - first {
            0 => parts.push(first.to_string()),
            1 => parts.extend([first.to_string(), last.to_string()]),
            _ => parts.push(format!("{first} to {last}")),
        }
    }
    let plural = if ids.len() > 1 { "s" } else { "" };
    let last = parts.pop().unwrap_or_default();
    let list = if parts.is_empty() { last } else { format!("{} and {last}", parts.join(", ")) };
    format!("{noun}{plural} {list}")
}

/// The text with a capital letter at its beginning.
pub fn capital(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or(String::new(), |first| first.to_uppercase().chain(chars).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_short() {
        let groups = |ids: &[u32]| groups_text(&ids.iter().copied().map(GroupId).collect::<Vec<_>>());
        assert_eq!(groups(&[0]), "the catalog");
        assert_eq!(groups(&[3]), "Raft group 3");
        assert_eq!(groups(&[0, 1, 2, 3, 4, 5, 6]), "the catalog and Raft groups 1 to 6");
        assert_eq!(groups(&[1, 2, 5, 7, 8, 9]), "Raft groups 1, 2, 5 and 7 to 9");
        assert_eq!(nodes_text(&[NodeId(1), NodeId(2)]), "nodes 1 and 2");
        assert_eq!(capital(&groups(&[0, 1])), "The catalog and Raft group 1");
    }
}
